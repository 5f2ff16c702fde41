//! Decides for how long a limit stays.
//!
//! A limit is a lease, which only a significant gain under continued overload renews. The lease ends
//! early if calls bypass the hidden queue, or if the limit does not control that queue.
//!
//! A quiet round ends no lease, because callers avoid a node for a while after timeouts and
//! rejections.

use std::time::Duration;

use super::MAX_BYPASS;
use super::budget::Round;

/// The length of the lease, and the longest wait for the work of lost calls to drain, as multiples
/// of the timeout.
pub(super) const LEASE: u32 = 5;
pub(super) const MAX_DRAIN: f64 = 32.0;
/// A latency that stays above this share of the timeout is not caused by a queue, and would shrink
/// the limit for ever. Replicas that share a queue need up to three timeouts to shorten it.
const MAX_LATENCY: f64 = 0.7;
const MAX_SLOW_TIME: u32 = 4;

#[derive(Debug)]
pub(super) struct Lease {
    expires_at: Duration,
    /// The effective timeout.
    timeout: Duration,
    /// For how long the latency has been above [`MAX_LATENCY`].
    slow_time: Duration,
    /// Whether a call has completed in a round after the drain.
    pub(super) has_recovered: bool,
}

impl Lease {
    /// `load` is a multiple of the capacity.
    pub(super) fn new(now: Duration, timeout: Duration, load: f64) -> Self {
        // The work of lost calls may still be queued, as in a channel.
        let drain = (3.0 * load).min(MAX_DRAIN);
        let expires_at = now + timeout.mul_f64(2.0 + drain).max(timeout * LEASE);
        Self { expires_at, timeout, slow_time: Duration::ZERO, has_recovered: false }
    }

    /// Whether the lease has expired, or the limit holds back calls that do not need the bottleneck.
    pub(super) fn has_ended(&self, now: Duration, round: &Round, is_trial: bool) -> bool {
        // Calls in a short queue overtake each other by chance.
        let tolerated = if is_trial { 0.0 } else { 4.0 };
        now >= self.expires_at
            || f64::from(round.bypassed) > MAX_BYPASS * f64::from(round.calls.started) + tolerated
    }

    /// Renews the lease after a round, or shortens the first lease once calls complete.
    pub(super) fn update(&mut self, now: Duration, round: &Round, is_trial: bool) {
        let is_overloaded = round.dropped > 0 || round.calls.latency() > self.timeout / 3;
        let may_renew = !is_trial && round.is_healthy() && is_overloaded;
        let expires_at = now + self.timeout * LEASE;
        if round.calls.completed > 0 && (may_renew || expires_at < self.expires_at) {
            self.expires_at = expires_at;
        }
        let is_slow = round.calls.latency() > self.timeout.mul_f64(MAX_LATENCY);
        // A trial has shown no gain yet, so its short rounds count in full.
        let span = if is_trial { self.timeout } else { round.calls.span };
        self.slow_time = if is_slow { self.slow_time + span } else { Duration::ZERO };
    }

    /// Whether the round looks like one queue that the limit controls. If not, the workload
    /// has changed or was misjudged, and the baseline says nothing about it.
    pub(super) fn controls_queue(&self, round: &Round) -> bool {
        // Waiting for the work of lost calls to drain is free only while no call completes.
        let is_failing = self.has_recovered && round.timed_out > round.calls.completed / 2 + 1;
        !is_failing && self.slow_time < self.timeout * MAX_SLOW_TIME
    }
}
