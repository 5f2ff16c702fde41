//! [`RelayTable`], the routing table of a node's direct connections and relayed routes.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nebula_util::discard::Discard as _;
use nebula_util::token_bucket::TokenBucket;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::frame::LinkToken;
use super::node_addr::NodeIdPrefix;

/// Maximum number of relayed routes. Above this limit, the least recently used half is evicted.
const MAX_ROUTES: usize = 8192;
/// Maximum number of unconnected destinations that a relay queues for dialling.
const MAX_UNCONNECTED: usize = 64;

/// A node's direct connections, and its routes through relays.
#[derive(Debug, Default)]
pub(crate) struct RelayTable {
    links: BTreeMap<LinkToken, DirectLink>,
    nodes: BTreeMap<NodeIdPrefix, DirectPeer>,
    rebound_links: BTreeSet<LinkToken>,
    /// Nodes that this relay has received packets for, but is not connected to.
    unconnected: BTreeSet<NodeIdPrefix>,
    routes: BTreeMap<NodeIdPrefix, RelayRoute>,
    /// Logical clock for LRU eviction, incremented on each use of a route.
    lru_clock: u64,
}

/// A peer's address, and which of this node's addresses the peer uses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PeerAddr {
    pub(crate) remote: SocketAddr,
    /// `None` if the OS chooses the local address.
    pub(crate) local: Option<IpAddr>,
}

impl From<SocketAddr> for PeerAddr {
    fn from(remote: SocketAddr) -> Self {
        Self { remote, local: None }
    }
}

/// A connection that is not relayed.
#[derive(Debug)]
struct DirectLink {
    node: NodeIdPrefix,
    addr: PeerAddr,
}

/// A peer with direct connections.
#[derive(Debug, Default)]
struct DirectPeer {
    /// Ordered from oldest to newest. Usually there is only one.
    links: Vec<LinkToken>,
    /// The peer's remaining forwarding quota.
    quota: TokenBucket,
    /// When this node last forwarded a packet from or to the peer.
    last_forwarded_at: Option<Instant>,
}

/// The route to a node through a relay.
#[derive(Debug)]
struct RelayRoute {
    relay: NodeIdPrefix,
    last_use: u64,
    /// Notified if the relay has no connection to the node. Closed when the dial that chose the
    /// relay has finished.
    no_route: Option<oneshot::Sender<()>>,
}

/// A relay's forwarding decision.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Forwarding {
    /// Forward the packets of the node `from` to `addr`, on the connection `link`.
    To { addr: PeerAddr, link: LinkToken, from: NodeIdPrefix },
    /// This node has no connection to the destination.
    NoRoute,
    /// The sender is unknown, or has used up its quota.
    Drop,
}

impl RelayTable {
    /// Registers a new connection.
    pub(crate) fn add_link(&mut self, link: LinkToken, node: NodeIdPrefix, addr: PeerAddr) {
        self.links.insert(link, DirectLink { node, addr });
        self.nodes.entry(node).or_default().links.push(link);
    }

    /// Updates a connection's address.
    pub(crate) fn set_addr(&mut self, link: LinkToken, addr: PeerAddr) {
        if let Some(link) = self.links.get_mut(&link) {
            link.addr = addr;
        }
    }

    /// Flags a connection whose frame came from a new address, and returns whether it was newly
    /// flagged. Only QUIC can confirm that the peer has migrated.
    pub(super) fn flag_if_rebound(&mut self, link: LinkToken, addr: SocketAddr) -> bool {
        let has_rebound = self.links.get(&link).is_some_and(|link| link.addr.remote != addr);
        has_rebound && self.rebound_links.insert(link)
    }

    /// Takes the connections flagged since the last call.
    pub(crate) fn take_rebound_links(&mut self) -> BTreeSet<LinkToken> {
        std::mem::take(&mut self.rebound_links)
    }

    /// The nodes to which there was [no route](Forwarding::NoRoute) since the last call.
    pub(crate) fn take_unconnected(&mut self) -> BTreeSet<NodeIdPrefix> {
        std::mem::take(&mut self.unconnected)
    }

    /// Unregisters a closed connection.
    pub(crate) fn remove_link(&mut self, link: LinkToken) {
        let Some(DirectLink { node, .. }) = self.links.remove(&link) else { return };
        if let Some(peer) = self.nodes.get_mut(&node) {
            peer.links.retain(|other| *other != link);
            if peer.links.is_empty() {
                self.nodes.remove(&node);
            }
        }
    }

    /// The latest connection to a node.
    fn link_to(&self, node: &NodeIdPrefix) -> Option<(LinkToken, PeerAddr)> {
        let link = *self.nodes.get(node)?.links.last()?;
        Some((link, self.links.get(&link)?.addr))
    }

    /// The relay through which packets for a node go.
    pub(crate) fn relay_of(&self, node: &NodeIdPrefix) -> Option<NodeIdPrefix> {
        self.routes.get(node).map(|route| route.relay)
    }

    /// Where to send packets for a node behind a relay, and the connection to that relay.
    pub(super) fn next_hop(&mut self, node: NodeIdPrefix) -> Option<(PeerAddr, LinkToken)> {
        let route = self.routes.get_mut(&node)?;
        self.lru_clock += 1;
        route.last_use = self.lru_clock;
        let relay = route.relay;
        self.link_to(&relay).map(|(link, addr)| (addr, link))
    }

    /// Routes a node's packets through `relay`. The returned receiver is notified if the relay has
    /// no connection to the node.
    pub(crate) fn set_route(
        &mut self,
        node: NodeIdPrefix,
        relay: NodeIdPrefix,
    ) -> oneshot::Receiver<()> {
        let (no_route, receiver) = oneshot::channel();
        self.insert_route(node, RelayRoute { relay, last_use: 0, no_route: Some(no_route) });
        receiver
    }

    /// Learns the return route from a relayed packet, unless this node is dialling the sender
    /// through another relay. Returns `false` if there is no connection `link` at `addr`.
    pub(super) fn learn_return_route(
        &mut self,
        link: LinkToken,
        addr: SocketAddr,
        node: NodeIdPrefix,
    ) -> bool {
        let relay = self.links.get(&link).filter(|link| link.addr.remote == addr);
        let Some(relay) = relay.map(|relay| relay.node) else { return false };
        match self.routes.get_mut(&node) {
            Some(route) => {
                let is_dialling = route.no_route.as_ref().is_some_and(|dial| !dial.is_closed());
                if !is_dialling {
                    route.relay = relay;
                }
            }
            None => self.insert_route(node, RelayRoute { relay, last_use: 0, no_route: None }),
        }
        true
    }

    /// Records that the relay at the other end of `link` has no connection to `node`.
    pub(super) fn on_no_route(&mut self, link: LinkToken, node: NodeIdPrefix) {
        let relay = self.links.get(&link).map(|link| link.node);
        if let Some(route) = self.routes.get_mut(&node).filter(|route| Some(route.relay) == relay)
            && let Some(no_route) = route.no_route.take()
        {
            no_route.send(()).discard("the receiver may be gone");
        }
    }

    /// Decides how to handle packets that arrived on `link` for another node. Each sender is
    /// rate-limited in bytes per second.
    pub(super) fn forward(
        &mut self,
        link: LinkToken,
        to: NodeIdPrefix,
        bytes: usize,
        bytes_per_second: u64,
        now: Instant,
    ) -> Forwarding {
        let Some(from) = self.links.get(&link).map(|link| link.node) else {
            return Forwarding::Drop;
        };
        let target = self.link_to(&to);
        let Some(sender) = self.nodes.get_mut(&from) else { return Forwarding::Drop };
        if !try_charge(&mut sender.quota, bytes, bytes_per_second, now) {
            return Forwarding::Drop;
        }
        let Some((link, addr)) = target else {
            if self.unconnected.len() < MAX_UNCONNECTED {
                self.unconnected.insert(to);
            }
            return Forwarding::NoRoute;
        };
        for node in [&from, &to] {
            if let Some(node) = self.nodes.get_mut(node) {
                node.last_forwarded_at = Some(now);
            }
        }
        Forwarding::To { addr, link, from }
    }

    /// The nodes for which this node has forwarded packets within the last `time`.
    pub(crate) fn recently_relayed_nodes(
        &self,
        time: Duration,
        now: Instant,
    ) -> BTreeSet<NodeIdPrefix> {
        let is_recently_relayed = |node: &DirectPeer| {
            node.last_forwarded_at.is_some_and(|at| now.saturating_duration_since(at) < time)
        };
        self.nodes
            .iter()
            .filter(|(_, node)| is_recently_relayed(node))
            .map(|(node, _)| *node)
            .collect()
    }

    fn insert_route(&mut self, node: NodeIdPrefix, route: RelayRoute) {
        if self.routes.len() >= MAX_ROUTES {
            let mut uses: Vec<_> = self.routes.values().map(|route| route.last_use).collect();
            let (_, median, _) = uses.select_nth_unstable(MAX_ROUTES / 2);
            let median = *median;
            self.routes.retain(|_, route| route.last_use > median);
        }
        self.lru_clock += 1;
        self.routes.insert(node, RelayRoute { last_use: self.lru_clock, ..route });
    }
}

/// The burst size of a quota, as the time for which unused bandwidth accumulates.
const BURST: Duration = Duration::from_millis(100);
/// The lower bound of the burst size, which is one large batch of packets.
const MIN_BURST_BYTES: usize = 1 << 16;

/// Charges forwarded bytes to a node's quota, or returns `false` if they exceed it. QUIC sees the
/// drop as packet loss and slows down.
fn try_charge(quota: &mut TokenBucket, bytes: usize, bytes_per_second: u64, now: Instant) -> bool {
    let cost = |bytes| Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
    quota.try_take(cost(bytes), cost(MIN_BURST_BYTES).max(BURST), now).is_ok()
}

/// Active hole-punching searches and outstanding address requests.
#[derive(Debug, Default)]
pub(crate) struct PendingProbes {
    /// Searches for a direct path, by connection.
    searches: BTreeMap<LinkToken, HolePunch>,
    addr_requests: BTreeMap<[u8; 8], oneshot::Sender<SocketAddr>>,
}

/// Maximum number of probes per search. A limit is needed because the peer supplies the addresses.
const MAX_PROBES: u32 = 400;

#[derive(Debug)]
struct HolePunch {
    node: NodeIdPrefix,
    probes_left: u32,
    found: watch::Sender<Option<SocketAddr>>,
}

impl PendingProbes {
    /// Registers an outstanding address request, keyed by `token`.
    pub(super) fn request_addr(&mut self, token: [u8; 8]) -> oneshot::Receiver<SocketAddr> {
        self.addr_requests.retain(|_, request| !request.is_closed());
        let (sender, receiver) = oneshot::channel();
        self.addr_requests.insert(token, sender);
        receiver
    }

    /// Completes an address request with the relay's reply.
    pub(super) fn on_addr_reply(&mut self, token: [u8; 8], addr: SocketAddr) {
        if let Some(request) = self.addr_requests.remove(&token) {
            request.send(addr).discard("the receiver may be gone");
        }
    }

    /// Starts searching for a direct path to the peer of a relayed connection. The returned
    /// receiver gets the address at which the peer answers.
    pub(crate) fn begin(
        &mut self,
        link: LinkToken,
        node: NodeIdPrefix,
    ) -> watch::Receiver<Option<SocketAddr>> {
        let found = watch::Sender::new(None);
        let receiver = found.subscribe();
        self.searches.insert(link, HolePunch { node, probes_left: MAX_PROBES, found });
        receiver
    }

    /// Consumes one probe from the search's budget, and returns whether the probe may be sent.
    pub(super) fn try_consume_probe(&mut self, link: LinkToken) -> bool {
        let Some(search) = self.searches.get_mut(&link) else { return false };
        let remaining = search.probes_left.checked_sub(1);
        search.probes_left = remaining.unwrap_or_default();
        remaining.is_some()
    }

    pub(crate) fn end(&mut self, link: LinkToken) {
        self.searches.remove(&link);
    }

    /// Whether a path to the node was already found, or `None` if this node is not searching for
    /// it. Ignores this node's own probes, which loop back if both nodes have the same address in
    /// their private networks.
    pub(super) fn is_found(&self, link: LinkToken, from: NodeIdPrefix) -> Option<bool> {
        let search = self.searches.get(&link).filter(|search| search.node == from)?;
        Some(search.found.borrow().is_some())
    }

    /// Records that the node answered at this address. The first answer is kept, because it came
    /// over the fastest path.
    pub(super) fn record_path(&mut self, link: LinkToken, from: NodeIdPrefix, addr: SocketAddr) {
        if self.is_found(link, from) == Some(false)
            && let Some(search) = self.searches.get(&link)
        {
            search.found.send_replace(Some(addr));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 1 << 20;

    fn node(number: u16) -> NodeIdPrefix {
        let mut prefix = [0; NodeIdPrefix::BYTES];
        prefix[..2].copy_from_slice(&number.to_le_bytes());
        NodeIdPrefix(prefix)
    }

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn forward(table: &mut RelayTable, link: u8, to: u16) -> Forwarding {
        table.forward([link; 8], node(to), 1200, RATE, Instant::now())
    }

    #[test]
    fn relay_forwards_only_between_its_own_connections() {
        let mut table = RelayTable::default();
        table.add_link([1; 8], node(1), addr(1).into());
        assert_eq!(forward(&mut table, 1, 2), Forwarding::NoRoute);
        table.add_link([2; 8], node(2), addr(2).into());
        let to_second = Forwarding::To { addr: addr(2).into(), link: [2; 8], from: node(1) };
        assert_eq!(forward(&mut table, 1, 2), to_second);
        assert_eq!(forward(&mut table, 9, 2), Forwarding::Drop);
        // The node briefly has two connections, and either may close first.
        table.add_link([3; 8], node(2), addr(3).into());
        table.set_addr([3; 8], addr(4).into());
        let to_new = Forwarding::To { addr: addr(4).into(), link: [3; 8], from: node(1) };
        assert_eq!(forward(&mut table, 1, 2), to_new);
        table.remove_link([3; 8]);
        assert_eq!(forward(&mut table, 1, 2), to_second);
        table.remove_link([2; 8]);
        assert_eq!(forward(&mut table, 1, 2), Forwarding::NoRoute);
    }

    #[test]
    fn replies_use_the_relay_that_delivered_the_packet() {
        let mut table = RelayTable::default();
        assert!(!table.learn_return_route([1; 8], addr(1), node(7)), "from an unknown relay");
        assert_eq!(table.next_hop(node(7)), None);
        table.add_link([1; 8], node(1), addr(1).into());
        table.add_link([2; 8], node(2), addr(2).into());
        assert!(table.learn_return_route([1; 8], addr(1), node(7)));
        assert!(!table.learn_return_route([2; 8], addr(3), node(7)), "from another address");
        assert_eq!(table.next_hop(node(7)), Some((addr(1).into(), [1; 8])));
        assert!(table.learn_return_route([2; 8], addr(2), node(7)));
        assert_eq!(table.next_hop(node(7)), Some((addr(2).into(), [2; 8])));
        // The relay has reconnected.
        table.add_link([3; 8], node(2), addr(3).into());
        table.remove_link([2; 8]);
        assert_eq!(table.next_hop(node(7)), Some((addr(3).into(), [3; 8])));
    }

    #[test]
    fn dial_keeps_its_relay_until_the_relay_reports_no_route() {
        let mut table = RelayTable::default();
        table.add_link([1; 8], node(1), addr(1).into());
        table.add_link([2; 8], node(2), addr(2).into());
        let mut no_route = table.set_route(node(7), node(1));
        assert!(table.learn_return_route([2; 8], addr(2), node(7)), "a late packet");
        assert_eq!(table.next_hop(node(7)), Some((addr(1).into(), [1; 8])));
        table.on_no_route([2; 8], node(7));
        assert!(no_route.try_recv().is_err(), "another relay has no route");
        table.on_no_route([1; 8], node(7));
        assert!(no_route.try_recv().is_ok());
    }

    #[test]
    fn routes_in_use_stay_when_a_relay_names_very_many_nodes() {
        let mut table = RelayTable::default();
        table.add_link([1; 8], node(1), addr(1).into());
        assert!(table.learn_return_route([1; 8], addr(1), node(7)));
        for number in 100..60_000 {
            assert!(table.learn_return_route([1; 8], addr(1), node(number)));
            assert!(table.next_hop(node(7)).is_some());
        }
        assert!(table.routes.len() <= MAX_ROUTES);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn quota_passes_what_is_allowed_per_second_however_much_is_sent() {
        const RATE: u64 = 10 << 20;
        let (start, mut passed) = (Instant::now(), 0);
        let mut quota = TokenBucket::default();
        for millis in 0..10_000 {
            let now = start + Duration::from_millis(millis);
            // Send at twice the rate limit.
            for _ in 0..20 {
                passed += if try_charge(&mut quota, 1100, RATE, now) { 1100 } else { 0 };
            }
        }
        let share = f64::from(passed) / (10 * RATE) as f64;
        assert!((0.99..1.02).contains(&share), "{share}");
    }

    #[test]
    fn direct_path_is_found_only_when_the_other_node_responds() {
        let (link, me, other) = ([1; 8], NodeIdPrefix([1; 14]), NodeIdPrefix([2; 14]));
        let addr: SocketAddr = "192.168.1.2:7".parse().unwrap();
        let mut probes = PendingProbes::default();
        probes.record_path(link, other, addr);
        assert_eq!(probes.is_found(link, other), None, "no search is active");
        let found = probes.begin(link, other);
        probes.record_path(link, me, addr);
        assert_eq!(probes.is_found(link, other), Some(false), "this node has the same address");
        probes.record_path(link, other, addr);
        probes.record_path(link, other, "10.0.0.1:7".parse().unwrap());
        assert_eq!(*found.borrow(), Some(addr));
    }
}
