//! Atomic, durable file replacement, and the platform differences in renaming a file and syncing
//! its directory.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nebula_util::discard::Discard as _;

/// Maximum number of retries of a rename, and the delay before each. The OS has no event for
/// another program closing a file.
const RETRIES: usize = 50;
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A temporary file of this age is left over from a crash. A newer one may belong to a concurrent
/// writer.
const STALE_TEMPORARY_AGE: Duration = Duration::from_secs(60);

/// Atomically creates or replaces a file: a crash leaves either the old or the new content, and the
/// new content is durable once this returns. The file gets the default permissions.
///
/// Of concurrent writers, the last one wins. Temporary files that crashes left more than a minute
/// ago are removed.
///
/// # Errors
///
/// The old file is unchanged, unless only the final sync of the directory failed.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    write_and_rename(path, content, OpenOptions::new(), |_| Ok(())).map(drop)
}

/// Like [`replace`], but with mode 0600. `prepare` runs after the write and before the rename, for
/// example to lock the file or to change its owner.
///
/// Returns the new file, open for reading and writing and positioned at its end.
pub fn replace_with(
    path: &Path,
    content: &[u8],
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<File> {
    write_and_rename(path, content, private_options(), prepare)
}

fn write_and_rename(
    path: &Path,
    content: &[u8],
    mut options: OpenOptions,
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<File> {
    remove_stale_temporaries(path);
    let temporary = temporary_path(path);
    let mut file = options.read(true).write(true).create_new(true).open(&temporary)?;
    let renamed = file
        .write_all(content)
        .and_then(|()| prepare(&file))
        .and_then(|()| file.sync_all())
        .and_then(|()| rename(&temporary, path));
    if let Err(error) = renamed {
        fs::remove_file(&temporary).discard("stale files are removed later");
        return Err(error);
    }
    sync_directory(parent_directory(path))?;
    Ok(file)
}

/// Options that create a new file for writing, with mode 0600.
pub(crate) fn private_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// The directory that contains `path`.
pub(crate) fn parent_directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// A unique path in the same directory: `.NAME.RANDOM.tmp`.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = temporary_prefix(path);
    name.push(format!("{:016x}.tmp", rand::random::<u64>()));
    parent_directory(path).join(name)
}

fn temporary_prefix(path: &Path) -> OsString {
    let mut prefix = OsString::from(".");
    prefix.push(path.file_name().unwrap_or_default());
    prefix.push(".");
    prefix
}

/// Ignores errors, because a leftover file only wastes space.
fn remove_stale_temporaries(path: &Path) {
    let Ok(entries) = fs::read_dir(parent_directory(path)) else { return };
    let prefix = temporary_prefix(path);
    for entry in entries.flatten() {
        let name = entry.file_name();
        let is_temporary = name
            .as_encoded_bytes()
            .strip_circumfix(prefix.as_encoded_bytes(), b".tmp")
            .is_some_and(|random| random.len() == 16 && random.iter().all(u8::is_ascii_hexdigit));
        if is_temporary
            && let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified())
            && modified.elapsed().is_ok_and(|age| age >= STALE_TEMPORARY_AGE)
        {
            fs::remove_file(entry.path()).discard("stale files are removed later");
        }
    }
}

/// Renames a file, replacing the destination if it exists.
///
/// On Windows, a rename fails while another program, such as a virus scanner, has either file open.
/// There, this function retries for up to a second, blocking the thread.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    const ERROR_ACCESS_DENIED: i32 = 5;
    const ERROR_SHARING_VIOLATION: i32 = 32;
    let is_in_use = |error: &io::Error| {
        cfg!(windows)
            && matches!(error.raw_os_error(), Some(ERROR_ACCESS_DENIED | ERROR_SHARING_VIOLATION))
    };
    retry(|| fs::rename(from, to), is_in_use, || std::thread::sleep(RETRY_DELAY))
}

fn retry(
    mut action: impl FnMut() -> io::Result<()>,
    is_transient: impl Fn(&io::Error) -> bool,
    sleep: impl Fn(),
) -> io::Result<()> {
    for _ in 0..RETRIES {
        match action() {
            Err(error) if is_transient(&error) => sleep(),
            result => return result,
        }
    }
    action()
}

/// Fsyncs a directory, so that its entries are durable. Does nothing on a file system that cannot
/// sync directories, such as a network share.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true);
    // Windows needs this flag to open a directory, and write access to sync it.
    #[cfg(windows)]
    {
        const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
        std::os::windows::fs::OpenOptionsExt::custom_flags(
            &mut options,
            FILE_FLAG_BACKUP_SEMANTICS,
        )
        .write(true);
    }
    match options.open(directory).and_then(|directory| directory.sync_all()) {
        Err(error) if is_unsupported(&error, std::env::consts::OS) => Ok(()),
        result => result,
    }
}

/// Whether an error on this OS means that directory sync is unsupported, as opposed to a disk
/// failure.
fn is_unsupported(error: &io::Error, os: &str) -> bool {
    let codes: &[i32] = match os {
        // ERROR_INVALID_FUNCTION, ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION, ERROR_NOT_SUPPORTED
        "windows" => &[1, 5, 32, 50],
        // ENOTTY, ENOTSUP
        "macos" => &[25, 45],
        _ => &[],
    };
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
        || error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn failed_replace_keeps_the_old_content_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        replace(&path, b"old").unwrap();
        let error = replace_with(&path, b"new", |_| Err(ErrorKind::WouldBlock.into())).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn replace_with_returns_the_open_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        replace(&path, b"old").unwrap();
        let mut file = replace_with(&path, b"new", |_| Ok(())).unwrap();
        file.write_all(b"er").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"newer");
        #[cfg(unix)]
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap()) & 0o777, 0o600);
    }

    #[test]
    fn overlapping_replacements_both_succeed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        replace_with(&path, b"outer", |_| replace(&path, b"inner")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"outer");
    }

    #[test]
    fn replace_removes_only_the_stale_temporary_files_of_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let leftovers = [
            temporary_path(&path),
            temporary_path(&path.with_extension("other")),
            dir.path().join(".state.backup.tmp"),
        ];
        for leftover in &leftovers {
            let modified = SystemTime::now() - 2 * STALE_TEMPORARY_AGE;
            File::create(leftover).unwrap().set_modified(modified).unwrap();
        }
        replace(&path, b"new").unwrap();
        assert_eq!(leftovers.map(|leftover| leftover.exists()), [false, true, true]);
    }

    #[test]
    fn retries_are_bounded_and_only_follow_transient_errors() {
        let outcome = |kind: ErrorKind, failures: usize| {
            let mut tries = 0;
            let action = || {
                tries += 1;
                if tries > failures { Ok(()) } else { Err(kind.into()) }
            };
            let result = retry(action, |error| error.kind() == ErrorKind::ResourceBusy, || ());
            (result.is_ok(), tries)
        };
        assert_eq!(outcome(ErrorKind::ResourceBusy, 3), (true, 4));
        assert_eq!(outcome(ErrorKind::ResourceBusy, usize::MAX), (false, RETRIES + 1));
        assert_eq!(outcome(ErrorKind::NotFound, 3), (false, 1));
    }

    #[test]
    fn sync_fails_for_a_missing_directory() {
        let dir = tempfile::tempdir().unwrap();
        sync_directory(dir.path()).unwrap();
        let error = sync_directory(&dir.path().join("missing")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
    }

    #[test]
    fn error_code_is_interpreted_per_os() {
        // Code 5 means access denied on Windows, and a disk failure elsewhere.
        let error = io::Error::from_raw_os_error(5);
        let is_ignored = ["windows", "macos", "linux"].map(|os| is_unsupported(&error, os));
        assert_eq!(is_ignored, [true, false, false]);
        assert!(is_unsupported(&ErrorKind::Unsupported.into(), "linux"));
    }
}
