use super::{Mesh, PeerPath};
use std::net::SocketAddr;

use crate::identity::NodeId;
use crate::news::PeerState;
use crate::transport::relay::node_addr::NodeIdPrefix;

impl Mesh {
    /// Returns the way by which this node reaches a peer at present, or `None` without a connection.
    pub fn path(&self, node: &NodeId) -> Option<PeerPath> {
        let channel = self.0.channel(node)?;
        if !channel.link.is_relayed {
            let addr = channel.link.remote_addr();
            return Some(PeerPath::Direct(SocketAddr::new(addr.ip().to_canonical(), addr.port())));
        }
        let socket = self.0.endpoint.relays.as_ref();
        let relay =
            socket.and_then(|socket| socket.table.lock().relay_of(&NodeIdPrefix::new(node)));
        let view = self.view();
        let relay = relay.and_then(|relay| {
            view.nodes().iter().find(|node| NodeIdPrefix::new(&node.id) == relay)
        });
        Some(PeerPath::Relayed(relay.map(|relay| relay.id)))
    }

    /// Whether the present connection to a peer goes through a relay.
    pub fn is_relayed(&self, node: &NodeId) -> bool {
        self.0.endpoint.relays.is_some()
            && self.0.pool().channel(node).is_some_and(|channel| channel.link.is_relayed)
    }

    /// Whether a node is reached through a relay if it does not answer directly.
    pub fn has_relayed_path(&self, node: &NodeId) -> bool {
        self.0.has_relays(node)
    }

    /// Returns the state of a peer.
    pub fn peer(&self, node: &NodeId) -> PeerState {
        let (channel, failing) = {
            let pool = self.0.pool();
            (pool.channel(node).cloned(), pool.is_failing(node))
        };
        let Some(channel) = channel else {
            return PeerState { suspect: failing, ..PeerState::default() };
        };
        let (in_flight, late_replies) = channel.in_flight();
        let (load, foreign_load) = channel.recent_load();
        PeerState {
            connected: true,
            suspect: channel.is_silent(),
            in_flight,
            late_replies,
            load,
            foreign_load,
            round_trip: Some(channel.link.last_round_trip()),
        }
    }
}
