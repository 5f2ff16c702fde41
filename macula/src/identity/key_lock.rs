use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::KeyError;

/// The time that a node waits for another one to release the key file, because that one may be
/// about to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two attempts to lock the file.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Locks a key file until the returned file is dropped or the process ends, so that no other node on
/// this machine uses it. Where that is not possible, as on some volumes, this does nothing.
///
/// # Errors
/// Returns [`KeyError::InUse`] if another node has the lock and does not end within five seconds.
pub(crate) async fn lock_key_file(path: &Path) -> Result<Option<File>, KeyError> {
    // On Windows a locked file cannot be read, and the generation file beside it is sufficient.
    let Some(file) = File::open(path).ok().filter(|_| cfg!(unix)) else {
        return Ok(None);
    };
    let until = Instant::now() + LOCK_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::Error(_)) => return Ok(None),
            Err(TryLockError::WouldBlock) if Instant::now() >= until => {
                return Err(KeyError::InUse { path: path.to_owned() });
            }
            Err(TryLockError::WouldBlock) => sleep(RETRY_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn key_file_is_locked_until_its_node_ends() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let first = lock_key_file(file.path()).await.unwrap();
        let error = lock_key_file(file.path()).await.unwrap_err();
        assert!(error.to_string().contains("another running node"), "{error}");
        let (second, ()) = tokio::join!(lock_key_file(file.path()), async {
            sleep(LOCK_TIMEOUT / 2).await;
            drop(first);
        });
        second.unwrap();
    }
}
