//! The one hook through which the mesh reaches fleets, which are behind a Cargo feature.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use crate::identity::NodeId;
use crate::rpc::channel::Channel;
use crate::transport::link::{LaneStream, PeerLink};
use crate::wire::FleetMessage;

/// Filled during startup, and empty without the feature `fleets`.
pub(crate) type FleetSlot = Arc<OnceLock<Box<dyn FleetHook>>>;

pub(crate) trait FleetHook: Any + Send + Sync {
    /// On a hub: handles a message of a leaf, and returns whether that has attached the leaf.
    fn on_leaf_message(&self, channel: &Arc<Channel>, message: FleetMessage) -> bool;

    /// On a hub: stops listing and calling the leaf. Its calls in flight continue.
    fn detach(&self, channel: &Arc<Channel>);

    /// On a leaf: sets up a dialled connection.
    fn open_dialled(&self, link: Arc<PeerLink>, stream: LaneStream) -> Arc<Channel>;

    /// On a leaf: its current hub.
    fn hub(&self) -> Option<NodeId>;
}
