//! Logs which of the voters' limits was reached, because their reply and
//! [`LockError::Full`](crate::locks::LockError::Full) do not distinguish them.

use std::fmt;
use std::time::Duration;

use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::time::{Instant, timeout};

use super::voters::VoterClient;
use crate::locks::contract::{HeldLockInfo, MAX_COUNT, MAX_WAITING};

/// A node logs at most one rejection per interval.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of the call that lists the held locks after a rejection.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// A limit of the voters.
#[derive(Debug, Eq, PartialEq)]
pub(in crate::locks) enum LockLimit<'n> {
    Nodes,
    Locks,
    /// The length of the named lock's wait queue.
    Queue(&'n str),
    AllQueues,
}

impl<'n> LockLimit<'n> {
    /// The limit that rejected a request for this lock. `held` is fetched after the rejection, so
    /// this guesses the limit that is closest to being reached.
    fn guess_from_held(name: &'n str, held: &[HeldLockInfo]) -> Self {
        let Some(lock) = held.iter().find(|lock| lock.name == name) else { return Self::Locks };
        let total_waiting =
            held.iter().fold(0, |total_waiting, lock| lock.waiting.saturating_add(total_waiting));
        if lock.waiting.saturating_mul((MAX_WAITING / MAX_COUNT) as u64) >= total_waiting {
            Self::Queue(name)
        } else {
            Self::AllQueues
        }
    }

    pub(in crate::locks) fn log(&self) {
        tracing::warn!(target: "nebula::lock::limits", "lock request rejected at the limit of {self}");
    }
}

impl fmt::Display for LockLimit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes => write!(f, "{MAX_COUNT} nodes that use locks"),
            Self::Locks => {
                write!(f, "{MAX_COUNT} held locks, including periodic jobs and singletons")
            }
            Self::Queue(name) => write!(f, "{MAX_COUNT} requests waiting for `{}`", Safe(name)),
            Self::AllQueues => write!(f, "{MAX_WAITING} waiting requests across all locks"),
        }
    }
}

/// Logs rejections, with a rate limit.
pub(in crate::locks) struct RejectionLog(Mutex<LogThrottle>);

impl RejectionLog {
    pub(in crate::locks) fn new() -> Self {
        Self(Mutex::new(LogThrottle::new(1, LOG_INTERVAL)))
    }

    /// Whether the rate limit allows logging a rejection now.
    pub(in crate::locks) fn may_log(&self) -> bool {
        self.0.lock().may_log(Instant::now()).is_some()
    }

    /// Logs which limit rejected a request, subject to the rate limit.
    pub(in crate::locks) async fn log_reached_limit(&self, voters: &VoterClient, name: &str) {
        if self.may_log() {
            let held = voters
                .call_leader(LOOKUP_TIMEOUT, |voters, target| voters.held().to(target).no_wait());
            if let Ok(Ok(held)) = timeout(LOOKUP_TIMEOUT, held).await {
                LockLimit::guess_from_held(name, &held).log();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locks::contract::LockHolder;

    #[test]
    fn rejection_is_explained_by_the_closest_limit() {
        let held = |queues: &[u64]| -> Vec<_> {
            let lock = |(number, waiting): (usize, &u64)| HeldLockInfo {
                name: number.to_string(),
                holder: LockHolder { node: "a".into(), token: 1 },
                waiting: *waiting,
                waiting_nodes: Vec::new(),
            };
            queues.iter().enumerate().map(lock).collect()
        };
        assert_eq!(LockLimit::guess_from_held("new", &held(&[0; 1000])), LockLimit::Locks);
        assert_eq!(LockLimit::guess_from_held("0", &held(&[998, 1000, 7])), LockLimit::Queue("0"));
        assert_eq!(LockLimit::guess_from_held("0", &held(&[500; 20])), LockLimit::AllQueues);
    }
}
