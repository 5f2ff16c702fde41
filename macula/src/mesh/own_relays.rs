//! Detects whether this node is behind a NAT, and maintains its relay connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::base::Core;
use super::base::cluster::Cluster;
use super::base::connections::Connections;
use super::base::local::LocalNode;
use super::base::reach::{ObservedAddr, Reachability, needs_relay};
use super::dial::Dialler;
use super::dial::nat_traversal::rendezvous_hash;
use super::own_record::RecordPublisher;
use crate::identity::NodeId;
use crate::rpc::channel::Channel;
use crate::transport::relay::node_addr::NodeIdPrefix;

/// The number of relays to which a node keeps connections.
const CONNECTED_RELAYS: usize = 2;
/// Keep-alive interval. An idle NAT mapping expires after 30 s at the earliest.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The number of address requests to a relay, and the delay between them. A response to any request
/// is accepted until the last request times out.
const ADDR_REQUEST_ATTEMPTS: usize = 3;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(300);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a relay checks the source addresses of all nodes.
const REBINDING_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a relay checks the source address of a node that sent a frame from a new address.
const REBINDING_CHECK_DELAY: Duration = Duration::from_millis(2);

/// Keeps a node connected to its relays, and a relay's table of addresses current.
pub(crate) struct RelayKeeper {
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    cluster: Arc<Cluster>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    publisher: Arc<RecordPublisher>,
}

impl RelayKeeper {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        publisher: &Arc<RecordPublisher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            reach: core.reach.clone(),
            cluster: core.cluster.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            publisher: publisher.clone(),
        })
    }

    /// Periodically asks relays for this node's observed address, and keeps the connections to them
    /// alive.
    pub(crate) async fn maintain_relays(self: Arc<Self>) {
        let mut changed = self.cluster.watch_view();
        let mut uses_tcp = self.reach.watch_uses_tcp();
        loop {
            changed.borrow_and_update();
            uses_tcp.borrow_and_update();
            let known = self.cluster.known_relays();
            self.update_relays(&known).await;
            let relays_changed = async {
                while changed.changed().await.is_ok() {
                    if self.cluster.known_relays() != known {
                        return;
                    }
                }
            };
            tokio::select! {
                _ = timeout(KEEP_ALIVE_INTERVAL, relays_changed) => {}
                _ = uses_tcp.changed() => {}
            }
        }
    }

    async fn update_relays(self: &Arc<Self>, known: &BTreeMap<NodeId, SocketAddr>) {
        let previous = self.reach.relays();
        let mut relays = BTreeMap::new();
        for (relay, addr) in self.choose_relays(known) {
            let Ok(channel) = self.dialler.channel_to_relay(relay, addr).await else { continue };
            // Send a QUIC packet, so that the relay follows a NAT rebinding.
            channel.ping();
            let observed = match self.query_observed_addr(&channel).await {
                Some(public_addr) => {
                    let local_addr = self.reach.local_addr_towards(channel.link.remote_addr());
                    Some(ObservedAddr { public_addr, local_addr })
                }
                // On a lossy path, all requests may be lost.
                None => previous.get(&relay).copied().filter(|_| !channel.is_unresponsive()),
            };
            relays.extend(observed.map(|observed| (relay, observed)));
        }
        let behind_nat = relays.values().find(|addr| addr.is_behind_nat());
        if let Some(addr) = behind_nat.or(relays.values().next()) {
            self.reach.advertise_reach(behind_nat.is_some(), addr.public_addr).await;
        }
        if relays.is_empty() && !previous.is_empty() && needs_relay(&self.local.me()) {
            tracing::warn!(
                target: "macula::mesh::own_relays",
                "no relay responds; peers without an existing connection cannot reach this node"
            );
        }
        if self.reach.set_relays(relays) {
            self.publisher
                .update_record(|record| record.addrs = self.reach.addrs(&self.local.me()));
        }
    }

    /// Selects the relays to stay connected to: already connected relays first, then others in a
    /// node-specific order.
    fn choose_relays(&self, known: &BTreeMap<NodeId, SocketAddr>) -> Vec<(NodeId, SocketAddr)> {
        let me = self.local.me().id;
        let rank = |relay: &NodeId| {
            let channel =
                self.connections.channel(relay).filter(|channel| !channel.is_unresponsive());
            let is_relayed = channel.as_ref().is_some_and(|channel| channel.link.is_relayed);
            (is_relayed, channel.is_none(), rendezvous_hash(relay, NodeIdPrefix::new(&me)))
        };
        let mut relays: Vec<_> = known.iter().map(|(relay, addr)| (*relay, *addr)).collect();
        relays.retain(|(relay, _)| self.dialler.may_reach_relay(relay));
        relays.sort_by_cached_key(|(relay, _)| rank(relay));
        relays.truncate(CONNECTED_RELAYS);
        relays
    }

    async fn query_observed_addr(&self, relay: &Channel) -> Option<SocketAddr> {
        let socket = self.local.endpoint.relays.as_ref()?;
        let mut answers = FuturesUnordered::new();
        for attempt in 1..=ADDR_REQUEST_ATTEMPTS {
            answers.push(socket.request_addr(relay.link.remote_addr()));
            let wait =
                if attempt == ADDR_REQUEST_ATTEMPTS { ANSWER_TIMEOUT } else { ATTEMPT_INTERVAL };
            if let Ok(Some(Ok(addr))) = timeout(wait, answers.next()).await {
                return Some(addr);
            }
        }
        None
    }

    /// Tracks NAT rebinding, so that packets are forwarded to each node's current source address.
    /// Also dials unconnected members for which packets have arrived, because the sender may have
    /// no other path.
    pub(crate) async fn track_nat_rebinding(self: Arc<Self>) {
        let Some(socket) = &self.local.endpoint.relays else { return };
        let mut next_full_check = Instant::now() + REBINDING_CHECK_INTERVAL;
        loop {
            timeout_at(next_full_check, socket.table_changed.notified())
                .await
                .discard("either starts a check");
            let is_full_check = Instant::now() >= next_full_check;
            if is_full_check {
                next_full_check = Instant::now() + REBINDING_CHECK_INTERVAL;
            }
            // QUIC learns the new address from its next packet.
            sleep(REBINDING_CHECK_DELAY).await;
            let rebound_links = socket.table.lock().take_rebound_links();
            let channels = if is_full_check || !rebound_links.is_empty() {
                self.connections.channels()
            } else {
                Vec::new()
            };
            for channel in channels
                .iter()
                .filter(|channel| is_full_check || rebound_links.contains(&channel.link.token))
            {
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
        let member = self
            .cluster
            .state()
            .members()
            .range(node.first_id()..)
            .next()
            .map(|(_, member)| *member);
        let member =
            member.filter(|member| NodeIdPrefix::new(&member.id) == node && !needs_relay(member));
        let mut pool = self.connections.pool();
        if let Some(member) = member
            && pool.channel(&member.id).is_none()
            && pool.may_dial(&member.id, Instant::now())
        {
            self.dialler.begin_dial(&mut pool, member.id, member.addr);
        }
    }
}
