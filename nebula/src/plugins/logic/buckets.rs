//! Token buckets that decide from the current time whether a call may pass.
//!
//! A bucket is one number: the time at which it will be full again (the "theoretical arrival time"
//! of GCRA, ITU-T I.371). The time until then represents the missing tokens. Taking a token
//! advances that time by one token interval. A request is rejected if that time would then lie
//! further in the future than the refill time of an empty bucket.
//!
//! Guarantee: in any time `t` at most `burst + rate × t` tokens are taken. A rejected caller that
//! retries after the returned time gets a token, if no other caller took one in between.
//!
//! Limits: times are in nanoseconds. The interval of a token is rounded up to whole nanoseconds: at
//! a million per second, up to a thousandth fewer calls pass than configured, never more.

use std::collections::BTreeMap;

/// The maximum number of keys with their own bucket.
pub(crate) const MAX_BUCKETS: usize = 4096;
/// The minimum interval between sweeps for full buckets, in nanoseconds, since a sweep is slow.
const SWEEP_INTERVAL: u64 = 100_000_000;

/// The refill rate and the capacity of a bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenBucketConfig {
    /// The interval at which one token is added, in nanoseconds.
    token_interval: u64,
    /// The time to refill an empty bucket.
    refill_time: u64,
}

impl TokenBucketConfig {
    /// Both arguments are greater than zero. The capacity is at least one.
    pub(crate) fn new(per_second: f64, burst: u32) -> Self {
        // This cast and all arithmetic below saturate.
        let token_interval = (1e9 / per_second).ceil().max(1.0) as u64;
        Self { token_interval, refill_time: token_interval.saturating_mul(u64::from(burst.max(1))) }
    }
}

/// The time at which the bucket will be full.
#[derive(Clone, Copy, Debug, Default)]
struct TokenBucket(u64);

impl TokenBucket {
    /// Takes a token, or returns the nanoseconds until one is available.
    fn take(&mut self, rate: &TokenBucketConfig, now: u64) -> Result<(), u64> {
        let max_full_at = now.saturating_add(rate.refill_time);
        // Clamp, so that reducing the capacity cannot leave a negative token count.
        self.0 = self.0.clamp(now, max_full_at);
        let full_at = self.0.saturating_add(rate.token_interval);
        if full_at > max_full_at {
            return Err(full_at - max_full_at);
        }
        self.0 = full_at;
        Ok(())
    }

    fn is_full(self, now: u64) -> bool {
        self.0 <= now
    }
}

/// Per-key buckets, plus a shared fallback bucket.
#[derive(Debug)]
pub(crate) struct KeyedTokenBuckets<K> {
    per_key: BTreeMap<K, TokenBucket>,
    shared: TokenBucket,
    /// The earliest time of the next sweep.
    next_sweep: u64,
}

impl<K> Default for KeyedTokenBuckets<K> {
    fn default() -> Self {
        Self { per_key: BTreeMap::new(), shared: TokenBucket::default(), next_sweep: 0 }
    }
}

impl<K: Ord> KeyedTokenBuckets<K> {
    /// Takes a token from the bucket of `key`. Falls back to the shared bucket if `key` is `None`,
    /// or is new while `MAX_BUCKETS` buckets are in use.
    ///
    /// # Errors
    ///
    /// The nanoseconds until a token is available.
    pub(crate) fn take(
        &mut self,
        key: Option<K>,
        rate: &TokenBucketConfig,
        now: u64,
    ) -> Result<(), u64> {
        let Some(key) = key else { return self.shared.take(rate, now) };
        if let Some(bucket) = self.per_key.get_mut(&key) {
            return bucket.take(rate, now);
        }
        if self.per_key.len() >= MAX_BUCKETS && now >= self.next_sweep {
            // Evicting a full bucket is harmless, because a new bucket starts full. Other buckets
            // are kept, because evicting one would give its key extra tokens.
            self.per_key.retain(|_, bucket| !bucket.is_full(now));
            self.next_sweep = now.saturating_add(SWEEP_INTERVAL);
        }
        if self.per_key.len() < MAX_BUCKETS {
            self.per_key.entry(key).or_default().take(rate, now)
        } else {
            self.shared.take(rate, now)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// A conventional token bucket. `level` is its fill level, in nanoseconds of refill time.
    struct Model {
        level: u64,
        at: u64,
    }

    impl Model {
        fn take(&mut self, rate: &TokenBucketConfig, now: u64) -> Result<(), u64> {
            self.level = (self.level + (now - self.at)).min(rate.refill_time);
            self.at = now;
            match self.level.checked_sub(rate.token_interval) {
                Some(left) => {
                    self.level = left;
                    Ok(())
                }
                None => Err(rate.token_interval - self.level),
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// The bucket matches the reference model, never exceeds the limit, and admits a caller
        /// after the returned retry delay.
        #[test]
        fn bucket_agrees_with_a_token_bucket_model_and_never_exceeds_its_rate(
            per_second in 0.5..2_000.0_f64,
            burst in 1..20_u32,
            gaps in prop::collection::vec(0..SECOND / 50, 1..200),
        ) {
            let rate = TokenBucketConfig::new(per_second, burst);
            let mut bucket = TokenBucket::default();
            let mut model = Model { level: rate.refill_time, at: 0 };
            let (mut now, mut passed) = (0, Vec::new());
            for gap in gaps {
                now += gap;
                let taken = bucket.take(&rate, now);
                prop_assert_eq!(taken, model.take(&rate, now));
                match taken {
                    Ok(()) => passed.push(now),
                    Err(wait) => {
                        let later = |wait| {
                            let mut bucket = bucket;
                            bucket.take(&rate, now + wait)
                        };
                        prop_assert_eq!(later(wait), Ok(()));
                        prop_assert_eq!(later(wait - 1), Err(1));
                    }
                }
            }
            for (from, began) in passed.iter().enumerate() {
                for (to, ended) in passed.iter().enumerate().skip(from) {
                    let most = f64::from(burst) + per_second * ((ended - began) as f64 / 1e9);
                    prop_assert!((to - from + 1) as f64 <= most + 1e-6);
                }
            }
        }

        /// A caller that retries after the returned time always gets a token.
        #[test]
        fn bucket_admits_a_caller_that_retries_after_the_returned_time(per_second in 0.001..1e6_f64, burst in 1..1_000_000_u32) {
            let rate = TokenBucketConfig::new(per_second, burst);
            let mut bucket = TokenBucket(rate.refill_time);
            let mut now = 0;
            for _ in 0..100 {
                now += bucket.take(&rate, now).unwrap_err();
                prop_assert_eq!(bucket.take(&rate, now), Ok(()));
            }
        }
    }

    #[test]
    fn keys_share_a_bucket_beyond_the_maximum() {
        let rate = TokenBucketConfig::new(1.0, 1);
        let mut buckets = KeyedTokenBuckets::default();
        for key in 0..MAX_BUCKETS {
            assert_eq!(buckets.take(Some(key), &rate, 0), Ok(()));
        }
        assert_eq!(buckets.take(Some(0), &rate, 0), Err(SECOND));
        // The next two keys use the shared bucket.
        assert_eq!(buckets.take(Some(MAX_BUCKETS), &rate, 0), Ok(()));
        assert_eq!(buckets.take(Some(MAX_BUCKETS + 1), &rate, 0), Err(SECOND));
        assert_eq!(buckets.take(None, &rate, 0), Err(SECOND));
        assert_eq!(buckets.per_key.len(), MAX_BUCKETS);
        // Slots free up once the other buckets are full.
        assert_eq!(buckets.take(Some(MAX_BUCKETS), &rate, SECOND), Ok(()));
        assert_eq!(buckets.take(Some(MAX_BUCKETS + 1), &rate, SECOND), Ok(()));
        assert_eq!(buckets.per_key.len(), 2);
    }

    #[test]
    fn bucket_is_at_most_empty_when_the_rate_changes() {
        let (slow, fast) = (TokenBucketConfig::new(0.001, 10), TokenBucketConfig::new(1000.0, 10));
        let mut bucket = TokenBucket::default();
        for _ in 0..10 {
            assert_eq!(bucket.take(&slow, 0), Ok(()));
        }
        assert_eq!(
            bucket.take(&fast, 0),
            Err(SECOND / 1000),
            "the bucket must be empty, not in debt"
        );
        assert_eq!(bucket.take(&fast, SECOND / 1000), Ok(()));
    }
}
