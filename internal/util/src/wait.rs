//! Deadlines, and waiting for something that may not exist.

use std::time::Duration;

use tokio::time::Instant;

/// The longest supported wait, so that adding it to an [`Instant`] cannot overflow.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the deadline after `time`, at most one year from now.
pub fn deadline_after(time: Duration) -> Instant {
    Instant::now() + time.min(YEAR)
}

/// Awaits the future, or waits forever if there is none: for a branch of `select!`.
pub async fn or_pending<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
