//! Writes files that only their owner can read.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use nebula::extend::util::disk;

use crate::error::{CommandError, CommandResult};

/// Replaces a file atomically, and creates its directory.
pub(crate) fn write(path: &Path, content: &str) -> CommandResult {
    let mut dirs = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut dirs, 0o700);
    dirs.recursive(true)
        .create(path.parent().unwrap_or(path))
        .and_then(|()| {
            disk::replace_with(path, content.as_bytes(), |file| preserve_ownership(file, path))
        })
        .map(drop)
        .map_err(|error| access_error(path, &error))
}

/// Keeps the owner and group of the replaced file, so that a node can read what root has renewed.
#[cfg(unix)]
fn preserve_ownership(new: &File, old: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};

    let Ok(old) = fs::metadata(old) else { return Ok(()) };
    // Without the right to do that, the file stays private to this user.
    if fchown(new, Some(old.uid()), Some(old.gid())).is_err() {
        return Ok(());
    }
    new.set_permissions(fs::Permissions::from_mode(0o600 | old.mode() & 0o040))
}

#[cfg(not(unix))]
fn preserve_ownership(_: &File, _: &Path) -> io::Result<()> {
    Ok(())
}

pub(crate) fn access_error(path: &Path, error: &io::Error) -> CommandError {
    CommandError::NotRun(format!("cannot access {}: {error}", path.display()))
}
