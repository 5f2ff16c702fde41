//! Tells a long hidden queue from calls that are slow by themselves.
//!
//! Near the target latency both look alike: goodput follows the limit and the limit follows
//! goodput, so any limit confirms itself. But only a queue gets faster under a lower limit. So a
//! latency that stays high lowers the limit, which is removed unless the latency then falls.
//!
//! One replica cannot shorten a queue that many share. But they all see its latency fall and rise,
//! so they lower their limits together, as BBR's flows do in ProbeRTT. Raising the limit instead
//! would overflow such a queue.

use std::time::Duration;

use super::budget::Round;
use super::controller::MAX_TARGET;

/// As shares of the timeout: a latency is high from when it exceeds the first value until it falls
/// below the second. The gap keeps noise from passing the check.
const HIGH_LATENCY: f64 = 0.5;
const LOW_LATENCY: f64 = 0.47;
/// Below this latency, a limit that is too low soon grows by itself.
const STAGNANT_LATENCY: f64 = 0.55;
/// After so many timeouts of high latency, the limit is lowered, and then removed.
const LOWER_AFTER: f64 = 2.0;
const FAIL_AFTER: f64 = 7.0;

#[derive(Debug, Default)]
pub(super) struct QueueCheck {
    /// For how long the latency has been high, in timeouts.
    high_for: f64,
    /// Whether the limit has stopped growing in that time.
    is_stagnant: bool,
    pub(super) lowers_limit: bool,
    refills_until: Duration,
}

impl QueueCheck {
    pub(super) fn update(
        &mut self,
        now: Duration,
        round: &Round,
        timeout: Duration,
        is_trial: bool,
    ) {
        if self.lowers_limit {
            self.refills_until = now + timeout;
        }
        let calls = &round.calls;
        let latency = calls.latency().div_duration_f64(timeout);
        // After a burst of starts, only the fastest calls have completed.
        let is_biased = calls.completed > 0 && calls.started / 2 > calls.completed;
        if latency > if self.high_for > 0.0 { LOW_LATENCY } else { HIGH_LATENCY } {
            self.high_for += calls.span.div_duration_f64(timeout);
            // A replica that drops no call still fills a shared queue.
            self.is_stagnant |=
                latency > if round.dropped > 0 { STAGNANT_LATENCY } else { MAX_TARGET };
            self.lowers_limit = self.is_stagnant && self.high_for >= LOWER_AFTER && !is_trial;
        } else if !is_biased {
            *self = Self { refills_until: self.refills_until, ..Self::default() };
        }
    }

    /// Whether calls may be fast because of the lower limit, and not because of spare capacity.
    pub(super) fn has_shortened_queue(&self, now: Duration) -> bool {
        self.lowers_limit || now < self.refills_until
    }

    pub(super) fn has_failed(&self) -> bool {
        self.high_for >= FAIL_AFTER
    }
}
