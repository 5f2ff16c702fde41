//! Platform differences in durable renames: renaming a file and syncing its directory to survive a
//! power failure.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

/// Maximum number of retries of a rename, and the delay before each.
const RETRIES: usize = 50;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Renames a file, replacing the destination if it exists.
///
/// On Windows, a rename fails while another program, such as a virus scanner, has either file open.
/// There, this function retries for up to a second, blocking the thread.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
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
    is_temporary: impl Fn(&io::Error) -> bool,
    pause: impl Fn(),
) -> io::Result<()> {
    for _ in 0..RETRIES {
        match action() {
            Err(error) if is_temporary(&error) => pause(),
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
fn is_unsupported(error: &io::Error, system: &str) -> bool {
    let codes: &[i32] = match system {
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
    use super::*;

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
        let is_ignored = ["windows", "macos", "linux"].map(|system| is_unsupported(&error, system));
        assert_eq!(is_ignored, [true, false, false]);
        assert!(is_unsupported(&ErrorKind::Unsupported.into(), "linux"));
    }
}
