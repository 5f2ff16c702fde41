//! Enforces the deadlines of all requests of a channel with one timer.
//!
//! A timer for each request would be created and dropped once a call, and hardly any would ever
//! fire. This timer fires at the earliest known deadline. It then ends the expired requests and
//! waits for the earliest deadline that is left: with calls that have a timeout of five seconds, it
//! fires once in five seconds, however many calls there are.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tokio::sync::Notify;
use tokio::time::{Duration, Instant, sleep_until};

use super::Channel;
use crate::rpc::{Phase, RpcError};
use crate::wire::Message;

/// There is no deadline.
const NEVER: u64 = u64::MAX;

/// The time of the next check of the deadlines.
#[derive(Debug)]
pub(super) struct DeadlineTimer {
    origin: Instant,
    /// In nanoseconds since the origin.
    due: AtomicU64,
    earlier: Notify,
}

impl DeadlineTimer {
    pub(super) fn new(origin: Instant) -> Self {
        Self { origin, due: AtomicU64::new(NEVER), earlier: Notify::new() }
    }

    /// Wakes the timer earlier if `deadline` is before the next check.
    fn add(&self, deadline: Instant) {
        let after = deadline.saturating_duration_since(self.origin);
        let nanos = after.as_secs().saturating_mul(1_000_000_000);
        let nanos = nanos.saturating_add(after.subsec_nanos().into());
        // Most requests are due later than another one, so that one load is enough.
        if nanos < self.due.load(SeqCst) && nanos < self.due.fetch_min(nanos, SeqCst) {
            self.earlier.notify_one();
        }
    }

    fn due(&self) -> Option<Instant> {
        let nanos = self.due.load(SeqCst);
        (nanos != NEVER).then(|| self.origin + Duration::from_nanos(nanos))
    }
}

impl Channel {
    /// Ends the pending requests that are due at `deadline` when it passes.
    pub(crate) fn end_calls_at(&self, deadline: Instant) {
        self.deadlines.add(deadline);
    }

    /// Ends requests whose deadline has passed, until the connection has ended.
    pub(super) async fn keep_deadlines(self: Arc<Self>) {
        loop {
            let earlier = self.deadlines.earlier.notified();
            let due = self.deadlines.due();
            let look = async {
                match due {
                    Some(due) => sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.link.closed.cancelled() => return,
                () = earlier => {}
                () = look => self.end_late(),
            }
        }
    }

    fn end_late(&self) {
        // Calls that are added from here on update `due` themselves; earlier ones are checked
        // below.
        self.deadlines.due.store(NEVER, SeqCst);
        let now = Instant::now();
        let (late, next) = {
            let mut calls = self.calls();
            let late = calls.end_if(
                |call| call.term.deadline() <= now,
                |call| call.end(Err(RpcError::Deadline { phase: Phase::Run })),
            );
            (late, calls.pending().map(|call| call.term.deadline()).min())
        };
        if let Some(next) = next {
            self.deadlines.add(next);
        }
        if late.is_empty() {
            return;
        }
        for (id, waker) in late {
            // The caller may never poll again, and on the peer the deadline may have been extended.
            if !cfg!(mutant = "late_call_not_cancelled") {
                // On a closed link there is nothing left to cancel.
                let _ = self.link.lane.push(&Message::Cancel { id });
            }
            waker.wake();
        }
        // The peer may have stopped.
        self.check_peer();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn deadlines_wake_the_timer_only_for_an_earlier_deadline() {
        let start = Instant::now();
        let deadlines = DeadlineTimer::new(start);
        assert_eq!(deadlines.due(), None);
        deadlines.add(start + 5 * SECOND);
        assert_eq!(deadlines.due(), Some(start + 5 * SECOND));
        // A later deadline does not notify the timer.
        deadlines.earlier.notified().await;
        deadlines.add(start + 7 * SECOND);
        let notified = tokio::time::timeout(SECOND, deadlines.earlier.notified()).await;
        assert!(notified.is_err());
        deadlines.add(start + SECOND);
        deadlines.earlier.notified().await;
        assert_eq!(deadlines.due(), Some(start + SECOND));
    }
}
