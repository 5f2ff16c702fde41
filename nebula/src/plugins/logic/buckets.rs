//! The token buckets of a rate limit: one per key, and one that all other callers share.
//!
//! Guarantee: in any time `t` at most `burst + rate × t` tokens are taken from a bucket. A rejected
//! caller that retries after the returned time gets a token, if no other caller took one in between.
//!
//! Limits: the interval of a token is rounded up to whole nanoseconds. At a million per second, up
//! to a thousandth fewer calls pass than configured, never more.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula_util::token_bucket::TokenBucket;
use tokio::time::Instant;

/// The maximum number of keys with their own bucket.
const MAX_BUCKETS: usize = 4096;
/// The minimum interval between sweeps for full buckets, since a sweep is slow.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The refill rate and the capacity of a bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenBucketConfig {
    /// The interval at which one token is added.
    token_interval: Duration,
    /// The time to refill an empty bucket.
    refill_time: Duration,
}

impl TokenBucketConfig {
    /// Both arguments are greater than zero. The capacity is at least one.
    pub(crate) fn new(per_second: f64, burst: u32) -> Self {
        let token_interval = Duration::from_nanos((1e9 / per_second).ceil().max(1.0) as u64);
        Self { token_interval, refill_time: token_interval.saturating_mul(burst.max(1)) }
    }
}

/// Per-key buckets, plus a shared fallback bucket.
#[derive(Debug)]
pub(crate) struct KeyedTokenBuckets<K> {
    per_key: BTreeMap<K, TokenBucket>,
    shared: TokenBucket,
    /// The earliest time of the next sweep.
    next_sweep: Option<Instant>,
}

impl<K> Default for KeyedTokenBuckets<K> {
    fn default() -> Self {
        Self { per_key: BTreeMap::new(), shared: TokenBucket::default(), next_sweep: None }
    }
}

impl<K: Ord> KeyedTokenBuckets<K> {
    /// Takes a token from the bucket of `key`. Falls back to the shared bucket if `key` is `None`,
    /// or is new while `MAX_BUCKETS` buckets are in use.
    ///
    /// # Errors
    ///
    /// The time until a token is available.
    pub(crate) fn take(
        &mut self,
        key: Option<K>,
        rate: &TokenBucketConfig,
        now: Instant,
    ) -> Result<(), Duration> {
        let take =
            |bucket: &mut TokenBucket| bucket.try_take(rate.token_interval, rate.refill_time, now);
        let Some(key) = key else { return take(&mut self.shared) };
        if let Some(bucket) = self.per_key.get_mut(&key) {
            return take(bucket);
        }

        if self.per_key.len() >= MAX_BUCKETS && self.next_sweep.is_none_or(|due| now >= due) {
            // Evicting a full bucket is harmless, because a new bucket starts full. Other buckets
            // are kept, because evicting one would give its key extra tokens.
            self.per_key.retain(|_, bucket| !bucket.debt(now).is_zero());
            self.next_sweep = Some(now + SWEEP_INTERVAL);
        }

        if self.per_key.len() < MAX_BUCKETS {
            take(self.per_key.entry(key).or_default())
        } else {
            take(&mut self.shared)
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn bucket_never_exceeds_its_rate(
            per_second in 0.5..2_000.0_f64,
            burst in 1..20_u32,
            gaps in prop::collection::vec(0..20_000_000_u64, 1..200),
        ) {
            let rate = TokenBucketConfig::new(per_second, burst);
            let mut buckets = KeyedTokenBuckets::<()>::default();
            let (mut now, mut passed) = (Instant::now(), Vec::new());
            for gap in gaps {
                now += Duration::from_nanos(gap);
                if buckets.take(None, &rate, now).is_ok() {
                    passed.push(now);
                }
            }

            for (from, began) in passed.iter().enumerate() {
                for (to, ended) in passed.iter().enumerate().skip(from) {
                    let most = f64::from(burst) + per_second * (*ended - *began).as_secs_f64();
                    prop_assert!((to - from + 1) as f64 <= most + 1e-6);
                }
            }
        }

        #[test]
        fn bucket_admits_a_caller_that_retries_after_the_returned_time(
            per_second in 0.001..1e6_f64,
            burst in 1..1_000_000_u32,
        ) {
            let rate = TokenBucketConfig::new(per_second, burst);
            let (mut buckets, mut now) = (KeyedTokenBuckets::<()>::default(), Instant::now());
            buckets.shared.charge(rate.refill_time, now);
            for _ in 0..100 {
                now += buckets.take(None, &rate, now).unwrap_err();
                prop_assert_eq!(buckets.take(None, &rate, now), Ok(()));
            }
        }
    }

    #[test]
    fn keys_share_a_bucket_beyond_the_maximum() {
        let rate = TokenBucketConfig::new(1.0, 1);
        let (mut buckets, now) = (KeyedTokenBuckets::default(), Instant::now());
        for key in 0..MAX_BUCKETS {
            assert_eq!(buckets.take(Some(key), &rate, now), Ok(()));
        }
        assert_eq!(buckets.take(Some(0), &rate, now), Err(SECOND));
        // The next two keys use the shared bucket.
        assert_eq!(buckets.take(Some(MAX_BUCKETS), &rate, now), Ok(()));
        assert_eq!(buckets.take(Some(MAX_BUCKETS + 1), &rate, now), Err(SECOND));
        assert_eq!(buckets.take(None, &rate, now), Err(SECOND));
        assert_eq!(buckets.per_key.len(), MAX_BUCKETS);
        // Slots free up once the other buckets are full.
        assert_eq!(buckets.take(Some(MAX_BUCKETS), &rate, now + SECOND), Ok(()));
        assert_eq!(buckets.take(Some(MAX_BUCKETS + 1), &rate, now + SECOND), Ok(()));
        assert_eq!(buckets.per_key.len(), 2);
    }
}
