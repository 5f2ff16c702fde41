//! Reads text files, and writes files that only their owner can read.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nebula::extend::settings;
use nebula::extend::util::{disk, text};

use crate::error::{CommandError, CommandResult, not_run};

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
    not_run(format!("cannot access {}: {error}", path.display()))
}

pub(crate) fn read_text(path: &Path) -> Result<String, CommandError> {
    let bytes = fs::read(path).map_err(|error| access_error(path, &error))?;
    text::decode(&bytes).map_err(|error| invalid_file_error(path, error))
}

pub(crate) fn invalid_file_error(path: &Path, error: impl std::fmt::Display) -> CommandError {
    not_run(format!("invalid file {}: {error}", path.display()))
}

/// The directory with this user's cluster secrets, CAs and contexts.
pub(crate) fn config_dir() -> Option<PathBuf> {
    settings::config_dir(|name| std::env::var_os(name))
}
