use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::MEMBERSHIP;
use crate::membership::{MembershipInput, Packet};
use crate::mesh::MeshInner;
use crate::mesh::direct_path::CANDIDATES;
use crate::mesh::directory_sync::FACTS;
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::wire::Message;

/// Passes the membership and directory messages of a peer to this node.
pub(super) struct PeerMessageHandler {
    node: Arc<MeshInner>,
    /// The peer must still send its member table.
    table_due: AtomicBool,
    /// The peer has sent a goodbye message.
    has_left: AtomicBool,
}

impl PeerMessageHandler {
    pub(super) fn new(node: Arc<MeshInner>, table_due: bool) -> Self {
        Self { node, table_due: AtomicBool::new(table_due), has_left: AtomicBool::new(false) }
    }

    /// Handles a goodbye message. On the connection of an earlier generation of the peer, that
    /// generation leaves. On the current connection, the peer may have changed its generation
    /// since.
    fn on_goodbye(&self, channel: &Arc<Channel>) {
        let node = &self.node;
        let is_member = node.state().alive.contains_key(&channel.link.peer.id);
        node.membership.send_detached(MembershipInput::Left(node.member_behind(channel)));
        if !is_member {
            // The cluster had no room for the peer, so no membership event closes its connection.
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
            // The link and the channel handle these messages.
            Message::Request { .. }
            | Message::Reply { .. }
            | Message::Cancel { .. }
            | Message::Extend { .. }
            | Message::Ping(_)
            | Message::Pong(_)
            | Message::Done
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
            // A packet is only accepted from the node that it names as its sender.
            Some((&MEMBERSHIP, packet)) if Packet::sender(packet) == Some(channel.link.peer.id) => {
                self.node.membership.try_send(MembershipInput::Datagram(datagram.slice(1..)));
            }
            Some((&FACTS, facts)) => self.node.on_facts(facts),
            Some((&CANDIDATES, candidates)) => self.node.on_candidates(channel, candidates),
            _ => tracing::debug!("a datagram of unknown kind"),
        }
    }

    fn closed(&self, channel: &Arc<Channel>) {
        self.node.remove_channel(channel);
    }
}
