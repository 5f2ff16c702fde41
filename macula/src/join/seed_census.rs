//! Counts what a node knows about the addresses of its seeds.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::identity::NodeId;

/// The addresses of one seed or local node, with the node that last answered at each.
pub(crate) type KnownAddrs = BTreeMap<SocketAddr, Option<NodeId>>;

/// The live nodes among the known seeds and local nodes.
#[derive(Debug)]
pub(crate) struct KnownMembers {
    pub(crate) me: NodeId,
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) addrs: BTreeSet<SocketAddr>,
}

impl KnownMembers {
    /// Returns whether a member is at this address: its record contains the address, or it answered
    /// there. This node itself counts as a member.
    pub(crate) fn is_at(&self, addr: SocketAddr, last_responder: Option<NodeId>) -> bool {
        self.addrs.contains(&addr) || last_responder.is_some_and(|node| self.knows(&node))
    }

    pub(super) fn knows(&self, node: &NodeId) -> bool {
        *node == self.me || self.nodes.contains(node)
    }
}

/// What the record of another member says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerMark {
    pub(crate) id: NodeId,
    pub(crate) addr: SocketAddr,
    pub(crate) incarnation: u64,
    pub(crate) is_provisional: bool,
    /// It is in the state [`Searching`](super::isolation::Isolation::Searching).
    pub(crate) is_searching: bool,
}

impl PeerMark {
    fn is_at(&self, addr: SocketAddr, last_responder: Option<NodeId>) -> bool {
        self.addr == addr || Some(self.id) == last_responder
    }
}

/// The result of the latest attempt to reach one seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeedState<'a> {
    pub(crate) addrs: &'a KnownAddrs,
    /// The addresses on which nothing listens.
    pub(crate) refused: &'a BTreeSet<SocketAddr>,
    pub(crate) is_unknown_name: bool,
}

/// Each address counts once, and so does a name without addresses. Of a name with addresses in both
/// IP families, only those in this node's family count.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SeedCensus {
    /// Whether this node is at one of the addresses.
    pub(crate) is_seed: bool,
    /// All other addresses. The following fields count some of them.
    pub(crate) others: usize,
    /// A member is known there.
    pub(crate) members: usize,
    /// A member that is not provisional is known there.
    pub(crate) not_provisional: usize,
    pub(crate) refused: usize,
    /// The names that do not exist, according to the resolver.
    pub(crate) unresolved: usize,
    /// Whether a member that has stopped searching is known at any address, in either IP family.
    pub(crate) has_joined_member: bool,
    /// Whether this node has peers, and it or a member is at the lowest address of the first seed.
    pub(crate) has_tie_breaker: bool,
}

impl SeedCensus {
    /// `seeds` must have the same order on all nodes.
    pub(crate) fn new<'a>(
        seeds: impl IntoIterator<Item = SeedState<'a>>,
        own_addr: SocketAddr,
        members: &KnownMembers,
        peers: &[PeerMark],
    ) -> Self {
        let mut census = Self::default();
        let is_own_family = |addr: &SocketAddr| addr.is_ipv4() == own_addr.is_ipv4();
        let mut responders = BTreeMap::<_, Option<NodeId>>::new();
        let mut refused = BTreeSet::<&SocketAddr>::new();
        let mut tie_breaker = None;
        for (index, seed) in seeds.into_iter().enumerate() {
            census.others += usize::from(seed.addrs.is_empty());
            census.unresolved += usize::from(seed.addrs.is_empty() && seed.is_unknown_name);
            refused.extend(seed.refused);
            census.has_joined_member |= seed.addrs.iter().any(|(addr, responder)| {
                peers.iter().any(|peer| !peer.is_searching && peer.is_at(*addr, *responder))
            });
            let has_own_family = seed.addrs.keys().any(is_own_family);
            let addrs =
                seed.addrs.iter().filter(|(addr, _)| !has_own_family || is_own_family(addr));
            for (addr, node) in addrs {
                tie_breaker = tie_breaker.or((index == 0).then_some(*addr));
                let responder = responders.entry(*addr).or_default();
                *responder = responder.or(*node);
            }
        }
        for (addr, responder) in responders {
            let is_own = addr == own_addr || responder == Some(members.me);
            let is_member = !is_own && members.is_at(addr, responder);
            let is_confirmed =
                |peer: &PeerMark| !peer.is_provisional && peer.is_at(addr, responder);
            census.is_seed |= is_own;
            census.others += usize::from(!is_own);
            census.members += usize::from(is_member);
            census.not_provisional += usize::from(is_member && peers.iter().any(is_confirmed));
            census.refused += usize::from(!is_own && !is_member && refused.contains(&addr));
            census.has_tie_breaker |=
                tie_breaker == Some(addr) && (is_own || is_member) && !peers.is_empty();
        }
        census
    }

    /// Whether `found` is exactly half of the addresses, and has the tie breaker, as in Akka's
    /// keep-majority strategy.
    pub(crate) fn wins_tie(&self, found: usize) -> bool {
        2 * found == self.others + usize::from(self.is_seed) && self.has_tie_breaker
    }

    /// Whether members are known at most of the addresses, which two disjoint groups with the same
    /// seeds cannot both say. A node that is not a seed counts only members that are not
    /// provisional, because it may know just one of the group's seeds.
    pub(crate) fn knows_most(&self) -> bool {
        let found = if self.is_seed { self.members + 1 } else { self.not_provisional };
        2 * found > self.others + usize::from(self.is_seed) || self.wins_tie(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 9443))
    }

    fn peer(host: u8, incarnation: u64, is_provisional: bool) -> PeerMark {
        let (id, addr) = (NodeId::from_bytes([host; 32]), addr(host));
        PeerMark { id, addr, incarnation, is_provisional, is_searching: false }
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
        let refused = &BTreeSet::new();
        let seeds = seeds.iter().map(|addrs| SeedState { addrs, refused, is_unknown_name: true });
        SeedCensus::new(seeds, addr(1), &members, peers).knows_most()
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
    fn node_that_is_no_seed_counts_only_members_that_are_not_provisional() {
        assert!(!knows_most(&[seed(&[2])], &[peer(2, 1, true)]));
        assert!(knows_most(&[seed(&[2])], &[peer(2, 1, false)]));
        assert!(!knows_most(&[], &[peer(2, 1, false)]));
    }
}
