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
    max_restarts: u32,
    window: Duration,
    restarts: VecDeque<Instant>,
}

impl RestartLimiter {
    /// Allows `max_restarts` restarts (capped at 1000) per window of length `window`.
    pub(crate) fn new(max_restarts: u32, window: Duration) -> Self {
        Self {
            max_restarts: max_restarts.min(MAX_RESTART_LIMIT),
            window: window.max(MIN_WINDOW),
            restarts: VecDeque::new(),
        }
    }

    /// Records a restart and returns its delay. Returns `None` if the limit is exceeded.
    ///
    /// The first restart in the window is immediate; the backoff then doubles from 0.1 s. The delay
    /// is capped, so that a child that always fails can exceed the limit within the window. For the
    /// same reason, the delay is rounded down to whole milliseconds, the timer's resolution.
    pub(crate) fn record_restart(&mut self, now: Instant) -> Option<Duration> {
        while self.restarts.front().is_some_and(|at| now.duration_since(*at) > self.window) {
            self.restarts.pop_front();
        }
        let recent_restarts = u32::try_from(self.restarts.len()).unwrap_or(u32::MAX);
        if recent_restarts >= self.max_restarts {
            return None;
        }
        self.restarts.push_back(now);
        let backoff =
            Backoff::new(INITIAL_BACKOFF, self.window / self.max_restarts.saturating_mul(2));
        let delay =
            recent_restarts.checked_sub(1).map_or(Duration::ZERO, |retries| backoff.delay(retries));
        Some(Duration::from_millis(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Describes the limit for an error message.
    pub(crate) fn describe_limit(&self) -> String {
        format!("more than {} restarts within {:?}", self.max_restarts, self.window)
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
        let at = |intensity: &mut RestartLimiter, time| intensity.record_restart(now + time);
        assert_eq!(at(&mut intensity, Duration::ZERO), Some(Duration::ZERO));
        assert_eq!(at(&mut intensity, SECOND), Some(100 * MS));
        assert_eq!(at(&mut intensity, 2 * SECOND), Some(200 * MS));
        assert_eq!(at(&mut intensity, 5 * SECOND), None);
        // The first restart has left the window.
        assert_eq!(at(&mut intensity, 5 * SECOND + MS), Some(200 * MS));
        assert_eq!(at(&mut intensity, 6 * SECOND), None);
        assert_eq!(at(&mut intensity, 60 * SECOND), Some(Duration::ZERO));
        assert_eq!(intensity.describe_limit(), "more than 3 restarts within 5s");
    }

    #[test]
    fn restart_limit_of_zero_allows_no_restart() {
        assert_eq!(RestartLimiter::new(0, SECOND).record_restart(start()), None);
    }

    proptest! {
        #[test]
        fn child_that_always_fails_exceeds_any_restart_limit(max_restarts: u32, window in 0_u64..100_000) {
            let mut intensity = RestartLimiter::new(max_restarts, Duration::from_millis(window));
            let (mut now, mut restarts) = (start(), 0);
            while let Some(delay) = intensity.record_restart(now) {
                prop_assert_eq!(delay.subsec_nanos() % 1_000_000, 0);
                // Some time passes between restarts, less than the resolution of the timer.
                now += delay + Duration::from_nanos(500);
                restarts += 1;
                prop_assert!(restarts <= max_restarts.min(MAX_RESTART_LIMIT));
            }
            prop_assert_eq!(restarts, max_restarts.min(MAX_RESTART_LIMIT));
        }
    }
}
