//! Helpers for deadlines and optional futures.

use std::time::Duration;

use tokio::time::Instant;

/// The longest supported wait, so that adding it to an [`Instant`] cannot overflow.
pub const MAX_WAIT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the instant `timeout` from now, capped at one year.
pub fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(MAX_WAIT)
}

/// Awaits `future`, or stays pending forever if it is `None`. For optional `select!` branches.
pub async fn or_pending<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
