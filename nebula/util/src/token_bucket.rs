//! A token bucket, as the generic cell rate algorithm (GCRA, ITU-T I.371). Sans-I/O.
//!
//! Tokens are measured in the time that they take to refill: at 100 per second, a token costs
//! 10 ms. A bucket is therefore one timestamp, at which it will be full again, and the time until
//! then is its *debt*. The caller keeps the rate and the capacity, and may change them.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use tokio::time::Instant;

/// A token bucket. The default is full.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenBucket {
    full_at: Option<Instant>,
}

impl TokenBucket {
    /// The time until the bucket is full.
    #[inline]
    pub fn debt(&self, now: Instant) -> Duration {
        self.full_at.map_or(Duration::ZERO, |full_at| full_at.saturating_duration_since(now))
    }

    /// Takes tokens if the bucket has all of them. In any time `t`, at most `capacity + t` is taken.
    ///
    /// # Errors
    ///
    /// Returns the time until the bucket has the tokens.
    #[inline]
    pub fn try_take(
        &mut self,
        cost: Duration,
        capacity: Duration,
        now: Instant,
    ) -> Result<(), Duration> {
        // A reduced capacity leaves the bucket empty, and not overdrawn.
        let debt = self.debt(now).min(capacity);
        self.full_at = Some(now + debt);

        let shortfall = (debt + cost).saturating_sub(capacity);
        if !shortfall.is_zero() {
            return Err(shortfall);
        }
        self.charge(cost, now);
        Ok(())
    }

    /// Takes tokens unless the bucket is already overdrawn, so `cost` may exceed `capacity`.
    ///
    /// # Errors
    ///
    /// Returns the time until the bucket is no longer overdrawn.
    #[inline]
    pub fn try_overdraw(
        &mut self,
        cost: Duration,
        capacity: Duration,
        now: Instant,
    ) -> Result<(), Duration> {
        let overdraft = self.debt(now).saturating_sub(capacity);
        if !overdraft.is_zero() {
            return Err(overdraft);
        }
        self.charge(cost, now);
        Ok(())
    }

    /// Takes tokens, whatever the debt.
    #[inline]
    pub fn charge(&mut self, cost: Duration, now: Instant) {
        self.full_at = Some(self.full_at.unwrap_or(now).max(now) + cost);
    }

    /// Raises the cost of the last charge, if there was one. The time since then has refilled it.
    pub fn add_to_last_charge(&mut self, cost: Duration) {
        self.full_at = self.full_at.map(|full_at| full_at + cost);
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const NANOSECOND: Duration = Duration::from_nanos(1);

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn bucket_agrees_with_a_model_that_counts_tokens(
            cost in 500_000..2_000_000_000_u64,
            burst in 1..20_u32,
            gaps in prop::collection::vec(0..20_000_000_u64, 1..200),
        ) {
            let cost = Duration::from_nanos(cost);
            let capacity = cost * burst;
            let mut bucket = TokenBucket::default();
            let mut level = capacity;
            let mut now = Instant::now();

            for gap in gaps.into_iter().map(Duration::from_nanos) {
                now += gap;
                level = (level + gap).min(capacity);
                let taken = bucket.try_take(cost, capacity, now);
                if let Some(left) = level.checked_sub(cost) {
                    prop_assert_eq!(taken, Ok(()));
                    level = left;
                    continue;
                }

                let wait = cost.saturating_sub(level);
                prop_assert_eq!(taken, Err(wait));
                let retry_at = |at| { bucket }.try_take(cost, capacity, at);
                prop_assert_eq!(retry_at(now + wait), Ok(()));
                prop_assert_eq!(retry_at(now + wait - NANOSECOND), Err(NANOSECOND));
            }
        }
    }

    #[test]
    fn reduced_capacity_leaves_the_bucket_empty() {
        let (mut bucket, now) = (TokenBucket::default(), Instant::now());
        bucket.charge(1000 * SECOND, now);
        assert_eq!(bucket.try_take(SECOND, 10 * SECOND, now), Err(SECOND));
        assert_eq!(bucket.try_take(SECOND, 10 * SECOND, now + SECOND), Ok(()));
    }

    #[test]
    fn overdraft_is_repaid_before_the_next_charge() {
        let (mut bucket, now) = (TokenBucket::default(), Instant::now());
        assert_eq!(bucket.try_overdraw(5 * SECOND, 2 * SECOND, now), Ok(()));
        assert_eq!(bucket.try_overdraw(SECOND, 2 * SECOND, now), Err(3 * SECOND));
        assert_eq!(bucket.try_overdraw(SECOND, 2 * SECOND, now + 3 * SECOND), Ok(()));
    }

    #[test]
    fn addition_to_the_last_charge_refills_from_the_time_of_that_charge() {
        let (mut bucket, now) = (TokenBucket::default(), Instant::now());
        bucket.charge(SECOND, now);
        bucket.add_to_last_charge(4 * SECOND);
        assert_eq!(bucket.debt(now + 3 * SECOND), 2 * SECOND);
    }
}
