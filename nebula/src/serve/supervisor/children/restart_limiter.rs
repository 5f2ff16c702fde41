//! Restart intensity: limits the restarts in a sliding window, with exponential backoff.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The delay of the second restart in the window. It doubles with each further restart.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The restart intensity, as in OTP.
const MAX_RESTARTS: u32 = 3;
const WINDOW: Duration = Duration::from_secs(5);

/// The sliding window over the restarts of one supervisor.
#[derive(Debug, Default)]
pub(crate) struct RestartLimiter {
    restarts: VecDeque<Instant>,
}

impl RestartLimiter {
    /// Records a restart and returns its delay. Returns `None` if the limit is exceeded.
    ///
    /// The first restart in the window is immediate; the backoff then doubles from 0.1 s.
    pub(crate) fn record_restart(&mut self, now: Instant) -> Option<Duration> {
        while self.restarts.front().is_some_and(|at| now.duration_since(*at) > WINDOW) {
            self.restarts.pop_front();
        }
        let recent_restarts = u32::try_from(self.restarts.len()).unwrap_or(u32::MAX);
        if recent_restarts >= MAX_RESTARTS {
            return None;
        }
        self.restarts.push_back(now);
        let backoff = |retries| INITIAL_BACKOFF * 2_u32.pow(retries);
        Some(recent_restarts.checked_sub(1).map_or(Duration::ZERO, backoff))
    }

    /// Describes the limit for an error message.
    pub(crate) fn describe_limit() -> String {
        format!("more than {MAX_RESTARTS} restarts within {WINDOW:?}")
    }
}

#[cfg(test)]
mod tests {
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
        let (mut intensity, now) = (RestartLimiter::default(), start());
        let at = |intensity: &mut RestartLimiter, time| intensity.record_restart(now + time);
        assert_eq!(at(&mut intensity, Duration::ZERO), Some(Duration::ZERO));
        assert_eq!(at(&mut intensity, SECOND), Some(100 * MS));
        assert_eq!(at(&mut intensity, 2 * SECOND), Some(200 * MS));
        assert_eq!(at(&mut intensity, 5 * SECOND), None);
        // The first restart has left the window.
        assert_eq!(at(&mut intensity, 5 * SECOND + MS), Some(200 * MS));
        assert_eq!(at(&mut intensity, 6 * SECOND), None);
        assert_eq!(at(&mut intensity, 60 * SECOND), Some(Duration::ZERO));
        assert_eq!(RestartLimiter::describe_limit(), "more than 3 restarts within 5s");
    }
}
