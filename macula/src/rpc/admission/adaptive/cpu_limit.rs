//! The limit of a method whose bottleneck is the CPU.
//!
//! The [controller](super::controller) assumes a FIFO queue that is harmless when long. But
//! handlers that compute share the cores: they overtake each other, and many of them starve the
//! node itself, which distorts every measurement. So this limit starts at its minimum, waits for the
//! work of lost calls to drain, and then admits only enough calls to keep the cores busy.
//!
//! It is a [lease](super::lease) too, which only a gain under continued overload renews.

use std::time::Duration;

use super::budget::{MIN_GAIN, Round};
use super::controller::{CRUISE_GAIN, MAX_TARGET};
use super::lease::{LEASE, MAX_DRAIN};
use super::limit::Limit;
use super::stats::CallStats;
use super::window::Window;
use super::{Outcome, Ticket};

const MIN_LIMIT: usize = 2;
/// After so many timeouts, a round lowers the limit to measure the latency without contention.
const PROBE_INTERVAL: u32 = 3;
/// A method is overloaded if more than one in this many calls never starts.
const OVERLOAD_DIVISOR: u32 = 20;
/// If calls take this share of the timeout without contention, the limit can hardly grow.
const MAX_MIN_LATENCY: f64 = 0.4;

/// Tells a saturated CPU from a paused process, which ends all its calls at one instant.
#[derive(Debug, Default)]
pub(super) struct Starvation {
    instants: u32,
    last: Duration,
}

impl Starvation {
    /// Records a starved call. Returns whether calls have lately been starved at several instants.
    pub(super) fn record(&mut self, now: Duration, timeout: Duration) -> bool {
        let gap = now.saturating_sub(self.last);
        if gap > (timeout / 20).max(Duration::from_millis(50)) {
            let is_new = gap > timeout.max(Duration::from_secs(1)) * LEASE;
            self.instants = if is_new { 1 } else { self.instants.saturating_add(1) };
            self.last = now;
        }
        self.instants >= 3
    }
}

#[derive(Debug)]
pub(super) struct CpuLimit {
    /// The limit outside probes.
    limit: usize,
    window: Window,
    round: Round,
    probe_at: Duration,
    /// The calls that have both started and ended in this round.
    sample: CallStats,
    baseline: CallStats,
    timeout: Duration,
    latency: Duration,
    min_latency: Duration,
    expires_at: Duration,
    is_trial: bool,
    is_shedding: bool,
}

impl CpuLimit {
    pub(super) fn new(now: Duration, baseline: CallStats) -> Self {
        let timeout = baseline.effective_timeout();
        // The more calls completed without a limit, the more the wait can cost.
        let drain = baseline.share(baseline.completed).recip().clamp(LEASE.into(), MAX_DRAIN);
        Self {
            limit: MIN_LIMIT,
            window: Window::default(),
            round: Round { started_at: now, ..Round::default() },
            probe_at: now,
            sample: CallStats::default(),
            baseline,
            timeout,
            latency: timeout / 2,
            min_latency: timeout,
            expires_at: now + timeout.mul_f64(drain),
            is_trial: true,
            is_shedding: false,
        }
    }

    fn is_probing(&self) -> bool {
        self.round.started_at >= self.probe_at
    }

    /// Sets the limit to goodput times a target latency, so it grows until calls contend.
    fn resize(&mut self, now: Duration) {
        let latency = self.sample.latency();
        let is_probe = self.is_probing();
        self.min_latency = if is_probe { latency } else { self.min_latency.min(latency) };
        let target = self.min_latency.mul_f64(CRUISE_GAIN).min(self.timeout.mul_f64(MAX_TARGET));
        let limit = (self.round.calls.goodput() * target.as_secs_f64()).ceil() as usize;
        let may_shrink = self.round.is_saturated() && !is_probe;
        let lowest = if may_shrink { (self.limit / 2).max(MIN_LIMIT) } else { self.limit };
        self.limit = limit.clamp(lowest, self.limit * 3);
        if is_probe || latency < self.min_latency * 5 / 4 {
            self.probe_at = now + self.timeout * PROBE_INTERVAL;
        } else if latency > target * 2 {
            // The calls themselves may have become slower.
            self.probe_at = now;
        }
    }

    fn has_gain(&self) -> bool {
        self.round.calls.goodput() > MIN_GAIN * self.baseline.goodput()
            && self.min_latency < self.timeout.mul_f64(MAX_MIN_LATENCY)
    }

    fn end_round(&mut self, now: Duration) {
        let is_serving = self.sample.completed > 0 && self.round.is_healthy();
        if is_serving {
            self.resize(now);
        } else if self.sample.lost > 0 {
            self.limit = (self.limit / 2).max(MIN_LIMIT);
        }
        self.is_shedding = is_serving
            && self.has_gain()
            && self.round.dropped > self.round.arrived / OVERLOAD_DIVISOR;
        self.is_trial &= !self.is_shedding;
        // The long first lease is only for the drain.
        let has_drained = self.round.calls.completed > 0 && self.round.calls.starved == 0;
        let expires_at = now + self.timeout * LEASE;
        if self.is_shedding || (has_drained && expires_at < self.expires_at) {
            self.expires_at = expires_at;
        }
        self.round = Round { started_at: now, ..Round::default() };
        self.sample = CallStats::default();
    }
}

impl Limit for CpuLimit {
    fn limit(&self) -> usize {
        if self.is_probing() { self.limit.div_ceil(4) } else { self.limit }
    }

    fn effective_timeout(&self) -> Duration {
        self.timeout
    }

    fn latency(&self) -> Duration {
        self.latency
    }

    fn baseline(&self) -> &CallStats {
        &self.baseline
    }

    fn is_trial(&self) -> bool {
        self.is_trial
    }

    fn is_shedding(&self) -> bool {
        self.is_shedding
    }

    fn may_start(&self, _: Duration) -> bool {
        self.window.len() < self.limit()
    }

    /// A call uses the CPU even if it is lost.
    fn exempts(&self, _: Duration) -> bool {
        false
    }

    fn on_arrival(&mut self, must_wait: bool) {
        self.round.add_arrival(must_wait);
    }

    fn on_drop(&mut self) {
        self.round.dropped = self.round.dropped.saturating_add(1);
    }

    fn on_start(&mut self, ticket: Ticket) {
        self.window.insert(ticket);
    }

    fn on_end(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        let elapsed = now.saturating_sub(ticket.started);
        self.window.remove(ticket);
        self.round.add_end(outcome, elapsed, self.timeout);
        if ticket.started >= self.round.started_at {
            self.sample.add(outcome, elapsed, self.timeout);
        }
        if outcome == Outcome::Completed {
            self.latency = (self.latency * 7 + elapsed) / 8;
        }
    }

    fn tick(&mut self, now: Duration) -> bool {
        self.window.release_older_than(now, self.timeout * 7 / 8);
        let span = now.saturating_sub(self.round.started_at);
        self.round.calls.span = span;
        // The first calls to complete are the fastest, so a short sample is biased.
        let has_sample =
            self.sample.completed >= 4 && span >= (self.sample.latency() * 3).max(self.timeout / 4);
        if has_sample || span >= self.timeout * 2 {
            self.end_round(now);
        }
        now < self.expires_at
    }
}
