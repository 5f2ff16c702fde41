//! Detects a duplicate identity key: distinguishes another node with this node's key from an
//! earlier run of this node.
//!
//! In both cases this node receives a newer record signed with its own key. If the record is from
//! an earlier run, before the clock was set back, raising the incarnation once is enough. A running
//! duplicate responds by signing another new record.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The interval at which a node reclaims its key from a running duplicate. Without this rate limit
/// both nodes would reclaim it endlessly, sending new records to all other nodes each time.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(60);

/// The number of newer records signed with this node's key that may come from earlier runs: one for
/// each start since the clock was set back.
const MAX_EARLIER_RUNS: u32 = 3;

/// Counts newer records that are signed with this node's key.
#[derive(Debug, Default)]
pub(super) struct SharedKeyDetector {
    /// The start of the counting period. `seen` counts the records since then.
    since: Option<Instant>,
    seen: u32,
    /// The address of a suspected duplicate.
    pub(super) suspect: Option<SocketAddr>,
}

/// The verdict on a newer record signed with this node's key.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SharedKeyVerdict {
    /// The record comes from an earlier run. Continue with a higher incarnation.
    EarlierRun,
    /// Another node has the key. Reclaim it with a higher incarnation.
    Claim,
    /// Another node has the key. Do nothing for now.
    Yield,
}

impl SharedKeyDetector {
    /// Classifies a newer record signed with this node's key. `is_elsewhere` means that the record
    /// contains a different address.
    pub(super) fn judge(&mut self, is_elsewhere: bool, now: Instant) -> SharedKeyVerdict {
        let is_recent =
            self.since.is_some_and(|then| now.saturating_duration_since(then) < RECLAIM_INTERVAL);
        let is_shared = self.seen > 0 && (is_elsewhere || self.seen >= MAX_EARLIER_RUNS);
        if !is_recent {
            self.since = Some(now);
        }
        self.seen = self.seen.saturating_add(1);
        match (is_shared, is_recent) {
            (false, _) => SharedKeyVerdict::EarlierRun,
            (true, true) => SharedKeyVerdict::Yield,
            (true, false) => SharedKeyVerdict::Claim,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn repeated_newer_records_mean_that_another_node_has_the_same_key() {
        let (mut key, now) = (SharedKeyDetector::default(), Instant::now());
        let second = Duration::from_secs(1);
        assert_eq!(key.judge(true, now), SharedKeyVerdict::EarlierRun);
        assert_eq!(key.judge(false, now + second), SharedKeyVerdict::EarlierRun);
        assert_eq!(key.judge(true, now + second), SharedKeyVerdict::Yield);
        assert_eq!(key.judge(true, now + RECLAIM_INTERVAL), SharedKeyVerdict::Claim);
        assert_eq!(key.judge(true, now + RECLAIM_INTERVAL), SharedKeyVerdict::Yield);
        // Two containers may have the same address.
        let mut key = SharedKeyDetector::default();
        let verdicts = [0, 1, 2, 3].map(|n| key.judge(false, now + second * n));
        assert_eq!(verdicts[..3], [SharedKeyVerdict::EarlierRun; 3]);
        assert_eq!(verdicts[3], SharedKeyVerdict::Yield);
    }
}
