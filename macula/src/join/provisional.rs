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
//! A cluster in which no node has run standalone is never provisional.
//!
//! # Limits
//! A retired seed looks like a partitioned one, so a partition that outlasts the timeout gives two
//! confirmed clusters. So do nodes that meet before any of them runs standalone. Nodes up to 0.1.1
//! neither set nor read the mark, and a node behind a NAT does not set it.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::attempt::{KnownAddrs, KnownMembers};
use crate::identity::NodeId;

/// The pseudo-address that marks the record of a provisional node.
pub(crate) const PROVISIONAL_MARK: SocketAddr =
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0xfd6f, 0, 0, 0, 0, 0, 0, 1)), 1);

/// How long a cluster of several members stays provisional without its other seeds.
pub(crate) const PROVISIONAL_TIMEOUT: Duration = Duration::from_secs(120);

/// What the record of another member says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerMark {
    pub(crate) id: NodeId,
    pub(crate) addr: SocketAddr,
    pub(crate) incarnation: u64,
    pub(crate) is_marked: bool,
}

/// The members that were marked at the last update. A restarted member is unmarked without being
/// confirmed, so each entry has the incarnation.
#[derive(Debug, Default)]
pub(crate) struct MarkedPeers(BTreeSet<(NodeId, u64)>);

impl MarkedPeers {
    /// Returns whether a member has removed its mark since the last update.
    pub(crate) fn update(&mut self, peers: &[PeerMark]) -> bool {
        let key = |peer: &PeerMark| (peer.id, peer.incarnation);
        let is_confirmed = peers.iter().any(|peer| !peer.is_marked && self.0.contains(&key(peer)));
        self.0 = peers.iter().filter(|peer| peer.is_marked).map(key).collect();
        is_confirmed
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Whether members are known at more than half of the seed addresses. As in Akka's keep-majority
/// strategy, the lowest address of the first seed breaks a tie, but not for a node that is alone.
/// `seeds` must have the same order on all nodes.
///
/// A name without addresses counts as one unknown seed. Of a name with addresses in both IP
/// families, only those in the family of `own_addr` count. A node that is not a seed counts only
/// unmarked members, because it may know just one of the group's seeds.
pub(crate) fn knows_most_seeds<'a>(
    seeds: impl IntoIterator<Item = &'a KnownAddrs>,
    own_addr: SocketAddr,
    members: &KnownMembers,
    peers: &[PeerMark],
) -> bool {
    let is_own_family = |addr: &SocketAddr| addr.is_ipv4() == own_addr.is_ipv4();
    let mut addrs = BTreeMap::new();
    let mut unresolved = 0;
    let mut tie_breaker = None;
    for (index, seed) in seeds.into_iter().enumerate() {
        unresolved += usize::from(seed.is_empty());
        let has_own_family = seed.keys().any(is_own_family);
        for (addr, node) in seed.iter().filter(|(addr, _)| !has_own_family || is_own_family(addr)) {
            tie_breaker = tie_breaker.or((index == 0).then_some(*addr));
            let answered: &mut Option<NodeId> = addrs.entry(*addr).or_default();
            *answered = answered.or(*node);
        }
    }
    let count = addrs.len();
    addrs.retain(|addr, node| *addr != own_addr && *node != Some(members.me));
    let is_seed = addrs.len() < count;
    let is_known = |(addr, node): &(&SocketAddr, &Option<NodeId>)| {
        let is_there = |peer: &PeerMark| peer.addr == **addr || Some(peer.id) == **node;
        members.is_at(**addr, **node)
            && (is_seed || peers.iter().any(|peer| is_there(peer) && !peer.is_marked))
    };
    let known = addrs.iter().filter(is_known).count();
    let (found, absent) = (known + usize::from(is_seed), addrs.len() - known + unresolved);
    // An address that is no longer in the map is this node's own.
    let has_address = |addr| addrs.get_key_value(&addr).is_none_or(|seed| is_known(&seed));
    found > absent || (found == absent && !peers.is_empty() && tie_breaker.is_some_and(has_address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 9443))
    }

    fn peer(host: u8, incarnation: u64, is_marked: bool) -> PeerMark {
        PeerMark { id: NodeId::from_bytes([host; 32]), addr: addr(host), incarnation, is_marked }
    }

    fn seed(hosts: &[u8]) -> KnownAddrs {
        hosts.iter().map(|host| (addr(*host), None)).collect()
    }

    /// This node is host 1.
    fn knows_most(seeds: &[KnownAddrs], peers: &[PeerMark]) -> bool {
        let members = KnownMembers {
            me: NodeId::from_bytes([1; 32]),
            nodes: peers.iter().map(|peer| peer.id).collect(),
            addrs: peers.iter().map(|peer| peer.addr).collect(),
        };
        knows_most_seeds(seeds, addr(1), &members, peers)
    }

    #[test]
    fn seed_needs_members_at_more_than_half_of_the_addresses() {
        let second = [peer(2, 1, true)];
        assert!(knows_most(&[seed(&[1])], &[]));
        assert!(!knows_most(&[seed(&[1, 2])], &[]));
        assert!(knows_most(&[seed(&[1, 2, 3])], &second));
        assert!(!knows_most(&[seed(&[1, 2, 3, 4, 5])], &second));
        assert!(!knows_most(&[seed(&[1, 3, 4])], &second), "the member is not a seed");
        assert!(!knows_most(&[seed(&[]), seed(&[1, 2, 3])], &second), "a name is unresolved");
        assert!(!knows_most(&[seed(&[1, 2, 3, 4, 5]), seed(&[2])], &second), "2 counts once");
    }

    #[test]
    fn only_the_half_with_the_first_address_wins_a_tie() {
        let second = [peer(2, 1, true)];
        assert!(knows_most(&[seed(&[1, 2, 3, 4])], &second));
        assert!(knows_most(&[seed(&[2, 3]), seed(&[0, 1])], &second));
        assert!(knows_most(&[seed(&[1]), seed(&[])], &second));
        assert!(!knows_most(&[seed(&[0, 1, 2, 3])], &second));
        assert!(!knows_most(&[seed(&[3, 4]), seed(&[1, 2])], &second));
        assert!(!knows_most(&[seed(&[]), seed(&[1])], &second));
    }

    #[test]
    fn name_with_both_ip_families_counts_each_host_once() {
        let mut both = seed(&[1, 2, 3]);
        both.extend((1..=3).map(|host| (([0x2001, 0xdb8, 0, 0, 0, 0, 0, host], 1).into(), None)));
        assert!(knows_most(&[both], &[peer(2, 1, true)]));
    }

    #[test]
    fn node_that_is_no_seed_counts_only_unmarked_members() {
        assert!(!knows_most(&[seed(&[2])], &[peer(2, 1, true)]));
        assert!(knows_most(&[seed(&[2])], &[peer(2, 1, false)]));
        assert!(!knows_most(&[], &[peer(2, 1, false)]));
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
