//! Adds the channels of new connections to the pool, and removes those that have ended.

use std::sync::Arc;

use quinn::Connection;

use crate::mesh::MeshInner;
use crate::rpc::channel::Channel;
use crate::transport::admission::AdmittedPeer;
use crate::transport::link::{LaneStream, PeerLink};
use crate::transport::relay::node_addr::NodeIdPrefix;

impl MeshInner {
    /// Makes a link of an admitted connection.
    pub(super) fn link(
        &self,
        connection: Connection,
        admitted: AdmittedPeer,
        dialled: bool,
    ) -> (Arc<PeerLink>, LaneStream) {
        let link = PeerLink::new(connection, admitted, dialled, self.endpoint.is_udp);
        if let Some(socket) = &self.endpoint.relays
            && !link.0.is_relayed
        {
            // This takes the lock of the connection, whose packets need the table.
            let addr = link.0.peer_addr();
            socket.table.lock().add_link(link.0.token, NodeIdPrefix::new(&link.0.peer.id), addr);
        }
        link
    }

    /// Adds a channel to the pool, and retires the one that it replaces.
    pub(in crate::mesh) fn pool_channel(&self, channel: &Arc<Channel>) {
        let replaced = self.pool().insert(channel.clone());
        if let Some(replaced) = replaced {
            let former = replaced.link.peer.generation < channel.link.peer.generation;
            self.retire(replaced, former);
        }
    }

    /// Forgets a channel whose connection has ended.
    pub(in crate::mesh) fn remove_channel(&self, channel: &Arc<Channel>) {
        self.pool().remove(channel);
        if let Some(socket) = &self.endpoint.relays {
            socket.table.lock().remove_link(channel.link.token);
        }
        tracing::debug!(peer = %channel.link.peer.id, "unlinked");
    }
}
