//! The harm budget of a limit: the calls that it has saved, minus the calls that it has cost.
//!
//! The calls that were in flight when the limit began are the control group. They are ahead of all
//! limited calls in the hidden queue, so their goodput is the *baseline* that the limit must beat.

use std::time::Duration;

use super::Outcome;
use super::capacity::Capacity;
use super::stats::CallStats;

/// A limit must beat the baseline by this factor, so a useless limit exhausts its budget too.
pub(super) const MIN_GAIN: f64 = 1.05;
/// The deficit at which a limit is removed: this share of a full queue, plus a few calls.
const MAX_DEFICIT: f64 = 0.15;
const MAX_DEFICIT_CALLS: f64 = 3.0;
/// The credit is capped at this many full queues, so that old gains do not hide new harm.
const MAX_CREDIT: f64 = 3.0;

/// The calls of one round of the controller.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Round {
    pub(super) started_at: Duration,
    pub(super) arrived: u32,
    pub(super) queued: u32,
    /// The queued calls that never started.
    pub(super) dropped: u32,
    /// The completed calls that did not wait in the hidden queue: they overtook or outlasted it.
    pub(super) bypassed: u32,
    /// The lost calls that started with nearly all of their timeout left.
    pub(super) timed_out: u32,
    /// Excludes the control group.
    pub(super) calls: CallStats,
}

impl Round {
    pub(super) fn add_arrival(&mut self, must_wait: bool) {
        self.arrived = self.arrived.saturating_add(1);
        self.queued = self.queued.saturating_add(must_wait.into());
    }

    pub(super) fn add_end(&mut self, outcome: Outcome, elapsed: Duration, timeout: Duration) {
        self.calls.add(outcome, elapsed, timeout);
        let has_timed_out = outcome != Outcome::Completed && elapsed > timeout * 7 / 8;
        self.timed_out = self.timed_out.saturating_add(has_timed_out.into());
    }

    /// Arrivals per second.
    pub(super) fn load(&self) -> f64 {
        self.calls.rate(self.arrived)
    }

    /// Whether the limit held back most calls.
    pub(super) fn is_saturated(&self) -> bool {
        self.queued > self.arrived / 2
    }

    /// Whether nearly all calls that the limit admitted in time have completed.
    pub(super) fn is_healthy(&self) -> bool {
        self.timed_out <= self.calls.completed / 8
    }
}

/// All amounts are numbers of calls. `full_queue` is what the bottleneck serves in one timeout.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// Empty until the control group has finished.
    pub(super) baseline: CallStats,
    /// The balance at the end of the last round.
    pub(super) credit: f64,
}

impl Budget {
    fn balance(&self, round: &Round) -> f64 {
        let expected = MIN_GAIN * self.baseline.goodput() * round.calls.span.as_secs_f64();
        self.credit + f64::from(round.calls.completed) - expected
    }

    pub(super) fn is_exhausted(&self, round: &Round, full_queue: f64) -> bool {
        self.balance(round) < -(MAX_DEFICIT * full_queue + MAX_DEFICIT_CALLS)
    }

    /// Whether the gain is too large to be a sampling error.
    pub(super) fn has_significant_gain(&self, round: &Round, capacity: Capacity) -> bool {
        let error = capacity.noise(self.baseline.completed.into());
        !self.baseline.span.is_zero() && self.balance(round) > 4.0 * error + 8.0
    }

    pub(super) fn settle(&mut self, round: &Round, full_queue: f64) {
        self.credit = self.balance(round).min(MAX_CREDIT * full_queue);
    }
}
