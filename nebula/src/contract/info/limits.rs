//! Limits on the timeout of a call and on deadline extensions.

use std::time::Duration;

use macula::rpc::{DeadlineBudget, MAX_EXTENSIONS};
use tokio::time::Instant;

/// The maximum timeout of a call; longer timeouts are capped at it.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The default timeout of a call.
pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The same for a call to an actor, whose key has no host for about 10 s after a crash.
pub(crate) const KEYED_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);

/// The default number of times that a call may be extended.
pub(crate) const EXTENSIONS_DEFAULT: u32 = 10;

/// The default timeout and extension limits, for calls that override neither.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTimeLimits {
    timeout: Duration,
    extensions: u32,
    /// The total time that all extensions together may add.
    max_extension_time: Duration,
}

impl CallTimeLimits {
    /// The defaults.
    pub(crate) const DEFAULT: Self = Self {
        timeout: TIMEOUT_DEFAULT,
        extensions: EXTENSIONS_DEFAULT,
        max_extension_time: TIMEOUT_DEFAULT.saturating_mul(EXTENSIONS_DEFAULT),
    };

    pub(crate) fn new(timeout: Duration, extensions: u32) -> Self {
        let timeout = timeout.min(TIMEOUT_MAX);
        let extensions = extensions.min(MAX_EXTENSIONS);
        let max_extension_time = timeout.saturating_mul(extensions).min(TIMEOUT_MAX - timeout);
        Self { timeout, extensions, max_extension_time }
    }

    /// The limits of a call that overrides the timeout or the extensions; `None` if it overrides
    /// neither.
    #[inline]
    pub(crate) fn with(&self, timeout: Option<Duration>, extensions: Option<u32>) -> Option<Self> {
        match (timeout, extensions) {
            (None, None) => None,
            (timeout, extensions) => Some(Self::new(
                timeout.unwrap_or(self.timeout),
                extensions.unwrap_or(self.extensions),
            )),
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn extensions(&self) -> u32 {
        self.extensions
    }

    /// The deadline budget of a call that starts at `started`, nested in a call with the deadline
    /// `inherited_deadline`.
    #[inline]
    pub(crate) fn budget(
        &self,
        started: Instant,
        inherited_deadline: Option<Instant>,
    ) -> DeadlineBudget {
        let Self { timeout, extensions, max_extension_time } = *self;
        let deadline = started + timeout;
        match inherited_deadline {
            None => DeadlineBudget::new(deadline, max_extension_time, extensions),
            Some(inherited_deadline) => {
                let latest = inherited_deadline.min(deadline + max_extension_time);
                let deadline = inherited_deadline.min(deadline);
                DeadlineBudget::new(
                    deadline,
                    latest.saturating_duration_since(deadline),
                    extensions,
                )
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the tests work at any start time")]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn extensions_add_one_timeout_each_up_to_the_outer_deadline_and_24_hours() {
        let now = Instant::now();
        let budget = |now, timeout, extensions, inherited_deadline| {
            CallTimeLimits::new(timeout, extensions).budget(now, inherited_deadline)
        };
        let latest = |timeout, extensions, inherited_deadline| {
            let budget = budget(now, timeout, extensions, inherited_deadline);
            (budget.deadline() - now, budget.deadline() + budget.room() - now)
        };
        assert_eq!(latest(SECOND, 10, None), (SECOND, 11 * SECOND));
        assert_eq!(latest(SECOND, 0, None), (SECOND, SECOND));
        // The limits are the deadline of the outer call and 24 hours.
        assert_eq!(latest(SECOND, 10, Some(now + 3 * SECOND)), (SECOND, 3 * SECOND));
        assert_eq!(latest(4 * SECOND, 10, Some(now + 3 * SECOND)), (3 * SECOND, 3 * SECOND));
        let hours = |hours: u32| hours * 3600 * SECOND;
        assert_eq!(latest(hours(10), u32::MAX, None), (hours(10), hours(24)));
        assert_eq!(latest(Duration::MAX, 1, None), (hours(24), hours(24)));
        assert_eq!(budget(now, SECOND, u32::MAX, None).extensions(), MAX_EXTENSIONS);
    }

    proptest! {
        #[test]
        fn deadline_and_its_latest_extension_equal_the_lowest_limit(
            timeout in 0..200_000_000_000_u64,
            extensions in 0..1100_u32,
            inherited_deadline in prop::option::of(0..200_000_000_000_u64),
        ) {
            let (now, timeout) = (Instant::now(), Duration::from_micros(timeout));
            let inherited_deadline = inherited_deadline.map(|inherited_deadline| now + Duration::from_micros(inherited_deadline));
            let budget = CallTimeLimits::new(timeout, extensions).budget(now, inherited_deadline);
            let cut = timeout.min(TIMEOUT_MAX);
            let bound = |time: Duration| {
                let end = now + time.min(TIMEOUT_MAX);
                inherited_deadline.map_or(end, |inherited_deadline| inherited_deadline.min(end))
            };
            let steps = extensions.min(MAX_EXTENSIONS) + 1;
            prop_assert_eq!(budget.deadline(), bound(cut));
            prop_assert_eq!(budget.deadline() + budget.room(), bound(cut * steps));
        }
    }
}
