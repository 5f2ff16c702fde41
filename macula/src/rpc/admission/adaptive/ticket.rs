//! The record of a running call, and the classification of its end.

use std::time::Duration;

/// A call is starved if it overruns its deadline by more than this, and by more than a tenth of its
/// timeout.
const MIN_STARVATION: Duration = Duration::from_millis(100);

/// The record of a running call, which must be passed to [`Limiter::end`](super::Limiter::end).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(super) started: Duration,
    /// The time that the call had left when it arrived.
    pub(super) timeout: Duration,
    pub(super) deadline: Duration,
    /// Calls are numbered in the order in which they start.
    pub(super) number: u64,
}

impl Ticket {
    /// Classifies a call that ends now. Returns `outcome`, unless the call has reached its
    /// deadline, which may have been `extended`. A cancellation just before the deadline also
    /// counts as a miss, because the caller's timer can fire slightly early.
    pub(crate) fn outcome(
        &self,
        now: Duration,
        extended: Option<Duration>,
        outcome: Outcome,
    ) -> Outcome {
        let deadline = extended.unwrap_or(self.deadline);
        let margin = if outcome == Outcome::Cancelled { self.timeout / 50 } else { Duration::ZERO };
        if now.saturating_sub(deadline) > MIN_STARVATION.max(self.timeout / 10) {
            Outcome::Starved
        } else if now.saturating_add(margin) >= deadline {
            Outcome::Missed
        } else {
            outcome
        }
    }
}

/// How a running call ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome {
    /// The handler returned in time, with any result.
    Completed,
    /// The call ran until its deadline.
    Missed,
    /// The call ended long after its deadline, because the CPU is saturated.
    Starved,
    /// The caller gave up or disconnected, or the call ended without a result.
    Cancelled,
}
