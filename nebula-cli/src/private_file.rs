//! Writes files that only their owner can read.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use crate::error::{CommandError, CommandResult};

/// Replaces a file atomically, and creates its directory.
pub(crate) fn write(path: &Path, content: &str) -> CommandResult {
    let mut dirs = fs::DirBuilder::new();
    let mut options = File::options();
    #[cfg(unix)]
    {
        std::os::unix::fs::DirBuilderExt::mode(&mut dirs, 0o700);
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    }
    let new = path.with_file_name(format!(".{:016x}", rand::random::<u64>()));
    let mut write = || {
        dirs.recursive(true).create(path.parent().unwrap_or(path))?;
        let mut file = options.write(true).create_new(true).open(&new)?;
        file.write_all(content.as_bytes())?;
        keep_access(&file, path)?;
        file.sync_all()?;
        macula::disk::rename(&new, path)
    };
    write().map_err(|error| {
        let _ = fs::remove_file(&new);
        access_error(path, &error)
    })
}

/// Keeps the owner and group of the replaced file, so that a node can read what root has renewed.
#[cfg(unix)]
fn keep_access(new: &File, old: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};

    let Ok(old) = fs::metadata(old) else { return Ok(()) };
    // Without the right to do that, the file stays private to this user.
    if fchown(new, Some(old.uid()), Some(old.gid())).is_err() {
        return Ok(());
    }
    new.set_permissions(fs::Permissions::from_mode(0o600 | old.mode() & 0o040))
}

#[cfg(not(unix))]
fn keep_access(_: &File, _: &Path) -> io::Result<()> {
    Ok(())
}

pub(crate) fn access_error(path: &Path, error: &io::Error) -> CommandError {
    CommandError::NotRun(format!("cannot access {}: {error}", path.display()))
}
