//! Attributes a false failure detection to a stall of the runtime that runs the node's I/O.
//!
//! A stalled node answers no probes, so its peers declare it dead. A periodic timer measures the
//! stall by how late it fires. A handler is blamed if its longest poll in the same period accounts
//! for at least half of the stall. Polls of local calls are not timed, so their stalls have no
//! method.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use tokio::time::Instant;

/// The least timer delay that counts as a stall. Peers wait for several seconds before they declare
/// a node dead.
const MIN_STALL: Duration = Duration::from_secs(1);
/// How long after a stall a node may learn that it was declared dead: two rounds of the attempts to
/// contact down members.
const ATTRIBUTION_WINDOW: Duration = Duration::from_secs(30);

/// A period in which the node's I/O did not run.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Stall {
    pub(super) duration: Duration,
    /// The method whose handler blocked the thread, such as `Users.find`.
    pub(super) method: Option<String>,
}

/// Keeps the longest recent stall, with the time at which it was measured.
#[derive(Debug, Default)]
pub(super) struct StallTracker(Option<(Stall, Instant)>);

impl StallTracker {
    /// Records one period of the timer: its `delay`, and the longest handler poll with its method.
    pub(super) fn record(
        &mut self,
        delay: Duration,
        longest_poll: Option<(Duration, String)>,
        now: Instant,
    ) {
        self.0.take_if(|(_, at)| now.saturating_duration_since(*at) > ATTRIBUTION_WINDOW);
        if delay < MIN_STALL {
            return;
        }
        let stall = match longest_poll.filter(|(poll_time, _)| *poll_time >= delay / 2) {
            Some((poll_time, method)) => {
                Stall { duration: poll_time.max(delay), method: Some(method) }
            }
            None => Stall { duration: delay, method: None },
        };
        if self.0.as_ref().is_none_or(|(known, _)| known.duration <= stall.duration) {
            self.0 = Some((stall, now));
        }
    }

    /// Returns and forgets the stall that explains why the node has just been declared dead.
    pub(super) fn take_cause(&mut self) -> Option<Stall> {
        self.0.take().map(|(stall, _)| stall)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn handler_is_blamed_only_if_its_poll_explains_the_stall() {
        let cause = |delay, poll_time| {
            let mut stalls = StallTracker::default();
            stalls.record(delay, Some((poll_time, "Users.find".to_owned())), Instant::now());
            stalls.take_cause()
        };
        let blamed = Stall { duration: 8 * SECOND, method: Some("Users.find".to_owned()) };
        assert_eq!(cause(7 * SECOND, 8 * SECOND), Some(blamed));
        assert_eq!(cause(7 * SECOND, SECOND), Some(Stall { duration: 7 * SECOND, method: None }));
        // The I/O ran on another thread.
        assert_eq!(cause(Duration::ZERO, 8 * SECOND), None);
    }

    #[test]
    fn longest_stall_is_blamed_once_and_only_while_it_is_recent() {
        let (mut stalls, start) = (StallTracker::default(), Instant::now());
        stalls.record(7 * SECOND, None, start);
        stalls.record(2 * SECOND, None, start + 3 * SECOND);
        assert_eq!(stalls.take_cause().map(|stall| stall.duration), Some(7 * SECOND));
        assert_eq!(stalls.take_cause(), None);

        stalls.record(7 * SECOND, None, start);
        stalls.record(Duration::ZERO, None, start + ATTRIBUTION_WINDOW + SECOND);
        assert_eq!(stalls.take_cause(), None);
    }
}
