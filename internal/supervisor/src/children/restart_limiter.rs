//! Restart intensity: limits the restarts in a sliding window, with exponential backoff.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::VecDeque;
use std::time::Duration;

use nebula_util::backoff::Backoff;
use tokio::time::Instant;

/// The delay of the second restart in the window. It doubles with each further restart.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The minimum window. A zero-length window would count nothing.
const MIN_WINDOW: Duration = Duration::from_millis(1);
/// The maximum restart limit, which bounds memory use.
const MAX_RESTART_LIMIT: u32 = 1000;

/// The sliding window over the restarts of one supervisor.
#[derive(Debug)]
pub(crate) struct RestartLimiter {
    most: u32,
    within: Duration,
    restarts: VecDeque<Instant>,
}

impl RestartLimiter {
    /// Allows `most` restarts (capped at 1000) per window of length `within`.
    pub(crate) fn new(most: u32, within: Duration) -> Self {
        Self {
            most: most.min(MAX_RESTART_LIMIT),
            within: within.max(MIN_WINDOW),
            restarts: VecDeque::new(),
        }
    }

    /// Records a restart and returns its delay. Returns `None` if the limit is exceeded.
    ///
    /// The first restart in the window is immediate; the backoff then doubles from 0.1 s. The delay
    /// is capped, so that a child that always fails can exceed the limit within the window. For the
    /// same reason, the delay is rounded down to whole milliseconds, the timer's resolution.
    pub(crate) fn restart(&mut self, now: Instant) -> Option<Duration> {
        while self.restarts.front().is_some_and(|at| now.duration_since(*at) > self.within) {
            self.restarts.pop_front();
        }
        let before = u32::try_from(self.restarts.len()).unwrap_or(u32::MAX);
        if before >= self.most {
            return None;
        }
        self.restarts.push_back(now);
        let backoff = Backoff::new(INITIAL_BACKOFF, self.within / self.most.saturating_mul(2));
        let wait = before.checked_sub(1).map_or(Duration::ZERO, |retries| backoff.delay(retries));
        Some(Duration::from_millis(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Describes the limit for an error message.
    pub(crate) fn limit(&self) -> String {
        format!("more than {} restarts within {:?}", self.most, self.within)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    /// The start time is arbitrary.
    #[allow(clippy::disallowed_methods)]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn restart_over_the_limit_is_rejected_until_an_earlier_one_leaves_the_window() {
        let (mut intensity, now) = (RestartLimiter::new(3, 5 * SECOND), start());
        let at = |intensity: &mut RestartLimiter, time| intensity.restart(now + time);
        assert_eq!(at(&mut intensity, Duration::ZERO), Some(Duration::ZERO));
        assert_eq!(at(&mut intensity, SECOND), Some(100 * MS));
        assert_eq!(at(&mut intensity, 2 * SECOND), Some(200 * MS));
        assert_eq!(at(&mut intensity, 5 * SECOND), None);
        // The first restart has left the window.
        assert_eq!(at(&mut intensity, 5 * SECOND + MS), Some(200 * MS));
        assert_eq!(at(&mut intensity, 6 * SECOND), None);
        assert_eq!(at(&mut intensity, 60 * SECOND), Some(Duration::ZERO));
        assert_eq!(intensity.limit(), "more than 3 restarts within 5s");
    }

    #[test]
    fn restart_limit_of_zero_allows_no_restart() {
        assert_eq!(RestartLimiter::new(0, SECOND).restart(start()), None);
    }

    proptest! {
        #[test]
        fn child_that_always_fails_exceeds_any_restart_limit(most: u32, within in 0_u64..100_000) {
            let mut intensity = RestartLimiter::new(most, Duration::from_millis(within));
            let (mut now, mut restarts) = (start(), 0);
            while let Some(wait) = intensity.restart(now) {
                prop_assert_eq!(wait.subsec_nanos() % 1_000_000, 0);
                // Some time passes between restarts, less than the resolution of the timer.
                now += wait + Duration::from_nanos(500);
                restarts += 1;
                prop_assert!(restarts <= most.min(MAX_RESTART_LIMIT));
            }
            prop_assert_eq!(restarts, most.min(MAX_RESTART_LIMIT));
        }
    }
}
