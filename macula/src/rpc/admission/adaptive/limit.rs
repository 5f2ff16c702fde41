//! What the limiter asks of a limit, whatever its bottleneck.

use std::time::Duration;

use super::stats::CallStats;
use super::{Outcome, Ticket};

/// While load is shed, a call of the heaviest flow waits for at most this many times the latency,
/// and the queue's capacity is the limit plus the headroom.
const MAX_WAIT_FACTOR: u32 = 9;
const QUEUE_HEADROOM: usize = 16;

pub(super) trait Limit: Send {
    fn limit(&self) -> usize;

    fn effective_timeout(&self) -> Duration;

    /// A moving average.
    fn latency(&self) -> Duration;

    /// Calls without the limit, whose goodput it must beat.
    fn baseline(&self) -> &CallStats;

    /// Whether no gain has been measured yet.
    fn is_trial(&self) -> bool;

    /// Whether excess calls are rejected early.
    fn is_shedding(&self) -> bool;

    /// Whether the limit admits another call.
    fn may_start(&self, now: Duration) -> bool;

    /// Whether a call with this much time left starts regardless of the limit.
    fn exempts(&self, timeout: Duration) -> bool;

    fn on_arrival(&mut self, must_wait: bool);

    /// Records a queued call that never started.
    fn on_drop(&mut self);

    fn on_start(&mut self, ticket: Ticket);

    fn on_end(&mut self, now: Duration, ticket: Ticket, outcome: Outcome);

    /// Advances the time. Returns false if the limit must be removed.
    fn tick(&mut self, now: Duration) -> bool;

    /// The capacity of the queue and how long its calls may wait, if load is shed.
    fn queue_bounds(&self) -> Option<(usize, Duration)> {
        self.is_shedding()
            .then(|| (self.limit() + QUEUE_HEADROOM, self.latency() * MAX_WAIT_FACTOR))
    }
}
