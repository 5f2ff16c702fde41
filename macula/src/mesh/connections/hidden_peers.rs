//! Serves hidden nodes, which connect to this member but are not members themselves.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::directory::facts::{MAX_BATCH_ENTRIES, MAX_FACT_BYTES, encode_batch};
use crate::membership::MembershipInput;
use crate::mesh::MeshInner;
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::transport::link::{LaneStream, PeerLink};
use crate::wire::Message;

/// The most bytes of all load reports that a hidden node gets.
const MAX_REPORTS_BYTES: usize = MAX_BATCH_ENTRIES * (MAX_FACT_BYTES + 64);

impl MeshInner {
    /// Takes over the connection of a hidden node, if there is room for one more.
    pub(super) fn serve_hidden_node(self: &Arc<Self>, link: (Arc<PeerLink>, LaneStream)) {
        let Ok(place) = self.hidden_peers.clone().try_acquire_owned() else {
            self.refused(link.0.remote_addr(), "too many hidden nodes at once".into());
            return link.0.close();
        };
        let messages = HiddenPeerHandler { node: Arc::clone(self), _place: place };
        let channel = Channel::start(link, self.server.clone(), messages);
        tracing::debug!(peer = %channel.link.peer.id, "linked with a hidden node");
        // No call of this node uses it, and it ends in order when this node stops.
        self.pool().retire(channel);
    }

    /// Sends the member table and the load reports of all nodes.
    fn send_members(self: &Arc<Self>, link: &Arc<PeerLink>) {
        // A node that asks again before it has the last answer waits for that.
        let Ok(transfer) = link.transfers.clone().try_acquire_owned() else { return };
        let (inner, link) = (Arc::clone(self), Arc::clone(link));
        self.spawn(async move {
            let Some(table) = inner.membership.ask(MembershipInput::GetTable).await else { return };
            let now = Instant::now().into_std();
            let reports = inner.state().facts.batch(MAX_REPORTS_BYTES, now, &mut rand::rng());
            let reports = encode_batch(&reports).unwrap_or_default();
            // If the link closes in the meantime, nobody needs them.
            let _ = link.send(Message::Members(table));
            let _ = link.send(Message::LoadReports(reports.into()));
            drop(transfer);
        });
    }
}

/// Answers the questions of a hidden node, and ignores what it says of itself or others.
struct HiddenPeerHandler {
    node: Arc<MeshInner>,
    _place: OwnedSemaphorePermit,
}

impl ControlMessageHandler for HiddenPeerHandler {
    fn message(&self, channel: &Arc<Channel>, message: Message) {
        let (node, link) = (&self.node, &channel.link);
        match message {
            Message::GetMembers => node.send_members(link),
            Message::Summary(theirs) => node.on_summary(link, theirs),
            Message::Pull(nodes) => node.on_pull(link, &nodes),
            Message::Goodbye => node.close_after_replies(channel.clone()),
            _ => {}
        }
    }

    fn datagram(&self, _: &Arc<Channel>, _: Bytes) {}

    fn closed(&self, channel: &Arc<Channel>) {
        self.node.remove_channel(channel);
    }
}
