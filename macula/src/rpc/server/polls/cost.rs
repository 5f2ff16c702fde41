//! Decides with a token bucket whether a method is cheap enough for a shared task.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::SLOW_POLL;

/// What each poll earns: about the cost of a task of its own. It includes encoding the reply.
const ALLOWANCE: Duration = Duration::from_micros(4);
const MIN_CREDIT: Duration = Duration::from_micros(50);
const MAX_CREDIT: Duration = Duration::from_micros(100);
/// A method needs at least 250 polls to repay this, so it delays too few calls to move their p99.
const DEBT_PER_STALLED_CALL: Duration = Duration::from_millis(1);
/// Ordinary polls add no debt beyond this, so that a method that turns cheap soon counts as cheap.
const MAX_DEBT: Duration = Duration::from_millis(10);

/// The credit in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct PollCost(AtomicI64);

impl PollCost {
    #[inline]
    pub(crate) fn is_cheap(&self) -> bool {
        self.0.load(Relaxed) >= nanos(MIN_CREDIT)
    }

    #[inline]
    pub(crate) fn record(&self, took: Duration) {
        // A longer poll may have been preempted.
        let change = nanos(ALLOWANCE) - nanos(took.min(SLOW_POLL));
        // Most methods stay at a bound, and so need no write.
        let _ = self.0.fetch_update(Relaxed, Relaxed, |old| {
            let new = (old + change).clamp(old.min(-nanos(MAX_DEBT)), nanos(MAX_CREDIT));
            (new != old).then_some(new)
        });
    }

    /// Records a slow poll for which this many calls had to wait.
    pub(crate) fn record_stall(&self, calls: usize) {
        self.0.fetch_min(-nanos(DEBT_PER_STALLED_CALL) * calls as i64, Relaxed);
    }
}

const fn nanos(short: Duration) -> i64 {
    short.subsec_nanos() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn polls_until_cheap(cost: &PollCost, micros: u64) -> Option<usize> {
        (1..100_000).find(|_| {
            cost.record(Duration::from_micros(micros));
            cost.is_cheap()
        })
    }

    #[test]
    fn method_is_cheap_only_while_its_polls_are() {
        let cost = PollCost::default();
        assert_eq!(polls_until_cheap(&cost, 2), Some(25));
        (0..1000).for_each(|_| cost.record(Duration::ZERO));
        cost.record(Duration::from_micros(60));
        assert!(!cost.is_cheap());
        assert_eq!(polls_until_cheap(&cost, 5), None);
        assert_eq!(polls_until_cheap(&cost, 2), Some(5025));
        cost.record_stall(64);
        assert!(polls_until_cheap(&cost, 0).unwrap() > 250 * 64);
    }
}
