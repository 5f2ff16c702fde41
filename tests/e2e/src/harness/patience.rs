use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Timeout for expected events. It is long, since the machine may be busy.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Waits until a condition holds.
///
/// # Panics
/// If the condition does not hold within [`PATIENCE`]; the message contains `what`.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < PATIENCE, "timed out after {PATIENCE:?} waiting for: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
