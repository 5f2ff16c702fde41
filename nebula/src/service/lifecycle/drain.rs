//! Waits until a draining service has no work left.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::hooks::HookScope;
use super::managed::{ManagedService, NotReady};
use crate::util::wait::deadline_after;

/// The first and the longest interval between calls of the drain hooks.
const SOON: Duration = Duration::from_millis(10);
const PERIOD: Duration = Duration::from_secs(1);

/// Waits for the calls first and calls the drain hooks then, since a call may leave work behind.
/// After `within` it returns the parts that still have work.
pub(crate) async fn drained(
    managed: &dyn ManagedService,
    scope: HookScope,
    within: Duration,
) -> Result<(), Vec<NotReady>> {
    let until = deadline_after(within);
    let left = || until.saturating_duration_since(Instant::now());
    if scope.call(left(), async { managed.idle().await }).await.is_err()
        && let Some(left) = calls(managed.load())
    {
        return Err(vec![NotReady::new("calls", left)]);
    }
    let mut waiting: Vec<NotReady> = Vec::new();
    let mut pause = SOON;
    loop {
        let mut still = managed.drained(left()).await;
        if still.is_empty() {
            return Ok(());
        }
        if left().is_zero() {
            // An earlier reason is more useful than a timeout.
            for now in &mut still {
                let before = waiting.iter().find(|before| before.who == now.who);
                before.inspect(|before| now.reason.clone_from(&before.reason));
            }
            return Err(still);
        }
        waiting = still;
        sleep_until(until.min(Instant::now() + pause)).await;
        pause = (pause * 2).min(PERIOD);
    }
}

/// Formats the number of calls, like `2 still run and 1 waits to run`. Returns `None` if there are
/// none.
fn calls((running, waiting): (usize, usize)) -> Option<String> {
    let running = match running {
        0 => None,
        1 => Some("1 still runs".to_owned()),
        more => Some(format!("{more} still run")),
    };
    let waiting = match waiting {
        0 => None,
        1 => Some("1 waits to run".to_owned()),
        more => Some(format!("{more} wait to run")),
    };
    match (running, waiting) {
        (Some(running), Some(waiting)) => Some(format!("{running} and {waiting}")),
        (running, waiting) => running.or(waiting),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_error_counts_remaining_calls() {
        let table = [
            ((0, 0), None),
            ((1, 0), Some("1 still runs")),
            ((3, 0), Some("3 still run")),
            ((0, 1), Some("1 waits to run")),
            ((2, 1), Some("2 still run and 1 waits to run")),
            ((1, 7), Some("1 still runs and 7 wait to run")),
        ];
        for (load, said) in table {
            assert_eq!(calls(load).as_deref(), said);
        }
    }
}
