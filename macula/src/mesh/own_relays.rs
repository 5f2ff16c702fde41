//! Detects whether this node is behind a NAT, and maintains its relay connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::MeshInner;
use super::connections::outcome_of;
use super::reach::{ObservedAddr, needs_relay, relays_of, source_towards};
use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::membership::MembershipInput;
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::tunnel::is_tunnel;

/// The number of relays to which a node keeps connections.
const OWN_RELAYS: usize = 2;
/// Keep-alive interval. An idle NAT mapping expires after 30 s at the earliest.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The number of address requests to a relay, and the delay between them. A response to any request
/// is accepted until the last request times out.
const ATTEMPTS: usize = 3;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(300);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum and maximum timeout for a retried address request to a seed. Within these bounds, the
/// timeout is two round trips.
const SEED_ANSWER_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(300));
/// How often a relay checks the source addresses of all nodes.
const REBINDING_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a relay checks the source address of a node that sent a frame from a new address.
const REBINDING_CHECK_DELAY: Duration = Duration::from_millis(2);

impl MeshInner {
    /// Requests this node's observed address from the peer that is being dialled, unless this node
    /// already knows that it needs relays.
    pub(super) fn request_observed_addr(
        &self,
        of: SocketAddr,
    ) -> Option<oneshot::Receiver<SocketAddr>> {
        let may_change = self.reach.may_need_relay && !needs_relay(&self.me());
        let is_far = !of.ip().to_canonical().is_loopback() && NodeIdPrefix::at(&of).is_none();
        let relays = self.endpoint.relays.as_ref().filter(|_| may_change && is_far)?;
        Some(relays.request_addr(of))
    }

    /// Runs before this node introduces itself to `asked`. A relay's response has arrived by then,
    /// because it is faster than the handshake. A seed that has not responded is asked once more,
    /// because a NAT may drop one of the first packets. Without this step, the node would first
    /// announce an unreachable address.
    pub(super) async fn settle_reach(
        &self,
        asked: SocketAddr,
        answer: Option<oneshot::Receiver<SocketAddr>>,
        (is_seed, round_trip): (bool, Duration),
    ) {
        let Some(mut answer) = answer else { return };
        let mut seen = answer.try_recv().ok();
        if let (None, true, Some(socket)) = (seen, is_seed, &self.endpoint.relays) {
            let wait = (2 * round_trip).clamp(SEED_ANSWER_TIMEOUT.0, SEED_ANSWER_TIMEOUT.1);
            seen = timeout(wait, socket.request_addr(asked)).await.ok().and_then(Result::ok);
        }
        let Some(seen) = seen else { return };
        let observed = ObservedAddr { seen, own: self.own_addr_towards(asked) };
        if observed.is_behind_nat() {
            self.advertise_reach(true, seen).await;
        }
    }

    /// Returns the local source address for packets to `other`.
    fn own_addr_towards(&self, other: SocketAddr) -> Option<SocketAddr> {
        let bound = self.endpoint.local_addr().ok()?;
        if !self.endpoint.is_udp || !bound.ip().is_unspecified() {
            return Some(bound);
        }
        Some(SocketAddr::new(source_towards(self.endpoint.origin(other))?, bound.port()))
    }

    /// Updates the advertised address if this node has started or stopped needing relays, or if the
    /// machine's address has changed. `seen` is the address observed by a relay.
    async fn advertise_reach(&self, needs_relays: bool, seen: SocketAddr) {
        let _turn = self.settling_addr.lock().await;
        let me = self.me();
        let is_lost = || {
            let is_local = UdpSocket::bind((me.addr.ip(), 0)).is_ok();
            self.endpoint.is_udp && me.addr != seen && !is_local
        };
        if needs_relay(&me) == needs_relays && (needs_relays || !is_lost()) {
            return;
        }
        if needs_relays {
            if !is_tunnel(&seen) {
                tracing::info!(
                    target: "macula::mesh::own_relays",
                    %seen,
                    "node is behind a NAT; peers connect through relays first"
                );
            }
            self.change_addr(NodeIdPrefix::new(&me.id).addr()).await;
        } else {
            tracing::info!(
                target: "macula::mesh::own_relays",
                addr = %seen,
                "node is directly reachable"
            );
            self.change_addr(seen).await;
        }
    }

    pub(super) async fn change_addr(&self, addr: SocketAddr) {
        self.membership.ask(|done| MembershipInput::ChangeAddr(addr, done)).await;
    }

    /// Periodically asks relays for this node's observed address, and keeps the connections to them
    /// alive.
    pub(super) async fn keep_relays(self: Arc<Self>) {
        let mut changed = self.changed.subscribe();
        let mut uses_tcp = self.reach.uses_tcp.subscribe();
        loop {
            changed.borrow_and_update();
            uses_tcp.borrow_and_update();
            let known = self.known_relays();
            self.update_relays(&known).await;
            let others = async {
                while changed.changed().await.is_ok() {
                    if self.known_relays() != known {
                        return;
                    }
                }
            };
            tokio::select! {
                _ = timeout(KEEP_ALIVE, others) => {}
                _ = uses_tcp.changed() => {}
            }
        }
    }

    /// The relays among the live nodes.
    pub(super) fn known_relays(&self) -> BTreeMap<NodeId, SocketAddr> {
        let (view, me) = (self.view.load(), self.me().id);
        let nodes = view.nodes().iter().filter(|node| node.id != me);
        let relays = nodes.filter(|node| node.record.as_deref().is_some_and(NodeRecord::is_relay));
        relays.map(|node| (node.id, node.addr)).collect()
    }

    /// Whether a relay is worth dialling. False for a relay without a TCP port while this node
    /// needs TCP.
    pub(super) fn may_reach_relay(&self, relay: &NodeId) -> bool {
        !self.reach.uses_tcp() || self.tcp_port(relay).is_some() || self.answers_over_udp(relay)
    }

    /// Returns a channel on which a relay forwards packets. A channel that the relay dialled
    /// through another relay does not qualify.
    pub(super) async fn channel_to_relay(
        self: &Arc<Self>,
        relay: NodeId,
        addr: SocketAddr,
    ) -> Result<Arc<Channel>, DialError> {
        let mut channel = self.channel_to(relay, addr).await?;
        if channel.link.is_relayed {
            let dial = {
                let mut pool = self.pool();
                pool.may_dial(&relay, Instant::now())
                    .then(|| self.begin_dial(&mut pool, relay, addr))
            };
            channel = outcome_of(dial.ok_or(DialError::Backoff)?).await?;
        }
        if channel.link.is_relayed { Err(DialError::NoRelay) } else { Ok(channel) }
    }

    async fn update_relays(self: &Arc<Self>, known: &BTreeMap<NodeId, SocketAddr>) {
        let (former, mut relays) = (self.reach.relays(), BTreeMap::new());
        for (relay, addr) in self.choose_relays(known) {
            let Ok(channel) = self.channel_to_relay(relay, addr).await else { continue };
            // Send a QUIC packet, so that the relay follows a NAT rebinding.
            channel.ping();
            let observed = match self.observed_by(&channel).await {
                Some(seen) => {
                    let own = self.own_addr_towards(channel.link.remote_addr());
                    Some(ObservedAddr { seen, own })
                }
                // On a lossy path, all requests may be lost.
                None => former.get(&relay).copied().filter(|_| !channel.is_silent()),
            };
            relays.extend(observed.map(|observed| (relay, observed)));
        }
        let behind_nat = relays.values().find(|addr| addr.is_behind_nat());
        if let Some(addr) = behind_nat.or(relays.values().next()) {
            self.advertise_reach(behind_nat.is_some(), addr.seen).await;
        }
        if relays.is_empty() && !former.is_empty() && needs_relay(&self.me()) {
            tracing::warn!(
                target: "macula::mesh::own_relays",
                "no relay responds; peers without an existing connection cannot reach this node"
            );
        }
        if self.reach.set_relays(relays) {
            self.update_record(|record| record.addrs = self.reach.addrs(&self.me()));
        }
    }

    /// Selects the relays to stay connected to: already connected relays first, then others in a
    /// node-specific order.
    fn choose_relays(&self, known: &BTreeMap<NodeId, SocketAddr>) -> Vec<(NodeId, SocketAddr)> {
        let me = self.me().id;
        let rank = |relay: &NodeId| {
            let channel = self.channel(relay).filter(|channel| !channel.is_silent());
            let is_relayed = channel.as_ref().is_some_and(|channel| channel.link.is_relayed);
            (is_relayed, channel.is_none(), spread(relay, NodeIdPrefix::new(&me)))
        };
        let mut relays: Vec<_> = known.iter().map(|(relay, addr)| (*relay, *addr)).collect();
        relays.retain(|(relay, _)| self.may_reach_relay(relay));
        relays.sort_by_cached_key(|(relay, _)| rank(relay));
        relays.truncate(OWN_RELAYS);
        relays
    }

    async fn observed_by(&self, relay: &Channel) -> Option<SocketAddr> {
        let socket = self.endpoint.relays.as_ref()?;
        let mut answers = FuturesUnordered::new();
        for attempt in 1..=ATTEMPTS {
            answers.push(socket.request_addr(relay.link.remote_addr()));
            let pause = if attempt == ATTEMPTS { ANSWER_TIMEOUT } else { ATTEMPT_INTERVAL };
            if let Ok(Some(Ok(addr))) = timeout(pause, answers.next()).await {
                return Some(addr);
            }
        }
        None
    }

    /// The nodes whose connections must stay open even without calls: the relays and, if this node
    /// is a relay, its clients, because a relay cannot dial them. A partial mesh has no other
    /// connections than needed ones.
    pub(super) fn needed_nodes(&self) -> BTreeSet<NodeId> {
        if self.is_partial() {
            return self.pool().channels().map(|channel| channel.link.peer.id).collect();
        }
        let Some(socket) = &self.endpoint.relays else { return BTreeSet::new() };
        let mut needed: Vec<_> = self.known_relays().into_keys().collect();
        if self.reach.is_relay {
            let me = NodeIdPrefix::new(&self.me().id);
            let users =
                socket.table.lock().users(self.limits.unused_connection_time, Instant::now());
            let view = self.view.load();
            let is_served = |record: &NodeRecord| {
                users.contains(&NodeIdPrefix::new(&record.node))
                    || relays_of(record).any(|relay| relay == me)
            };
            let served =
                view.nodes().iter().filter(|node| node.record.as_deref().is_some_and(is_served));
            needed.extend(served.map(|node| node.id));
            let tunnelled = self.channels().into_iter().filter(|it| it.link.is_tunnelled);
            needed.extend(tunnelled.map(|channel| channel.link.peer.id));
        }
        BTreeSet::from_iter(needed)
    }

    /// Tracks NAT rebinding, so that packets are forwarded to each node's current source address.
    /// Also dials unconnected members for which packets have arrived, because the sender may have
    /// no other path.
    pub(super) async fn follow_relayed_nodes(self: Arc<Self>) {
        let Some(socket) = &self.endpoint.relays else { return };
        let mut look_at_all = Instant::now() + REBINDING_CHECK_INTERVAL;
        loop {
            // Nodes that only receive packets through this relay are covered by the periodic check.
            let _ = timeout_at(look_at_all, socket.table_has_news.notified()).await;
            let is_all = Instant::now() >= look_at_all;
            if is_all {
                look_at_all = Instant::now() + REBINDING_CHECK_INTERVAL;
            }
            // QUIC learns the new address from its next packet.
            sleep(REBINDING_CHECK_DELAY).await;
            let moved = socket.table.lock().take_moved();
            let channels = if is_all || !moved.is_empty() { self.channels() } else { Vec::new() };
            for channel in channels.iter().filter(|it| is_all || moved.contains(&it.link.token)) {
                // Lock order: this locks the connection, whose packet processing locks the table.
                let addr = channel.link.peer_addr();
                socket.table.lock().set_addr(channel.link.token, addr);
            }
            let unconnected = socket.table.lock().take_unconnected();
            unconnected.into_iter().for_each(|node| self.dial_member(node));
        }
    }

    /// Dials a node in the background, if it is a member that has an address.
    fn dial_member(self: &Arc<Self>, node: NodeIdPrefix) {
        let member = self.state().alive.range(node.first_id()..).next().map(|(_, member)| *member);
        let member = member.filter(|it| NodeIdPrefix::new(&it.id) == node && !needs_relay(it));
        let mut pool = self.pool();
        if let Some(member) = member
            && pool.channel(&member.id).is_none()
            && pool.may_dial(&member.id, Instant::now())
        {
            self.begin_dial(&mut pool, member.id, member.addr);
        }
    }
}

/// Rendezvous hash of a relay and its user, which spreads load across relays.
pub(super) fn spread(relay: &NodeId, user: NodeIdPrefix) -> [u8; 32] {
    let user = user.addr().ip().to_string();
    *blake3::hash(&[relay.as_bytes().as_slice(), user.as_bytes()].concat()).as_bytes()
}
