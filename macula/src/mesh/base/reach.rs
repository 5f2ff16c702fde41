//! Reachability of a node: its listen and advertised addresses, and its relays.
//!
//! A *relay* is a member that forwards packets to nodes behind a NAT. A *tunnel* is a TCP
//! connection that carries those packets where UDP is blocked. This file has the state that a
//! running node keeps about both, and the functions that choose its default addresses at startup.
//!
//! The addresses of a [`NodeRecord`] include *virtual addresses*, to which packets are sent through
//! a relay. [`Reachability::addrs`] writes the entries in this order:
//!
//! | entry | form | read by |
//! |---|---|---|
//! | where to dial the node | a real address, or [`NodeIdPrefix::addr`] behind a NAT | [`NodeRecord::needs_relay`] |
//! | behind a NAT, its local-network addresses | real addresses | [`NodeRecord::addr`] |
//! | the relays that it is connected to | [`NodeIdPrefix::relay_addr`] of each | [`relays_of`] |
//! | that it is a relay itself | its own [`NodeIdPrefix::relay_addr`] | [`NodeRecord::is_relay`] |

mod advertise;
pub(crate) mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nebula_util::sync::Mutex;
use tokio::sync::watch;

use self::routes::RouteTargets;
use super::local::LocalNode;
use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::join::Seed;
use crate::join::seeds::list::SeedLists;
use crate::membership::Member;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::tunnel::is_tunnel;

/// Destinations for looking up the default routes: TEST-NET-1 of RFC 5737, and the corresponding
/// address of RFC 3849. They are routed like any other address, and belong to no host.
const DEFAULT_ROUTE_TARGETS: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
];

/// Whether a node uses relays to reach others and to be reached.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Reach {
    /// The node detects whether it is behind a NAT. If so, peers first reach it through
    /// [relays](RelayLimits), and directly once both sides have found a path. While the cluster has
    /// no relay, this behaves like [`Direct`](Self::Direct).
    Auto,
    /// All nodes reach the node at its advertised address. It does not use relays, so it cannot
    /// call nodes that need them.
    Direct,
}

/// The limits of a relay.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RelayLimits {
    /// Per-node forwarding rate limit, in bytes per second: 10 MiB. A node that sends more sees
    /// packet loss, as on a slow network.
    pub bytes_per_second: u64,
}

impl Default for RelayLimits {
    fn default() -> Self {
        Self { bytes_per_second: 10 << 20 }
    }
}

/// A node's relays, and its own addresses as far as it knows them.
pub(crate) struct Reachability {
    local: Arc<LocalNode>,
    /// The node listens on the wildcard address, and did not know at startup which of its addresses
    /// peers can reach.
    is_addr_guess: AtomicBool,
    /// Locked while the advertised address is being determined. `None` if it is configured.
    route_targets: tokio::sync::Mutex<Option<RouteTargets>>,
    /// The node connects to relays in case it is behind a NAT.
    may_need_relay: bool,
    is_relay: bool,
    /// The port at which this node accepts tunnels.
    has_tcp_port: bool,
    /// This node has dialled a peer through a tunnel.
    uses_tcp: watch::Sender<bool>,
    /// Whether any node has ever advertised a TCP port.
    has_tcp_ports: AtomicBool,
    /// Whether any node is a relay or advertises one. Read on every call.
    has_relayed_nodes: AtomicBool,
    /// The connected relays, and this node's address as each observes it.
    relays: Mutex<BTreeMap<NodeId, ObservedAddr>>,
    /// This node's last known local-network addresses.
    lan_addrs: Mutex<BTreeSet<SocketAddr>>,
}

/// A node's address as a relay observes it, and its local address.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ObservedAddr {
    pub(crate) public_addr: SocketAddr,
    pub(crate) local_addr: Option<SocketAddr>,
}

impl ObservedAddr {
    /// Whether a NAT has translated the address.
    pub(crate) fn is_behind_nat(self) -> bool {
        self.local_addr != Some(self.public_addr)
    }
}

/// The initial values of the fields of [`Reachability`] that have the same names.
pub(crate) struct ReachConfig {
    pub(crate) route_targets: Option<RouteTargets>,
    pub(crate) is_addr_guess: bool,
    pub(crate) may_need_relay: bool,
    pub(crate) is_relay: bool,
    pub(crate) has_tcp_port: bool,
}

impl Reachability {
    /// `may_need_relay` is false if the node's address was configured, or if it does not use
    /// relays.
    pub(crate) fn new(local: &Arc<LocalNode>, config: ReachConfig) -> Arc<Self> {
        let ReachConfig { route_targets, is_addr_guess, may_need_relay, is_relay, has_tcp_port } =
            config;
        Arc::new(Self {
            local: local.clone(),
            is_addr_guess: is_addr_guess.into(),
            route_targets: route_targets.into(),
            may_need_relay,
            is_relay,
            has_tcp_port,
            uses_tcp: Default::default(),
            has_tcp_ports: has_tcp_port.into(),
            has_relayed_nodes: false.into(),
            relays: Mutex::default(),
            lan_addrs: Mutex::default(),
        })
    }

    pub(crate) fn may_need_relay(&self) -> bool {
        self.may_need_relay
    }

    pub(crate) fn is_relay(&self) -> bool {
        self.is_relay
    }

    pub(crate) fn accepts_tunnels(&self) -> bool {
        self.has_tcp_port
    }

    /// Whether this node accepts tunnels at its own port number, and expects that of its peers.
    pub(crate) fn has_tcp_fallback(&self) -> bool {
        self.accepts_tunnels() && !self.is_relay
    }

    pub(crate) fn has_tcp_ports(&self) -> bool {
        self.has_tcp_ports.load(Ordering::Relaxed)
    }

    pub(crate) fn watch_uses_tcp(&self) -> watch::Receiver<bool> {
        self.uses_tcp.subscribe()
    }

    pub(crate) fn uses_tcp(&self) -> bool {
        *self.uses_tcp.borrow()
    }

    /// Returns whether the value changed.
    pub(crate) fn set_uses_tcp(&self, uses_tcp: bool) -> bool {
        self.uses_tcp.send_if_modified(|before| std::mem::replace(before, uses_tcp) != uses_tcp)
    }

    /// Notes whether a received record has relays or a TCP port. The flags are never cleared.
    pub(crate) fn update_relay_flags(&self, record: &NodeRecord) {
        if record.is_relay() || relays_of(record).next().is_some() {
            self.has_relayed_nodes.store(true, Ordering::Relaxed);
        }
        self.has_tcp_ports.fetch_or(record.tcp_port().is_some(), Ordering::Relaxed);
    }

    /// Whether some nodes may have relays.
    pub(crate) fn has_relayed_nodes(&self) -> bool {
        self.has_relayed_nodes.load(Ordering::Relaxed)
    }

    pub(crate) fn relays(&self) -> BTreeMap<NodeId, ObservedAddr> {
        self.relays.lock().clone()
    }

    /// Replaces the connected relays, and takes this node's local-network addresses from them.
    /// Returns whether the set of relays has changed.
    pub(crate) fn set_relays(&self, new: BTreeMap<NodeId, ObservedAddr>) -> bool {
        let lan_addrs: BTreeSet<_> = new.values().filter_map(|addr| addr.local_addr).collect();
        // Without a relay, the last known addresses stay in the record.
        if !lan_addrs.is_empty() {
            *self.lan_addrs.lock() = lan_addrs;
        }
        let old = std::mem::replace(&mut *self.relays.lock(), new.clone());
        !old.keys().eq(new.keys())
    }

    /// Returns the addresses for this node's record: its dial address, its local-network addresses
    /// if they differ, and the virtual addresses of its relays and its TCP port.
    pub(crate) fn addrs(&self, me: &Member) -> Vec<SocketAddr> {
        let relays = self.relays();
        let lan_addrs = self.lan_addrs.lock().clone().into_iter().filter(|_| needs_relay(me));

        let this_node = self.is_relay.then_some(&me.id);
        let relay_addrs =
            relays.keys().chain(this_node).map(|relay| NodeIdPrefix::new(relay).relay_addr());

        [me.addr].into_iter().chain(lan_addrs).chain(relay_addrs).collect()
    }

    /// Returns the candidate addresses at which a peer may reach this node directly.
    pub(crate) fn candidates(&self, me: &Member) -> BTreeSet<SocketAddr> {
        let relays = self.relays();
        let observed =
            relays.values().flat_map(|addr| [Some(addr.public_addr), addr.local_addr]).flatten();
        // A tunnel's virtual address is meaningful only to its two ends.
        let observed = observed.filter(|addr| !is_tunnel(addr));
        observed.chain((!needs_relay(me)).then_some(me.addr)).collect()
    }
}

/// Whether a node can only be dialled through relays.
pub(crate) fn needs_relay(node: &Member) -> bool {
    NodeIdPrefix::from_addr(&node.addr).is_some()
}

/// Returns the relays that a record lists.
pub(crate) fn relays_of(record: &NodeRecord) -> impl Iterator<Item = NodeIdPrefix> {
    let this_node = NodeIdPrefix::new(&record.node);
    record
        .addrs
        .iter()
        .filter_map(NodeIdPrefix::from_relay_addr)
        .filter(move |relay| *relay != this_node)
}

impl NodeRecord {
    /// Returns the node's address for display. For a node behind a NAT, this is its local-network
    /// address, or `None` until a relay has responded.
    pub fn addr(&self) -> Option<SocketAddr> {
        let is_real = |addr: &SocketAddr| {
            NodeIdPrefix::from_addr(addr).is_none() && NodeIdPrefix::from_relay_addr(addr).is_none()
        };
        self.addrs.iter().copied().find(is_real)
    }

    /// Whether the node is behind a NAT, so that others reach it through a relay at first.
    pub fn needs_relay(&self) -> bool {
        self.addrs.first().is_some_and(|addr| NodeIdPrefix::from_addr(addr).is_some())
    }

    /// Whether the node is a relay.
    pub fn is_relay(&self) -> bool {
        self.addrs.contains(&NodeIdPrefix::new(&self.node).relay_addr())
    }

    /// The node's TCP port, if it is a [relay over TCP](crate::Settings::relay_tcp) or has the
    /// [TCP fallback](crate::Settings::tcp_fallback).
    pub fn tcp_port(&self) -> Option<u16> {
        self.optional.tcp_port
    }
}

/// Returns the default listen address. This is loopback unless a seed is remote, a remote seed may
/// be added later (as with a seed file), or `has_remote_peers` says that the node has remote peers
/// other than its seeds.
pub(crate) fn default_listen(lists: &SeedLists, has_remote_peers: bool) -> SocketAddr {
    let with_any_port = |ip: IpAddr| SocketAddr::new(ip, 0);
    let seeds = lists.seeds();
    let may_change = lists.has_files() || has_remote_peers;
    // False without seeds, and if a seed is a host name.
    let are_all_seeds = |is_of_family: fn(&SocketAddr) -> bool| {
        !seeds.is_empty()
            && seeds.iter().all(|seed| seed.literal().as_ref().is_some_and(is_of_family))
    };

    if !may_change && seeds.iter().all(Seed::is_local) {
        let local = if are_all_seeds(SocketAddr::is_ipv6) {
            Ipv6Addr::LOCALHOST.into()
        } else {
            Ipv4Addr::LOCALHOST.into()
        };
        return with_any_port(local);
    }

    // The IPv6 wildcard is dual-stack, which a host name needs: it may resolve to either family.
    if !may_change && are_all_seeds(SocketAddr::is_ipv4) {
        with_any_port(Ipv4Addr::UNSPECIFIED.into())
    } else {
        with_any_port(Ipv6Addr::UNSPECIFIED.into())
    }
}

/// Returns the IPv4 wildcard address in place of the dual-stack one, if this system has no IPv6.
pub(crate) fn without_ipv6(listen: SocketAddr) -> Option<SocketAddr> {
    let lacks_ipv6 = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err();
    (listen.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6())
        .then(|| (Ipv4Addr::UNSPECIFIED, listen.port()).into())
}

/// Returns the address to advertise. A node that listens on all addresses advertises the source
/// address of the route to its seeds, or else to the internet. This lookup sends no packets. Unless
/// the listen address is configured, the node has or may later get a remote seed, so a loopback
/// address is only a last resort.
pub(crate) fn default_advertise(
    bound: SocketAddr,
    seeds: &[Seed],
    is_listen_configured: bool,
) -> SocketAddr {
    if !bound.ip().is_unspecified() {
        return bound;
    }
    // The fallback is IPv4 even for a dual-stack socket, because local nodes listen on IPv4 by
    // default.
    let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);

    let targets = seeds.iter().filter_map(Seed::literal).chain(DEFAULT_ROUTE_TARGETS);
    // A socket that listens on all IPv6 addresses also receives IPv4 packets.
    let source = targets
        .filter(|target| bound.is_ipv6() || target.is_ipv4())
        .filter_map(source_ip_for)
        .find(|ip| is_usable_remotely(*ip) || (is_listen_configured && ip.is_loopback()));
    SocketAddr::new(source.unwrap_or(loopback), bound.port())
}

/// Whether the [`default_advertise`] address is only a guess: the node listens on all addresses,
/// and no remote seed is an IP literal with a route.
pub(crate) fn is_default_advertise_a_guess(bound: SocketAddr, seeds: &[Seed]) -> bool {
    let is_remote = |addr| source_ip_for(addr).is_some_and(is_usable_remotely);
    bound.ip().is_unspecified() && !seeds.iter().filter_map(Seed::literal).any(is_remote)
}

/// Returns whether an address is usable from other hosts.
fn is_usable_remotely(ip: IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !ip.is_loopback() && !ip.is_unspecified() && !is_link_local
}

/// The local address from which the system would send to `target`. Connecting a UDP socket only
/// looks up the route.
pub(crate) fn source_ip_for(target: SocketAddr) -> Option<IpAddr> {
    // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
    let target = match target.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::from((ip, target.port())),
        IpAddr::V6(_) => target,
    };
    let any: SocketAddr = match target {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };

    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn default_listen_address_is_loopback_unless_a_seed_may_be_on_another_machine() {
        let listens_with = |seeds: &[&str], files: &[&Path]| {
            let seeds: Vec<_> = seeds.iter().map(|seed| (*seed).to_owned()).collect();
            let files = files.iter().map(|file| file.to_path_buf()).collect();
            let lists = SeedLists::read(&seeds, None, files).unwrap();
            default_listen(&lists, false).to_string()
        };
        let listens = |seeds: &[&str]| listens_with(seeds, &[]);
        assert_eq!(listens(&[]), "127.0.0.1:0");
        assert_eq!(listens(&["127.0.0.1:1", "localhost:1"]), "127.0.0.1:0");
        assert_eq!(listens(&["[::1]:1"]), "[::1]:0");
        assert_eq!(listens(&["[::1]:1", "127.0.0.1:1"]), "127.0.0.1:0");
        assert_eq!(listens(&["10.0.0.1:1", "127.0.0.1:1"]), "0.0.0.0:0");
        for seed in ["[2001:db8::1]:1", "site:1", "site", "users@site"] {
            assert_eq!(listens(&["10.0.0.1:1", seed]), "[::]:0", "{seed}");
        }
        // A remote seed may be added to the seed file later.
        let file = tempfile::NamedTempFile::new().unwrap();
        for seeds in [&[][..], &["127.0.0.1:1"], &["10.0.0.1:1"]] {
            assert_eq!(listens_with(seeds, &[file.path()]), "[::]:0", "{seeds:?}");
        }
    }

    #[test]
    fn source_address_is_of_ipv4_when_the_peer_has_a_mapped_one() {
        let mapped = "[::ffff:127.0.0.1]:9".parse().unwrap();
        assert_eq!(source_ip_for(mapped), Some(Ipv4Addr::LOCALHOST.into()));
    }

    #[test]
    fn advertised_address_has_an_ip_family_that_the_socket_supports() {
        let bound: SocketAddr = "127.0.0.1:7".parse().unwrap();
        assert_eq!(default_advertise(bound, &[], true), bound);
        let seed = |text: &str| Seed::parse(text, "").unwrap();
        let ipv4 = default_advertise(
            "0.0.0.0:7".parse().unwrap(),
            &[seed("[::1]:9"), seed("127.0.0.1:9")],
            true,
        );
        assert_eq!(ipv4, bound);
        let ipv6 = default_advertise("[::]:7".parse().unwrap(), &[seed("127.0.0.1:9")], true);
        assert_eq!(ipv6, bound);
        // Local seeds are ignored if there is a remote seed.
        let all = "0.0.0.0:7".parse().unwrap();
        assert_eq!(
            default_advertise(all, &[seed("127.0.0.1:9")], false),
            default_advertise(all, &[], false)
        );
        assert!(!is_usable_remotely("fe80::1".parse().unwrap()));
        assert!(is_usable_remotely("fd00::1".parse().unwrap()));
    }
}
