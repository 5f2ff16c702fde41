//! What differs between systems when a file gets its name and must keep it after a power failure.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

/// How often a rename is tried again, and the pause before each try.
const RETRIES: usize = 50;
const PAUSE: Duration = Duration::from_millis(20);

/// Renames a file, and replaces the file that has the new name.
///
/// Windows refuses that while another program, such as a virus scanner, has one of them open. So there it blocks the thread
/// for up to a second, and tries again.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    const ERROR_ACCESS_DENIED: i32 = 5;
    const ERROR_SHARING_VIOLATION: i32 = 32;
    let is_in_use = |error: &io::Error| {
        cfg!(windows)
            && matches!(error.raw_os_error(), Some(ERROR_ACCESS_DENIED | ERROR_SHARING_VIOLATION))
    };
    retry(|| fs::rename(from, to), is_in_use, || std::thread::sleep(PAUSE))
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

/// Returns when the names in a directory are on the disk. On a file system that cannot sync directories, such as a
/// network share, it does nothing.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true);
    // Windows opens a directory only with this flag, and syncs only what is open for writing.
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

/// Whether an error of this system means that the directory cannot be synced at all, and not that the disk has failed.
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
    fn action_is_tried_again_only_for_a_while_and_after_temporary_errors() {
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
    fn code_of_an_error_is_judged_by_its_system() {
        // Access is denied on Windows, and elsewhere the disk has failed.
        let error = io::Error::from_raw_os_error(5);
        let is_ignored = ["windows", "macos", "linux"].map(|system| is_unsupported(&error, system));
        assert_eq!(is_ignored, [true, false, false]);
        assert!(is_unsupported(&ErrorKind::Unsupported.into(), "linux"));
    }
}
