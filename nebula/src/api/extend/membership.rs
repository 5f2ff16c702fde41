//! What a node knows of the other members.

use std::sync::Arc;
use std::time::Duration;

use macula::directory::{NodeRecord, View};
use macula::identity::NodeId;
use macula::{Joining, Mesh};
use tokio::sync::watch;

/// A node's view of its cluster, and its join state: see
/// [`NodeExt::membership`](super::NodeExt::membership).
///
/// Unlike [`Node::nodes`](crate::Node::nodes), it gives the raw [records](super::directory), and
/// has a node as soon as its record arrives.
#[derive(Clone, Debug)]
pub struct Membership(pub(super) Mesh);

impl Membership {
    /// The live nodes and their services, including this node unless it is hidden. Lock-free.
    pub fn view(&self) -> Arc<View> {
        self.0.view()
    }

    /// Returns a receiver that is notified of each new [`view`](Self::view).
    pub fn watch_view(&self) -> watch::Receiver<u64> {
        self.0.watch_view()
    }

    /// The last known record of a node, which is kept for half a minute after the node is gone.
    pub fn record(&self, node: &NodeId) -> Option<Arc<NodeRecord>> {
        self.0.record(node)
    }

    /// Whether the peer is unresponsive, or the last dials failed.
    pub fn is_suspect(&self, node: &NodeId) -> bool {
        self.0.peer(node).suspect
    }

    /// The round-trip time to a peer, if it has been measured.
    pub fn round_trip(&self, node: &NodeId) -> Option<Duration> {
        self.0.peer(node).round_trip
    }

    /// How long a member may stall without being declared dead, beyond the usual time.
    pub fn acceptable_pause(&self) -> Duration {
        self.0.limits().acceptable_pause
    }

    /// Subscribes to the join status, which lists the failed attempts.
    pub fn joining(&self) -> watch::Receiver<Joining> {
        self.0.joining()
    }

    /// Whether this node has joined its cluster, or runs [standalone](Self::is_standalone).
    pub fn has_joined(&self) -> bool {
        self.0.has_joined()
    }

    /// Whether this node has joined, and its view has the records of all members.
    pub fn is_synced(&self) -> bool {
        self.0.is_synced(&self.0.view())
    }

    /// Whether this node has stopped waiting for its other seeds, and has found no peer since.
    pub fn is_standalone(&self) -> bool {
        self.0.is_standalone()
    }

    /// Whether this node is [isolated](macula::Mesh::is_isolated) from its cluster.
    pub fn is_isolated(&self) -> bool {
        self.0.is_isolated()
    }

    /// Whether this node has withdrawn its services in order to shut down.
    pub fn is_leaving(&self) -> bool {
        self.0.is_draining()
    }
}
