//! Estimates how long calls hold their slots, and whether a queued call can meet its deadline.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

/// Each sample has a weight of `1 / SMOOTHING` in the moving average, once there are this many
/// samples.
const SMOOTHING: u32 = 16;

/// With fewer samples than this, the estimate rejects no calls.
const MIN_SAMPLES: u32 = 8;

/// Moving average of recent slot hold times. The mean predicts a queue's drain time even if calls
/// vary in duration.
///
/// Limits: if two samples race, one of them is lost, which is acceptable for an estimate.
#[derive(Debug, Default)]
pub struct MeanHoldTime {
    /// In nanoseconds; zero before the first sample.
    mean: AtomicU64,
    /// The number of samples, up to [`SMOOTHING`].
    samples: AtomicU32,
}

impl MeanHoldTime {
    /// Adds the time that a call held its slot.
    pub fn add(&self, hold_time: Duration) {
        let hold_time = u64::try_from(hold_time.as_nanos()).unwrap_or(u64::MAX).max(1);
        let samples = (self.samples.load(Relaxed) + 1).min(SMOOTHING);
        let old_mean = self.mean.load(Relaxed);
        let divisor = u64::from(samples);
        let next = if hold_time >= old_mean {
            old_mean + (hold_time - old_mean).div_ceil(divisor)
        } else {
            old_mean - (old_mean - hold_time).div_ceil(divisor)
        };
        self.mean.store(next.max(1), Relaxed);
        self.samples.store(samples, Relaxed);
    }

    /// Marks the estimate as stale, so that the next samples replace it.
    pub(super) fn expire(&self) {
        self.samples.store(0, Relaxed);
    }

    /// The mean, if there is a sample.
    pub fn mean(&self) -> Option<Duration> {
        Some(self.mean.load(Relaxed)).filter(|mean| *mean > 0).map(Duration::from_nanos)
    }

    /// The mean, if there are enough samples to reject calls.
    pub fn reliable_mean(&self) -> Option<Duration> {
        self.mean().filter(|_| self.samples.load(Relaxed) >= MIN_SAMPLES)
    }
}

/// The expected wait of a new call behind `waiting` calls, if each call holds a slot for
/// `hold_time`.
pub(super) fn expected_wait(hold_time: Duration, waiting: usize, slots: usize) -> Duration {
    let ahead = u32::try_from(waiting).unwrap_or(u32::MAX).saturating_add(1);
    hold_time.saturating_mul(ahead) / u32::try_from(slots).unwrap_or(u32::MAX).max(1)
}

/// Whether a call with `time_left` remaining can meet its deadline if it queues for `wait` and then
/// runs for `hold_time`.
///
/// A 25% margin is added to the wait. Without it, every unusually slow call would push the calls
/// behind it past their deadlines. Those calls would be cancelled early, which would skew the
/// estimate.
///
/// If `hold_time` alone exceeds `time_left`, it is ignored, because the handler may extend its
/// deadline or be faster than average; the call then only has to start in time. Whether the caller
/// allows extensions is not a useful signal, because all callers do by default.
pub fn fits(wait: Duration, hold_time: Duration, time_left: Duration) -> bool {
    let hold_time = if hold_time > time_left { Duration::ZERO } else { hold_time };
    wait.saturating_add(wait / 4).saturating_add(hold_time) <= time_left
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn hold_time_is_the_mean_of_the_first_samples_and_follows_later_ones() {
        let time = MeanHoldTime::default();
        assert_eq!((time.mean(), time.reliable_mean()), (None, None));
        for (at, hold_time) in [2, 4, 6, 8, 10, 12, 14, 16].into_iter().enumerate() {
            assert_eq!(time.reliable_mean(), None, "{at} samples");
            time.add(hold_time * MS);
            assert_eq!(time.mean(), Some((hold_time + 2) / 2 * MS));
        }
        assert_eq!(time.reliable_mean(), Some(9 * MS));
        (0..100).for_each(|_| time.add(9 * MS));
        time.add(25 * MS);
        assert_eq!(time.reliable_mean(), Some(10 * MS));
        time.expire();
        assert_eq!((time.mean(), time.reliable_mean()), (Some(10 * MS), None));
        time.add(MS);
        assert_eq!(time.mean(), Some(MS));
    }

    #[test]
    fn expected_wait_is_divided_by_the_slots_and_needs_a_margin_of_a_quarter() {
        assert_eq!(expected_wait(8 * MS, 0, 4), 2 * MS);
        assert_eq!(expected_wait(8 * MS, 7, 4), 16 * MS);
        assert_eq!(expected_wait(Duration::MAX, usize::MAX, 1), Duration::MAX);
        assert!(fits(4 * MS, 5 * MS, 10 * MS));
        assert!(!fits(4 * MS, 6 * MS, 10 * MS));
        assert!(fits(4 * MS, 60 * MS, 10 * MS), "the handler may extend the deadline");
        assert!(!fits(9 * MS, 60 * MS, 10 * MS), "a queued call cannot extend its deadline");
    }

    proptest! {
        #[test]
        fn hold_time_stays_within_its_samples_and_converges_to_a_repeated_one(
            spell in prop::collection::vec(0..u64::MAX, 0..50),
            then in 1..10_000_000_000_u64,
        ) {
            let time = MeanHoldTime::default();
            for nanoseconds in &spell {
                time.add(Duration::from_nanos(*nanoseconds));
                let mean = time.mean().unwrap().as_nanos();
                prop_assert!(mean <= u128::from(spell.iter().max().copied().unwrap().max(1)));
                prop_assert!(mean >= u128::from(spell.iter().min().copied().unwrap()));
            }
            // After 1000 samples the earlier mean has a negligible weight of e^-(1000/16), and
            // updates round up, so the mean converges exactly.
            (0..1000).for_each(|_| time.add(Duration::from_nanos(then)));
            let mean = time.reliable_mean().unwrap().as_nanos() as u64;
            prop_assert_eq!(mean, then);
        }

        #[test]
        fn shorter_wait_or_more_time_never_rejects_a_call_whose_hold_time_fits(
            (wait, hold_time, time_left) in (0..1000_u32, 0..1000_u32, 0..1000_u32),
            (less, more) in (0..1000_u32, 0..1000_u32),
        ) {
            let (wait, hold_time, time_left) = (wait * MS, hold_time * MS, time_left * MS);
            if fits(wait, hold_time, time_left) {
                prop_assert!(wait <= time_left);
                prop_assert!(fits(wait.saturating_sub(less * MS), hold_time, time_left));
                prop_assert!(hold_time > time_left || fits(wait, hold_time, time_left + more * MS));
            }
        }
    }
}
