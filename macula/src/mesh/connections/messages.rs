//! Receives a peer's membership and directory messages, and sends membership packets.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::MEMBERSHIP;
use crate::identity::NodeId;
use crate::membership::{Member, MembershipInput, Packet};
use crate::mesh::MeshInner;
use crate::mesh::directory_sync::FACTS;
use crate::mesh::fact_broadcast::BROADCAST;
use crate::mesh::hole_punching::CANDIDATES;
use crate::mesh::reach::needs_relay;
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::wire::{LinkMessage, Message};

/// Passes the membership and directory messages of a peer to this node.
pub(crate) struct PeerMessageHandler {
    node: Arc<MeshInner>,
    /// The peer has yet to send its member table.
    table_due: AtomicBool,
    /// The peer has sent a goodbye message.
    has_left: AtomicBool,
}

impl PeerMessageHandler {
    pub(crate) fn new(node: Arc<MeshInner>, table_due: bool) -> Self {
        Self { node, table_due: AtomicBool::new(table_due), has_left: AtomicBool::new(false) }
    }

    /// Handles a goodbye message. On a connection to an earlier generation of the peer, it applies
    /// to that generation. On the current connection, it applies to the peer's current generation,
    /// which may have changed since the connection opened.
    fn on_goodbye(&self, channel: &Arc<Channel>) {
        let node = &self.node;
        let is_member = node.state().alive.contains_key(&channel.link.peer.id);
        node.membership.send_detached(MembershipInput::Left(node.member_behind(channel)));
        if !is_member {
            // The cluster was at capacity, so no membership event closes the peer's connection.
            node.close_after_replies(channel.clone());
        }
    }
}

impl ControlMessageHandler for PeerMessageHandler {
    fn message(&self, channel: &Arc<Channel>, message: Message) {
        let (node, link) = (&self.node, &channel.link);
        match message {
            Message::Record(bytes) => node.on_record(link, bytes),
            Message::Summary(theirs) => node.on_summary(link, theirs),
            Message::Digest(bytes) => node.on_digest(link, &bytes),
            Message::Pull(nodes) => node.on_pull(link, &nodes),
            Message::Members(table) => {
                if self.table_due.swap(false, Ordering::Relaxed) {
                    node.membership.send_detached(MembershipInput::Table(link.peer.id, table));
                }
            }
            Message::Goodbye => {
                // A repeated goodbye has no effect.
                if !self.has_left.swap(true, Ordering::Relaxed) {
                    self.on_goodbye(channel);
                }
            }
            Message::Link(LinkMessage::Offer(offer)) => node.on_socket_offer(link, offer),
            Message::Trust(message) => node.on_trust_message(link, message),
            // The link and the channel handle these messages.
            Message::Request { .. }
            | Message::Reply { .. }
            | Message::Cancel { .. }
            | Message::Extend { .. }
            | Message::Ping(_)
            | Message::Pong(_)
            | Message::Done
            | Message::Link(_)
            | Message::StreamReply { .. }
            // Only hidden nodes ask for these.
            | Message::GetMembers
            | Message::LoadReports(_)
            | Message::Items(_)
            | Message::Credit { .. } => {}
        }
    }

    fn datagram(&self, channel: &Arc<Channel>, datagram: Bytes) {
        match datagram.split_first() {
            // Accept a packet only if its claimed sender is the connected peer.
            Some((&MEMBERSHIP, packet)) if Packet::sender(packet) == Some(channel.link.peer.id) => {
                self.node.membership.try_send(MembershipInput::Datagram(datagram.slice(1..)));
            }
            Some((&FACTS, facts)) => self.node.on_facts(facts),
            Some((&BROADCAST, facts)) => self.node.on_broadcast(facts),
            Some((&CANDIDATES, candidates)) => self.node.on_candidates(channel, candidates),
            _ => tracing::debug!(
                target: "macula::mesh::connections::messages",
                "received datagram of unknown kind"
            ),
        }
    }

    fn closed(&self, channel: &Arc<Channel>) {
        self.node.remove_channel(channel);
    }
}

/// With this many connections, a node gossips only on existing ones. With fewer, it dials the
/// packets' random targets, so that the connection graph stays connected regardless of which seeds
/// the nodes joined through.
const MIN_CONNECTIONS: usize = 16;
/// Like [`MIN_CONNECTIONS`], for targets behind a relay. Such a connection costs the relay about 6
/// KB, and relays link all nodes anyway.
const MIN_CONNECTIONS_FOR_RELAYED_TARGETS: usize = 4;

impl MeshInner {
    /// Whether this peer is a preferred probe target: it is connected, or a new connection would be
    /// kept. If the cluster exceeds the connection limit, unconnected peers are preferred only
    /// until half the limit is reached, because other nodes open connections too, and each
    /// connection above the limit would evict another.
    pub(crate) fn is_preferred(&self, peer: &NodeId) -> bool {
        let kept = self.limits.kept_connections;
        if self.state().alive.len() <= kept {
            return true;
        }
        let pool = self.pool();
        pool.channel(peer).is_some() || pool.channels().count() < kept / 2
    }

    pub(crate) fn send_packet(self: &Arc<Self>, to: Member, packet: &[u8]) {
        let mut datagram = Vec::with_capacity(packet.len() + 1);
        datagram.push(MEMBERSHIP);
        datagram.extend_from_slice(packet);
        let datagram = Bytes::from(datagram);
        self.traffic.membership.add(datagram.len());
        if let Some(channel) = self.channel(&to.id) {
            self.expect_acknowledgement(&channel);
            return channel.link.send_datagram(datagram);
        }
        // Nodes that are not members are not dialled, because a peer may name any node and any
        // address.
        let Some(member) = self.state().alive.get(&to.id).copied() else { return };
        let least = match needs_relay(&member) {
            _ if self.is_partial() => 1,
            true => MIN_CONNECTIONS_FOR_RELAYED_TARGETS,
            false => MIN_CONNECTIONS,
        };
        if let Some((channel, other)) = self.alternative_channel(packet, least) {
            return channel.link.send_datagram(other);
        }
        if self.is_partial() {
            return;
        }
        let inner = self.clone();
        self.spawn(async move {
            if let Ok(channel) = inner.channel_to(member.id, member.addr).await {
                channel.link.send_datagram(datagram);
            }
        });
    }

    /// Gossip may go to any node, so it uses an existing connection if there are enough.
    fn alternative_channel(&self, packet: &[u8], least: usize) -> Option<(Arc<Channel>, Bytes)> {
        let channel = self.pool().any_channel(least, &mut rand::rng())?;
        let member = self.state().alive.get(&channel.link.peer.id).copied()?;
        let mut datagram = vec![MEMBERSHIP];
        datagram.extend(Packet::redirected(packet, member)?);
        Some((channel, datagram.into()))
    }
}
