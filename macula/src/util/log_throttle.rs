//! Rate-limits the log lines that peers can trigger.
//!
//! Guarantee: for each kind of event, at most [`LogTopic::max_per_peer`] lines per minute are
//! logged per peer, for at most [`LogTopic::max_peers`] peers. Each line reports how many lines
//! were suppressed before it. Memory use is bounded in the same way.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use crate::identity::NodeId;

/// The period in which lines are counted.
const THROTTLE_WINDOW: Duration = Duration::from_secs(60);

/// The subject of a line.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum LogSubject {
    /// An address whose node is not authenticated.
    Address(IpAddr),
    /// A member.
    Node(NodeId),
    /// This node, for events that peers trigger.
    ThisNode,
    /// The hash of a node and of what it has attempted.
    Action(u64),
}

/// The event that a line reports.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum LogTopic {
    Refused,
    Violation,
    NotReading,
    BadRecord,
    BadDigest,
    DirectoryFull,
    Up,
    Down,
    Unresponsive,
    Recovered,
    Renewed,
    BadTable,
    ClusterFull,
    SharedKey,
    Stalled,
    NoTcpLink,
    UnreachableAddr,
    Proxy,
    Distrusted,
    BadRevocation,
    Denied,
}

impl LogTopic {
    /// Maximum number of peers per minute for which this topic is logged. Hundreds of nodes join
    /// and leave when a cluster starts; for errors, a few examples are enough.
    const fn max_peers(self) -> usize {
        match self {
            Self::Denied => 1024,
            Self::Up | Self::Down => 512,
            Self::Unresponsive | Self::Recovered => 64,
            _ => 16,
        }
    }

    /// Maximum number of lines per peer and minute for this topic. High enough for the log to show
    /// a node restart.
    const fn max_per_peer(self) -> u32 {
        match self {
            Self::Up | Self::Down | Self::Unresponsive | Self::Recovered => 8,
            _ => 1,
        }
    }
}

/// A [`LogThrottle`] for each topic and peer.
#[derive(Debug, Default)]
pub(crate) struct PeerLogThrottle(Mutex<BTreeMap<LogTopic, TopicThrottles>>);

#[derive(Debug, Default)]
struct TopicThrottles {
    peers: BTreeMap<LogSubject, LogThrottle>,
    /// The number of suppressed lines about peers that are not in `peers`.
    suppressed_untracked: u64,
}

impl PeerLogThrottle {
    /// Returns `None` if the line must be suppressed. Otherwise returns how many lines of this
    /// topic were suppressed since the last written line, counting this peer and untracked peers.
    pub(crate) fn may_log(
        &self,
        topic: LogTopic,
        subject: LogSubject,
        now: Instant,
    ) -> Option<u64> {
        let mut topics = self.0.lock();
        let TopicThrottles { peers, suppressed_untracked } = topics.entry(topic).or_default();
        if peers.len() >= topic.max_peers() && !peers.contains_key(&subject) {
            let expired = peers.extract_if(.., |_, throttle| throttle.is_expired(now));
            *suppressed_untracked +=
                expired.map(|(_, throttle)| throttle.suppressed()).sum::<u64>();
            if peers.len() >= topic.max_peers() {
                *suppressed_untracked += 1;
                return None;
            }
        }
        let throttle = peers
            .entry(subject)
            .or_insert_with(|| LogThrottle::new(topic.max_per_peer(), THROTTLE_WINDOW));
        Some(throttle.may_log(now)? + std::mem::take(suppressed_untracked))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    fn address(n: u32) -> LogSubject {
        LogSubject::Address(IpAddr::from(n.to_be_bytes()))
    }

    #[tokio::test(start_paused = true)]
    async fn log_throttle_writes_one_line_a_minute_per_peer_and_counts_omitted_ones() {
        let (throttle, start) = (PeerLogThrottle::default(), Instant::now());
        let may_log = |kind, subject, seconds| {
            throttle.may_log(kind, subject, start + Duration::from_secs(seconds))
        };
        assert_eq!(may_log(LogTopic::Refused, address(1), 0), Some(0));
        assert_eq!(may_log(LogTopic::Refused, address(2), 0), Some(0));
        assert_eq!(may_log(LogTopic::Violation, address(1), 0), Some(0));
        for second in 0..60 {
            assert_eq!(may_log(LogTopic::Refused, address(1), second), None);
        }
        assert_eq!(may_log(LogTopic::Refused, address(1), 60), Some(60));
        assert_eq!(may_log(LogTopic::Refused, address(1), 119), None);
        assert_eq!(may_log(LogTopic::Refused, address(2), 119), Some(0));
        assert_eq!(may_log(LogTopic::Refused, address(1), 500), Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn log_throttle_allows_eight_lines_a_minute_about_a_node_that_comes_up() {
        let (throttle, now) = (PeerLogThrottle::default(), Instant::now());
        let lines = (0..20).filter_map(|_| throttle.may_log(LogTopic::Up, address(1), now)).count();
        assert_eq!(lines, 8);
        assert_eq!(throttle.may_log(LogTopic::Up, address(1), now + THROTTLE_WINDOW), Some(12));
    }

    #[tokio::test(start_paused = true)]
    async fn log_throttle_limits_lines_of_one_kind_when_many_peers_cause_them() {
        let (throttle, start) = (PeerLogThrottle::default(), Instant::now());
        let (mut lines, mut suppressed) = (0, 0);
        // A hundred new peers per second for ten minutes, with one event each.
        for n in 0..60_000 {
            let now = start + Duration::from_millis(10) * n;
            if let Some(others) = throttle.may_log(LogTopic::Refused, address(n), now) {
                lines += 1;
                suppressed += others;
            }
            assert!(throttle.0.lock()[&LogTopic::Refused].peers.len() <= 16);
        }
        assert!((160..=176).contains(&lines), "{lines}");
        // All lines are accounted for, except those since the last written line.
        assert!(suppressed + lines > 60_000 - 6100, "{suppressed}");
        assert!(suppressed + lines <= 60_000, "{suppressed}");
    }
}
