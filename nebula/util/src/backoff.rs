//! Capped exponential backoff, and jitter. It has no clock and no random source, so sans-I/O logic
//! can use it too.

use std::time::Duration;

/// A delay that doubles with each retry, up to a maximum.
///
/// ```
/// # use std::time::Duration;
/// # use nebula_util::backoff::Backoff;
/// let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(3));
/// assert_eq!([(); 3].map(|()| backoff.next_delay().as_secs()), [1, 2, 3]);
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    retries: u32,
}

impl Backoff {
    /// Starts at `initial`. No delay exceeds `max`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, retries: 0 }
    }

    /// The delay after `retries` earlier retries, for a caller that counts them itself.
    pub fn delay(&self, retries: u32) -> Duration {
        self.initial.saturating_mul(2_u32.saturating_pow(retries)).min(self.max)
    }

    /// Counts a retry, and returns the delay before it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Returns to the initial delay.
    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

/// Shortens `delay` by up to `fraction` of it, so that nodes do not retry in lockstep. A fraction
/// of 1 is "full jitter", and 0.5 is "equal jitter".
///
/// `random` is uniform from 0, which gives the shortest delay, to 1, which gives `delay`.
pub fn jitter(delay: Duration, fraction: f64, random: f64) -> Duration {
    let factor = (1.0 - fraction * (1.0 - random)).clamp(0.0, 1.0);
    Duration::try_from_secs_f64(delay.as_secs_f64() * factor).unwrap_or(delay).min(delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delay_stays_at_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(SECOND, 60 * SECOND);
        assert_eq!((0..100).map(|_| backoff.next_delay()).last(), Some(60 * SECOND));
        backoff.reset();
        assert_eq!(backoff.next_delay(), SECOND);
        assert_eq!(Backoff::new(Duration::MAX, Duration::MAX).delay(u32::MAX), Duration::MAX);
    }

    #[test]
    fn jitter_only_shortens_the_delay() {
        let delays = [0.0, 0.5, 1.0, f64::NAN].map(|random| jitter(8 * SECOND, 0.5, random));
        assert_eq!(delays, [4, 6, 8, 8].map(Duration::from_secs));
        assert_eq!(jitter(Duration::MAX, 1.0, 1.0), Duration::MAX);
    }
}
