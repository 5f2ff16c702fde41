//! Decides whether a medium-sized body may use the lane.
//!
//! The lane costs a third less CPU time than a dedicated stream, but causes head-of-line blocking
//! for small messages. However, small messages can never overtake data that QUIC has already sent.
//! So the lane carries as much as QUIC can send immediately, and dedicated streams carry the rest,
//! which on a slow path is every medium-sized body.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Bytes that QUIC sends within this time count as sent immediately.
const IMMEDIATE_SEND_TIME: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct LaneBudget {
    /// The value that the connection's sent-bytes counter will reach once the last accepted body is
    /// sent.
    end_offset: AtomicU64,
}

impl LaneBudget {
    /// Accepts a body of `length` bytes if it fits the budget. `sent` is the connection's
    /// sent-bytes counter, and `window` is its congestion window, in bytes per `round_trip`.
    pub(super) fn try_reserve(
        &self,
        length: usize,
        sent: u64,
        window: u64,
        round_trip: Duration,
    ) -> bool {
        let budget = window as f64
            * IMMEDIATE_SEND_TIME.div_duration_f64(round_trip.max(IMMEDIATE_SEND_TIME));
        let take = |end_offset: u64| {
            let queued_bytes = end_offset.saturating_sub(sent) + length as u64;
            let is_within_budget = queued_bytes as f64 <= budget;
            is_within_budget.then_some(sent + queued_bytes)
        };
        self.end_offset.try_update(Relaxed, Relaxed, take).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: usize = 60_000;

    /// The number of consecutive bodies that are accepted.
    fn taken(budget: &LaneBudget, sent: u64, window: u64, round_trip: Duration) -> usize {
        (0..100).take_while(|_| budget.try_reserve(BODY, sent, window, round_trip)).count()
    }

    #[test]
    fn budget_is_one_window_and_returns_as_bytes_are_sent() {
        let budget = LaneBudget::default();
        let taken = |sent| taken(&budget, sent, 200_000, Duration::ZERO);
        assert_eq!([5000, 5000, 65_000].map(taken), [3, 0, 1]);
        assert_eq!(taken(1 << 40), 3, "other traffic does not accumulate budget");
    }

    #[test]
    fn budget_is_a_part_of_the_window_when_the_round_trip_is_long() {
        let taken = |ms| taken(&LaneBudget::default(), 0, 1 << 20, Duration::from_millis(ms));
        assert_eq!([1, 4, 20].map(taken), [17, 4, 0]);
    }
}
