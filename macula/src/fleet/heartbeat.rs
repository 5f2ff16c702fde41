//! When a leaf sends its heartbeats.
//!
//! Only the leaf can replace a dead path, and all that it sees of one is that its calls stop. So, as
//! in an accrual failure detector, it sends a heartbeat early when the next call is overdue, and
//! then backs off exponentially. Steady calls and rare calls cause no extra traffic.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use tokio::time::Instant;

const MIN_SILENCE: Duration = Duration::from_millis(500);

/// The arrivals of a leaf's calls and events.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    last: Option<Instant>,
    /// The time between the last two.
    gap: Option<Duration>,
}

impl Arrivals {
    pub(super) fn record(&mut self, now: Instant) {
        self.gap = self.last.replace(now).map(|last| now.saturating_duration_since(last));
    }

    /// The time of the heartbeat after the one at `sent_at`, which is at most `interval` later.
    pub(super) fn next_heartbeat(&self, sent_at: Instant, interval: Duration) -> Instant {
        let regular = sent_at + interval;
        let Some((last, gap)) = self.last.zip(self.gap.filter(|gap| *gap < interval)) else {
            return regular;
        };
        let backoff = 2 * sent_at.saturating_duration_since(last);
        regular.min(last + (gap * 3 / 2).max(MIN_SILENCE).max(backoff))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods)]
mod tests {
    use super::*;

    /// The heartbeats after calls at these times, all in milliseconds.
    fn heartbeats<const N: usize>(calls: &[u64]) -> [u128; N] {
        let start = Instant::now();
        let mut arrivals = Arrivals::default();
        calls.iter().for_each(|at| arrivals.record(start + Duration::from_millis(*at)));
        let mut sent_at = start;
        std::array::from_fn(|_| {
            sent_at = arrivals.next_heartbeat(sent_at, Duration::from_secs(20));
            (sent_at - start).as_millis()
        })
    }

    #[test]
    fn heartbeats_are_early_only_after_frequent_calls_and_back_off() {
        assert_eq!(heartbeats(&[]), [20_000, 40_000]);
        assert_eq!(heartbeats(&[1000]), [20_000, 40_000]);
        assert_eq!(heartbeats(&[0, 4000]), [10_000, 16_000, 28_000, 48_000]);
        assert_eq!(heartbeats(&[0, 0]), [500, 1000, 2000, 4000, 8000, 16_000, 32_000, 52_000]);
    }
}
