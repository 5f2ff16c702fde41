//! Tracks whether a node's cluster may be a second cluster beside the real one.
//!
//! A standalone node is ready, so an orchestrator starts further replicas, which join it. That group
//! is *provisional*: its seeds may be running behind a partition. Its nodes mark their records, and
//! a node that joins a marked member becomes provisional too.
//!
//! # Guarantee
//! A provisional node is confirmed, permanently, only when
//! - it knows members at more than half of its seed addresses, or at exactly half including the
//!   first, which two disjoint groups with the same seeds cannot both do;
//! - its cluster has had several members for [`PROVISIONAL_TIMEOUT`], so that the seeds which have
//!   not responded count as retired;
//! - it connects to a peer of a confirmed cluster; or
//! - a member that it has seen marked is confirmed.
//!
//! A node also becomes provisional if it stops waiting while it is [isolated](super::isolation).
//!
//! # Limits
//! A retired seed looks like a partitioned one, so a partition that outlasts the timeout gives two
//! confirmed clusters, unless the nodes are still isolated.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;
use std::time::Duration;

use super::seed_census::PeerMark;
use crate::identity::NodeId;

/// How long a cluster of several members stays provisional without its other seeds.
pub(crate) const PROVISIONAL_TIMEOUT: Duration = Duration::from_secs(120);

/// The members that were marked at the last update. A restarted member is unmarked without being
/// confirmed, so each entry has the incarnation.
#[derive(Debug, Default)]
pub(crate) struct MarkedPeers(BTreeSet<(NodeId, u64)>);

impl MarkedPeers {
    /// Returns whether a member has removed its mark since the last update.
    pub(crate) fn update(&mut self, peers: &[PeerMark]) -> bool {
        let key = |peer: &PeerMark| (peer.id, peer.incarnation);
        let is_confirmed =
            peers.iter().any(|peer| !peer.is_provisional && self.0.contains(&key(peer)));
        self.0 = peers.iter().filter(|peer| peer.is_provisional).map(key).collect();
        is_confirmed
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(host: u8, incarnation: u64, is_provisional: bool) -> PeerMark {
        let (id, addr) = (NodeId::from_bytes([host; 32]), ([10, 0, 0, host], 9443).into());
        PeerMark { id, addr, incarnation, is_provisional, is_searching: false }
    }

    #[test]
    fn only_a_member_that_removes_its_mark_confirms() {
        let mut marked = MarkedPeers::default();
        assert!(!marked.update(&[peer(2, 1, true), peer(3, 1, true), peer(4, 1, false)]));
        assert!(!marked.update(&[peer(2, 1, true), peer(3, 2, false)]), "3 has restarted");
        assert!(marked.update(&[peer(2, 1, false)]));
        assert!(marked.is_empty());
    }
}
