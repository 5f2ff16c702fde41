//! Per-method counters and latency histogram for calls from other nodes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use tokio::time::Instant;

/// Histogram resolution: the number of buckets per doubling of the latency.
const BUCKETS_PER_DOUBLING: usize = 4;
/// The number of histogram buckets. The last bucket starts at 117 s.
const BUCKETS: usize = 26 * BUCKETS_PER_DOUBLING;

/// The counters of one method. Recording a call is lock-free: at most three atomic increments.
#[derive(Debug)]
pub(crate) struct CallCounters {
    ended: AtomicU64,
    failed: AtomicU64,
    refused: AtomicU64,
    unsendable: AtomicU64,
    /// Calls that were rejected as overloaded or timed out in the queue, since the last
    /// [`take_overloads`](Self::take_overloads).
    overloads: AtomicU64,
    /// Latency histogram.
    histogram: [AtomicU32; BUCKETS],
}

impl Default for CallCounters {
    fn default() -> Self {
        Self {
            ended: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            unsendable: AtomicU64::new(0),
            overloads: AtomicU64::new(0),
            histogram: std::array::from_fn(|_| AtomicU32::new(0)),
        }
    }
}

impl CallCounters {
    pub(crate) fn record(&self, latency: Duration, has_failed: bool) {
        self.ended.fetch_add(1, Relaxed);
        if has_failed {
            self.failed.fetch_add(1, Relaxed);
        }
        if let Some(bucket) = self.histogram.get(bucket_index(latency)) {
            bucket.fetch_add(1, Relaxed);
        }
    }

    /// Counts a call that was rejected before its handler ran.
    pub(crate) fn record_rejection(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// Counts a reply that was too large, or could not be encoded.
    pub(crate) fn record_unsendable(&self) {
        self.unsendable.fetch_add(1, Relaxed);
    }

    /// Counts a call that failed because of overload.
    pub(crate) fn record_overload(&self) {
        self.overloads.fetch_add(1, Relaxed);
    }

    /// Returns and resets the overload count.
    pub(crate) fn take_overloads(&self) -> u64 {
        self.overloads.swap(0, Relaxed)
    }

    pub(crate) fn read(&self) -> CallCounts {
        let mut counts = CallCounts::default();
        self.add_to(&mut counts);
        counts
    }

    /// Adds this method's counts to `counts`.
    pub(crate) fn add_to(&self, counts: &mut CallCounts) {
        counts.ended += self.ended.load(Relaxed);
        counts.failed += self.failed.load(Relaxed);
        counts.refused += self.refused.load(Relaxed);
        counts.unsendable += self.unsendable.load(Relaxed);
        counts.histogram.resize(BUCKETS, 0);
        for (count, added) in counts.histogram.iter_mut().zip(&self.histogram) {
            *count += u64::from(added.load(Relaxed));
        }
    }
}

/// Counts and latencies of finished calls. See [`Mesh::served_calls`](crate::Mesh::served_calls).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct CallCounts {
    /// Calls whose handler returned, panicked, or was cancelled at its deadline.
    pub ended: u64,
    /// The subset of `ended` that produced no result, because the handler panicked, timed out or
    /// rejected the call. An application error that the method returns is a result, so it is not
    /// counted here.
    pub failed: u64,
    /// Calls rejected before their handler ran, for example because of overload.
    pub refused: u64,
    /// The subset of `ended` whose result was an application error. The mesh cannot tell, and
    /// leaves this at 0.
    pub errors: u64,
    /// The subset of `failed` whose reply was too large, or could not be encoded.
    pub unsendable: u64,
    histogram: Vec<u64>,
}

impl CallCounts {
    /// Adds `count` calls that each took this long to `ended`.
    #[inline]
    pub fn record(&mut self, latency: Duration, count: u64) {
        let bucket = bucket_index(latency);
        if self.histogram.len() <= bucket {
            self.histogram.resize(bucket + 1, 0);
        }
        self.histogram[bucket] += count;
        self.ended += count;
    }

    /// Adds all counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.ended += other.ended;
        self.failed += other.failed;
        self.refused += other.refused;
        self.errors += other.errors;
        self.unsendable += other.unsendable;
        self.histogram.resize(self.histogram.len().max(other.histogram.len()), 0);
        self.histogram.iter_mut().zip(&other.histogram).for_each(|(count, added)| *count += added);
    }

    /// Returns the counts accumulated since `before`, an earlier snapshot of the same method.
    pub fn since(&self, before: &Self) -> Self {
        if self.ended < before.ended || self.refused < before.refused {
            // The service was registered again, which reset its counts.
            return self.clone();
        }
        let since = |(index, count): (usize, &u64)| {
            let before = before.histogram.get(index).copied().unwrap_or_default();
            // Saturate, because a histogram bucket is 32 bits wide and wraps after 2³² calls.
            count.saturating_sub(before)
        };
        Self {
            ended: self.ended - before.ended,
            failed: self.failed.saturating_sub(before.failed),
            refused: self.refused - before.refused,
            errors: self.errors.saturating_sub(before.errors),
            unsendable: self.unsendable.saturating_sub(before.unsendable),
            histogram: self.histogram.iter().enumerate().map(since).collect(),
        }
    }

    /// The latency at the given percentile, accurate to within 12.5%. Zero if there were no calls.
    pub fn percentile(&self, percent: u8) -> Duration {
        let total: u64 = self.histogram.iter().sum();
        let rank = (total * u64::from(percent.min(100))).div_ceil(100).max(1);
        let mut cumulative = 0;
        let reaches = |count: &u64| {
            cumulative += *count;
            cumulative >= rank
        };
        self.histogram.iter().position(reaches).map_or(Duration::ZERO, bucket_midpoint)
    }
}

/// Whether a call that is cancelled at `now` counts as timed out, because less than a tenth of its
/// time is left. A caller cancels at its own deadline, which can arrive before the server's timer.
pub fn is_nearly_expired(started_at: Instant, deadline: Instant, now: Instant) -> bool {
    deadline.saturating_duration_since(now) <= deadline.saturating_duration_since(started_at) / 10
}

/// Returns the index of a latency's bucket in the log-linear histogram. The first eight buckets are
/// one microsecond wide. After that, the width doubles every four buckets.
fn bucket_index(latency: Duration) -> usize {
    let micros = usize::try_from(latency.as_micros()).unwrap_or(usize::MAX);
    if micros < BUCKETS_PER_DOUBLING {
        return micros;
    }
    let doublings = micros.ilog2() as usize - BUCKETS_PER_DOUBLING.ilog2() as usize;
    let sub_bucket = (micros >> doublings) - BUCKETS_PER_DOUBLING;
    ((doublings + 1) * BUCKETS_PER_DOUBLING + sub_bucket).min(BUCKETS - 1)
}

fn bucket_midpoint(bucket: usize) -> Duration {
    let doublings = bucket / BUCKETS_PER_DOUBLING;
    let sub_bucket = (bucket % BUCKETS_PER_DOUBLING) as u64;
    let nanos = match doublings {
        0 => sub_bucket * 1000 + 500,
        _ => {
            let width = 1000 << (doublings - 1);
            (BUCKETS_PER_DOUBLING as u64 + sub_bucket) * width + width / 2
        }
    };
    Duration::from_nanos(nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_an_eighth_of_the_durations() {
        for exponent in 0..250 {
            let latency = Duration::from_secs_f64(4e-6 * 1.07_f64.powi(exponent));
            if latency > Duration::from_secs(60) {
                break;
            }
            let counters = CallCounters::default();
            counters.record(latency, false);
            let shown = counters.read().percentile(50);
            let ratio = shown.as_secs_f64() / latency.as_secs_f64();
            assert!((0.88..=1.13).contains(&ratio), "{latency:?} is reported as {shown:?}");
        }
        let counters = CallCounters::default();
        counters.record(Duration::MAX, true);
        assert!(counters.read().percentile(99) > Duration::from_secs(50));
    }

    #[test]
    fn counts_of_an_interval_exclude_earlier_calls() {
        let ms = Duration::from_millis;
        let counters = CallCounters::default();
        (0..10).for_each(|_| counters.record(ms(1), false));
        let before = counters.read();
        (0..98).for_each(|_| counters.record(ms(100), false));
        (0..2).for_each(|_| counters.record(ms(1000), true));
        let counts = counters.read().since(&before);
        assert_eq!((counts.ended, counts.failed), (100, 2));
        let near =
            |shown: Duration, ms: u128| (ms * 7 / 8..=ms * 9 / 8).contains(&shown.as_millis());
        assert!(near(counts.percentile(50), 100) && near(counts.percentile(98), 100));
        assert!(near(counts.percentile(99), 1000));
        let mut total = CallCounts::default();
        (0..2).for_each(|_| counters.add_to(&mut total));
        assert_eq!((total.ended, total.failed), (220, 4));
        assert!(near(total.percentile(5), 1) && near(total.percentile(10), 100));
        assert_eq!(CallCounts::default().percentile(99), Duration::ZERO);
        let again = CallCounters::default();
        again.record(ms(1), false);
        assert_eq!(again.read().since(&before), again.read());
    }
}
