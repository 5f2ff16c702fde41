//! The paths of a node's connections, which only tests and benchmarks ask for.

use std::net::SocketAddr;

use super::Mesh;
use crate::identity::NodeId;
use crate::transport::Transport;
use crate::transport::relay::node_addr::NodeIdPrefix;

/// The network path from a node to a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum PeerPath {
    /// Packets go to this address.
    Direct(SocketAddr),
    /// Packets go through this relay, which cannot read them. `None` if the relay has just
    /// disappeared.
    Relayed(Option<NodeId>),
    /// Packets go over a TCP connection to this address, which may be a proxy. One of the two nodes
    /// is a [relay](crate::Settings::relay_tcp) or has the
    /// [TCP fallback](crate::Settings::tcp_fallback), and UDP is blocked between them.
    Tcp(SocketAddr),
}

impl Mesh {
    /// Returns the current path to a peer, or `None` without a connection.
    pub fn path(&self, node: &NodeId) -> Option<PeerPath> {
        let channel = self.0.core.connections.channel(node)?;
        if !channel.link.is_relayed {
            let path = if channel.link.is_tunnelled { PeerPath::Tcp } else { PeerPath::Direct };
            return Some(path(self.0.core.local.endpoint.origin(channel.link.remote_addr())));
        }
        let socket = self.0.core.local.endpoint.relays.as_ref();
        let relay =
            socket.and_then(|socket| socket.table.lock().relay_of(&NodeIdPrefix::new(node)));
        let view = self.view();
        let relay = relay.and_then(|relay| {
            view.nodes().iter().find(|node| NodeIdPrefix::new(&node.id) == relay)
        });
        Some(PeerPath::Relayed(relay.map(|relay| relay.id)))
    }

    /// Whether a node has a relayed path as a fallback if it does not respond directly.
    pub fn has_relayed_path(&self, node: &NodeId) -> bool {
        self.0.dialler.has_relays(node)
    }

    /// Returns what currently carries the calls to and from a peer, or `None` without a connection.
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh) {
    /// for node in mesh.view().nodes() {
    ///     if let Some(transport) = mesh.transport(&node.id) {
    ///         println!("{}: {transport}", node.id);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn transport(&self, node: &NodeId) -> Option<Transport> {
        Some(self.0.core.connections.channel(node)?.link.socket.transport())
    }
}
