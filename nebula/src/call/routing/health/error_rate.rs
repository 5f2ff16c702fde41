//! The recent share of method errors among the calls of an instance.

use std::iter::Sum;
use std::time::Duration;

use tokio::time::Instant;

/// The exponential decay factor per call, which gives an effective window of 32 calls.
const DECAY: f32 = 31.0 / 32.0;
/// A rate without a new call for this long is discarded.
const TTL: Duration = Duration::from_secs(30);
/// The minimum total weight for a rate to be significant. Eight calls just exceed it.
const MIN_WEIGHT: f32 = 7.0;
/// An outlier's rate exceeds that of its peers by this much, and by this many standard errors.
const MIN_EXCESS: f32 = 0.2;
const MIN_Z_SCORE: f32 = 3.5;

/// Exponentially weighted counts of calls and errors.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ErrorRate {
    calls: f32,
    errors: f32,
    updated: Option<Instant>,
}

impl ErrorRate {
    pub(super) fn add(&mut self, now: Instant, is_error: bool) {
        let Self { calls, errors, .. } = self.recent(now).unwrap_or_default();
        let errors = errors * DECAY + f32::from(u8::from(is_error));
        *self = Self { calls: calls * DECAY + 1.0, errors, updated: self.updated.max(Some(now)) };
    }

    pub(super) fn add_successes(&mut self, now: Instant, count: u32) {
        let Self { calls, errors, .. } = self.recent(now).unwrap_or_default();
        let decay = DECAY.powi(count.try_into().unwrap_or(i32::MAX));
        let calls = calls * decay + (1.0 - decay) / (1.0 - DECAY);
        *self = Self { calls, errors: errors * decay, updated: self.updated.max(Some(now)) };
    }

    /// Restarts the time to live.
    pub(super) fn renew(&mut self, now: Instant) {
        self.updated = Some(now);
    }

    /// Returns the rate, unless it has expired.
    pub(super) fn recent(self, now: Instant) -> Option<Self> {
        self.updated.is_some_and(|at| now < at + TTL).then_some(self)
    }

    fn is_significant(self) -> bool {
        self.calls >= MIN_WEIGHT
    }

    pub(super) fn may_be_outlier(self) -> bool {
        self.is_significant() && self.errors >= self.calls * MIN_EXCESS
    }

    pub(super) fn is_at_least_half_errors(self) -> bool {
        self.errors > 1.0 && self.errors >= self.calls * 0.5
    }

    pub(super) fn is_mostly_errors(self) -> bool {
        self.is_significant() && self.errors >= self.calls * 0.75
    }

    /// Whether the errors justify sampling other instances.
    pub(super) fn warrants_exploration(self) -> bool {
        self.calls >= 2.0 * MIN_WEIGHT && self.is_mostly_errors()
    }

    /// A one-sided two-proportion z-test, with a minimum effect size.
    pub(super) fn is_significantly_above(self, peers: Self) -> bool {
        let excess = self.errors / self.calls - peers.errors / peers.calls;
        let pooled = (self.errors + peers.errors) / (self.calls + peers.calls);
        let variance = pooled * (1.0 - pooled) * (self.calls.recip() + peers.calls.recip());
        peers.is_significant() && excess >= MIN_EXCESS && excess >= MIN_Z_SCORE * variance.sqrt()
    }
}

impl Sum for ErrorRate {
    fn sum<I: Iterator<Item = Self>>(rates: I) -> Self {
        rates.fold(Self::default(), |sum, rate| Self {
            calls: sum.calls + rate.calls,
            errors: sum.errors + rate.errors,
            updated: sum.updated.max(rate.updated),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(errors: u16, calls: u16) -> ErrorRate {
        ErrorRate { calls: calls.into(), errors: errors.into(), updated: None }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test works with any start time")]
    fn bulk_successes_equal_single_ones_and_expire_unless_renewed() {
        let now = Instant::now();
        let mut bulk = rate(10, 20);
        bulk.renew(now);
        let mut single = bulk;
        bulk.add_successes(now, 22);
        (0..22).for_each(|_| single.add(now, false));
        // The half-life is 22 calls.
        for rate in [bulk, single] {
            assert!((rate.errors - 5.0).abs() < 0.1 && (rate.calls - 26.0).abs() < 0.1, "{rate:?}");
            assert!(rate.recent(now + TTL).is_none());
        }
    }

    #[test]
    fn verdicts_need_enough_calls_and_enough_errors() {
        let expected = [true, false, false];
        assert_eq!([rate(2, 7), rate(1, 7), rate(6, 6)].map(ErrorRate::may_be_outlier), expected);
        assert_eq!(
            [rate(2, 4), rate(2, 5), rate(1, 1)].map(ErrorRate::is_at_least_half_errors),
            expected
        );
        assert_eq!(
            [rate(11, 14), rate(10, 14), rate(13, 13)].map(ErrorRate::warrants_exploration),
            expected
        );
    }

    #[test]
    fn outlier_needs_a_large_and_significant_excess() {
        let peers = [rate(6, 32); 2].into_iter().sum();
        // The z-scores are 3.46 and 3.74.
        assert!(!rate(17, 32).is_significantly_above(peers));
        assert!(rate(18, 32).is_significantly_above(peers));
        assert!(!rate(6, 32).is_significantly_above(rate(0, 500)), "significant, but small");
        assert!(!rate(32, 32).is_significantly_above(rate(0, 6)), "too few calls of the peers");
    }
}
