//! Detects a duplicate identity key: distinguishes another node with this node's key from an
//! earlier run of this node.
//!
//! In both cases this node receives a newer record signed with its own key. If the record is from
//! an earlier run, before the clock was set back, raising the incarnation once is enough. A running
//! duplicate responds by signing another new record. The node that detects it first reclaims the key
//! once more, so that the other node detects the conflict too, even if neither can dial the other.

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
pub(crate) struct DuplicateKeyDetector {
    /// The start of the counting period. `newer_records` counts the records since then.
    since: Option<Instant>,
    newer_records: u32,
    /// Whether a duplicate has been detected before.
    has_detected: bool,
    /// The address of a suspected duplicate.
    pub(crate) suspect: Option<SocketAddr>,
    /// The dial address and the name in the last newer record. A handshake reveals no name.
    pub(crate) last_record: Option<(SocketAddr, String)>,
}

/// The verdict on a newer record signed with this node's key.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum DuplicateKeyVerdict {
    /// The record comes from an earlier run. Continue with a higher incarnation.
    EarlierRun,
    /// Another node has the key. Reclaim it with a higher incarnation.
    Reclaim,
    /// Another node has the key. Do nothing for now.
    Yield,
}

impl DuplicateKeyDetector {
    /// Classifies a newer record signed with this node's key. `has_other_addr` means that the record
    /// contains a different address.
    pub(crate) fn classify(&mut self, has_other_addr: bool, now: Instant) -> DuplicateKeyVerdict {
        let is_recent =
            self.since.is_some_and(|since| now.saturating_duration_since(since) < RECLAIM_INTERVAL);
        let is_duplicate =
            self.newer_records > 0 && (has_other_addr || self.newer_records >= MAX_EARLIER_RUNS);
        if !is_recent {
            self.since = Some(now);
        }
        self.newer_records = self.newer_records.saturating_add(1);
        let must_wait = is_recent && self.has_detected;
        self.has_detected |= is_duplicate;
        match (is_duplicate, must_wait) {
            (false, _) => DuplicateKeyVerdict::EarlierRun,
            (true, true) => DuplicateKeyVerdict::Yield,
            (true, false) => DuplicateKeyVerdict::Reclaim,
        }
    }

    /// Returns the name of the duplicate at this dial address, if its record has arrived.
    pub(crate) fn name_at(&self, addr: SocketAddr) -> Option<String> {
        self.last_record.as_ref().filter(|(at, _)| *at == addr).map(|(_, name)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn repeated_newer_records_mean_that_another_node_has_the_same_key() {
        let (mut key, now) = (DuplicateKeyDetector::default(), Instant::now());
        let second = Duration::from_secs(1);
        assert_eq!(key.classify(true, now), DuplicateKeyVerdict::EarlierRun);
        assert_eq!(key.classify(false, now + second), DuplicateKeyVerdict::EarlierRun);
        assert_eq!(key.classify(true, now + second), DuplicateKeyVerdict::Reclaim);
        assert_eq!(key.classify(true, now + second), DuplicateKeyVerdict::Yield);
        assert_eq!(key.classify(true, now + RECLAIM_INTERVAL), DuplicateKeyVerdict::Reclaim);
        assert_eq!(key.classify(true, now + RECLAIM_INTERVAL), DuplicateKeyVerdict::Yield);
        // Two containers may have the same address.
        let mut key = DuplicateKeyDetector::default();
        let verdicts = [0, 1, 2, 3, 4].map(|n| key.classify(false, now + second * n));
        assert_eq!(verdicts[..3], [DuplicateKeyVerdict::EarlierRun; 3]);
        assert_eq!(verdicts[3..], [DuplicateKeyVerdict::Reclaim, DuplicateKeyVerdict::Yield]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn both_nodes_detect_the_shared_key_before_one_yields() {
        let now = Instant::now();
        for has_other_addr in [true, false] {
            let mut nodes = [DuplicateKeyDetector::default(), DuplicateKeyDetector::default()];
            // Each verdict except `Yield` sends a newer record to the other node.
            let yields = (0..20).any(|turn| {
                nodes[turn % 2].classify(has_other_addr, now) == DuplicateKeyVerdict::Yield
            });
            assert!(yields && nodes.iter().all(|node| node.has_detected), "{nodes:?}");
        }
    }
}
