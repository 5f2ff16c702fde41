//! Decides with a token bucket whether a method is cheap enough for a shared task.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicUsize};
use std::time::Duration;

use super::SLOW_POLL;

/// What each poll earns: about the cost of a task of its own. It includes encoding the reply.
const ALLOWANCE: Duration = Duration::from_micros(4);
const MIN_CREDIT: Duration = Duration::from_micros(50);
const MAX_CREDIT: Duration = Duration::from_micros(100);
/// Rarer stalls delay too few calls to move their p99, and may be those of the machine.
const POLLS_PER_STALLED_CALL: usize = 150;
/// The debt for more frequent ones. It grows fourfold with each repetition, up to three times.
const DEBT_PER_STALLED_CALL: Duration = Duration::from_millis(1);
/// Ordinary polls add no debt beyond this, so that a method that turns cheap soon counts as cheap.
const MAX_DEBT: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct PollCost {
    /// In nanoseconds.
    credit: AtomicI64,
    /// Concurrent polls may lose increments.
    shared_polls_since_stall: AtomicUsize,
    repeated_stalls: AtomicU32,
}

impl PollCost {
    #[inline]
    pub(crate) fn is_cheap(&self) -> bool {
        self.credit.load(Relaxed) >= nanos(MIN_CREDIT)
    }

    #[inline]
    pub(crate) fn record(&self, took: Duration) {
        // A longer poll may have been preempted.
        let change = nanos(ALLOWANCE) - nanos(took.min(SLOW_POLL));
        // Most methods stay at a bound, and so need no write.
        let _ = self.credit.fetch_update(Relaxed, Relaxed, |old| {
            let new = (old + change).clamp(old.min(-nanos(MAX_DEBT)), nanos(MAX_CREDIT));
            (new != old).then_some(new)
        });
    }

    /// Records a poll in a task that this many `calls` share. Its time excludes preemption.
    #[inline]
    pub(crate) fn record_shared(&self, took: Duration, calls: usize) {
        let polls = &self.shared_polls_since_stall;
        if took <= SLOW_POLL {
            polls.store(polls.load(Relaxed).saturating_add(1), Relaxed);
        } else if polls.swap(0, Relaxed) >= POLLS_PER_STALLED_CALL * calls {
            self.repeated_stalls.store(0, Relaxed);
        } else {
            let factor = 4_i64.pow(self.repeated_stalls.fetch_add(1, Relaxed).min(3));
            self.credit.fetch_min(-nanos(DEBT_PER_STALLED_CALL) * calls as i64 * factor, Relaxed);
        }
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
    }

    #[test]
    fn frequent_stalls_back_off_exponentially() {
        let cost = PollCost::default();
        let stall_after = |polls| {
            (0..polls).for_each(|_| cost.record_shared(Duration::ZERO, 4));
            cost.record_shared(2 * SLOW_POLL, 4);
            polls_until_cheap(&cost, 0).unwrap() / 1000
        };
        assert_eq!([600, 599, 9, 9, 9, 9, 600, 9].map(stall_after), [0, 1, 4, 16, 64, 64, 0, 1]);
    }
}
