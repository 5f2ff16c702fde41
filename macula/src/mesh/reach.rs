//! The reachability of a node: its settings, and the relays and addresses that it has found.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::membership::Member;
use crate::sorted::{SortedMap, SortedSet};
use crate::sync::Mutex;
use crate::transport::relay::node_addr::NodeIdPrefix;

/// Whether a node uses relays to reach others and to be reached.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Reach {
    /// The node finds out whether it is behind a NAT. If so, others reach it through [relays](RelayLimits) at first, and
    /// directly as soon as both have found a way. As long as the cluster has no relay, it is like
    /// [`Direct`](Self::Direct).
    Auto,
    /// All nodes reach it at the address that it advertises. It does not use relays, so it cannot call nodes that need
    /// them.
    Direct,
}

/// The limits of a relay.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RelayLimits {
    /// The bytes per second that it passes on for one node: 10 MiB. A node that sends more gets the losses of a slow
    /// network.
    pub bytes_per_second: u64,
}

impl Default for RelayLimits {
    fn default() -> Self {
        Self { bytes_per_second: 10 << 20 }
    }
}

/// The way by which a node reaches a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum PeerPath {
    /// Packets go to this address.
    Direct(SocketAddr),
    /// Packets go through this relay, which cannot read them. `None` if it has just gone.
    Relayed(Option<NodeId>),
}

/// The relays of a node, and its addresses as far as it knows them.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    pub(super) may_need_relay: bool,
    pub(super) is_relay: bool,
    /// Some nodes have relays. Read for each call.
    has_relayed_nodes: AtomicBool,
    /// The relays that this node is connected to, and its address as each of them sees it.
    relays: Mutex<SortedMap<NodeId, ObservedAddr>>,
    /// The last known addresses in its own network.
    own: Mutex<SortedSet<SocketAddr>>,
}

/// The address of a node as a relay sees it, and as the node has it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct ObservedAddr {
    pub(super) seen: SocketAddr,
    pub(super) own: Option<SocketAddr>,
}

impl ObservedAddr {
    /// Whether a NAT has changed it.
    pub(super) fn is_behind_nat(self) -> bool {
        self.own != Some(self.seen)
    }
}

impl Reachability {
    /// A node may need relays unless its address was configured, or it uses none.
    pub(super) fn new(may_need_relay: bool, is_relay: bool) -> Self {
        Self { may_need_relay: may_need_relay && !is_relay, is_relay, ..Self::default() }
    }

    /// A record has arrived.
    pub(super) fn note_record(&self, record: &NodeRecord) {
        if relays_of(record).next().is_some() {
            self.has_relayed_nodes.store(true, Ordering::Relaxed);
        }
    }

    /// Whether some nodes may have relays.
    pub(super) fn has_relayed_nodes(&self) -> bool {
        self.has_relayed_nodes.load(Ordering::Relaxed)
    }

    pub(super) fn relays(&self) -> SortedMap<NodeId, ObservedAddr> {
        self.relays.lock().clone()
    }

    /// Returns whether other relays are connected than before.
    pub(super) fn set_relays(&self, new: SortedMap<NodeId, ObservedAddr>) -> bool {
        let own: SortedSet<_> = new.values().filter_map(|addr| addr.own).collect();
        if !own.is_empty() {
            *self.own.lock() = own;
        }
        let old = std::mem::replace(&mut *self.relays.lock(), new.clone());
        !old.keys().eq(new.keys())
    }

    /// The addresses in the record of this node: the one at which it is dialled, those in its own network if that is
    /// another one, and those that name its relays.
    pub(crate) fn addrs(&self, me: &Member) -> Vec<SocketAddr> {
        let relays = self.relays();
        let own = self.own.lock().clone().into_iter().filter(|_| needs_relay(me));
        let itself = self.is_relay.then_some(&me.id);
        let named = relays.keys().chain(itself).map(|relay| NodeIdPrefix::new(relay).relay_addr());
        [me.addr].into_iter().chain(own).chain(named).collect()
    }

    /// Where another node may reach this one directly.
    pub(super) fn candidates(&self, me: &Member) -> SortedSet<SocketAddr> {
        let relays = self.relays();
        let observed = relays.values().flat_map(|addr| [Some(addr.seen), addr.own]).flatten();
        observed.chain((!needs_relay(me)).then_some(me.addr)).collect()
    }
}

/// Whether a node can only be dialled through relays.
pub(super) fn needs_relay(node: &Member) -> bool {
    NodeIdPrefix::at(&node.addr).is_some()
}

/// The relays that a record names.
pub(super) fn relays_of(record: &NodeRecord) -> impl Iterator<Item = NodeIdPrefix> {
    let itself = NodeIdPrefix::new(&record.node);
    record.addrs.iter().filter_map(NodeIdPrefix::relay_at).filter(move |relay| *relay != itself)
}

impl NodeRecord {
    /// The address that people know the node by. That of a node behind a NAT is the one in its own network, and `None`
    /// until a relay has answered.
    pub fn addr(&self) -> Option<SocketAddr> {
        let is_real = |addr: &SocketAddr| {
            NodeIdPrefix::at(addr).is_none() && NodeIdPrefix::relay_at(addr).is_none()
        };
        self.addrs.iter().copied().find(is_real)
    }

    /// Whether the node is behind a NAT, so that others reach it through a relay at first.
    pub fn needs_relay(&self) -> bool {
        self.addrs.first().is_some_and(|addr| NodeIdPrefix::at(addr).is_some())
    }

    /// Whether the node is a relay.
    pub fn is_relay(&self) -> bool {
        self.addrs.contains(&NodeIdPrefix::new(&self.node).relay_addr())
    }
}
