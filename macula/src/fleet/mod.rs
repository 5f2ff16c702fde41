//! Fleets: leaves that serve and call through one connection to a hub.
//!
//! A leaf finds a hub (`search.rs`) and stays attached to it (`attachment.rs`). The hub (`hub.rs`)
//! keeps the leaf's record in its `table.rs`, so attachments never reach gossip. Calls in both
//! directions are signed (`send.rs`), and the hub checks them (`forward.rs`).
//! A multicast call sends one request per hub (`batch.rs`), which the hub fans out (`multicast.rs`).
//!
//! The mesh reaches this module only through `FleetHook`. What every member needs is outside of it:
//! the verification of signed calls (`rpc/signed.rs`), and referrals (`mesh/peers/referral.rs`).
//!
//! The crate `nebula` serves a hub's methods, and looks leaves up, because that needs selectors.

mod attachment;
mod batch;
mod forward;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod heartbeat;
mod hub;
mod multicast;
mod search;
mod send;
mod shedding;
mod table;

use std::any::Any;
use std::sync::Arc;

use nebula_util::fnv::method_id;

use self::attachment::Attachment;
pub use self::batch::Batches;
pub use self::forward::NextHop;
use self::hub::Hub;
use self::search::HubSearch;
pub use self::send::{Address, Recipient, hub_request};
pub use self::table::{Leaf, leaf_key};
use crate::identity::NodeId;
use crate::mesh::components::MeshInner;
use crate::mesh::join::DiscoverySources;
use crate::mesh::peers::fleet_hook::FleetHook;
use crate::mesh::{HUB, Mesh};
use crate::rpc::channel::Channel;
use crate::transport::link::{LaneStream, PeerLink};
use crate::wire::FleetMessage;

/// The wire id of the method that forwards one call.
pub const FORWARD: u64 = crate::rpc::signed::FORWARD;
/// The wire id of the method that forwards a call to many leaves.
pub const MULTICAST: u64 = method_id(HUB, "multicast");
/// The number of leaves that a leaf reports for its hub if any other hub is better.
const MUST_MOVE: u32 = u32::MAX;

/// Both sides of attachments. A node uses at most one.
struct Fleet {
    hub: Arc<Hub>,
    attachment: Arc<Attachment>,
}

/// Plugs fleets into a node that is starting, and spawns the tasks of a hub.
pub(crate) fn install(node: &MeshInner) {
    let hub = Hub::new(&node.core, &node.referrer);
    let local = &node.core.local;
    if local.is_hub {
        local.tasks.spawn(node.supervisor.clone().watch_attached());
        local.tasks.spawn(hub.clone().check_certificates());
    }

    let attachment = Attachment::new(&node.core, &node.publisher, &node.enforcer, &node.supervisor);
    node.fleet.get_or_init(|| Box::new(Fleet { hub, attachment }));
}

/// Spawns the tasks with which a leaf finds a hub and stays attached.
pub(crate) fn start_leaf(mesh: &Mesh, sources: DiscoverySources) {
    let attachment = &mesh.fleet().attachment;
    let tasks = &mesh.0.core.local.tasks;
    tasks.spawn(attachment.clone().keep_alive());
    tasks.spawn(HubSearch::new(&mesh.0.core, &mesh.0.dialler, attachment, sources).run());
}

impl Mesh {
    fn fleet(&self) -> &Fleet {
        let hook = self.0.fleet.get().map(|hook| &**hook as &dyn Any);
        hook.and_then(<dyn Any>::downcast_ref).expect("startup installs the fleet")
    }
}

impl FleetHook for Fleet {
    fn on_leaf_message(&self, channel: &Arc<Channel>, message: FleetMessage) -> bool {
        match message {
            FleetMessage::Attach { offer, clock, current } => {
                return self.hub.attach(channel, &offer, clock, current);
            }
            FleetMessage::Offer(offer) => self.hub.update(channel, &offer),
            FleetMessage::Heartbeat { clock } => self.hub.heartbeat(channel, clock),
            _ => {}
        }
        false
    }

    fn detach(&self, channel: &Arc<Channel>) {
        self.hub.detach(channel);
    }

    fn open_dialled(&self, link: Arc<PeerLink>, stream: LaneStream) -> Arc<Channel> {
        self.attachment.open_channel(link, stream)
    }

    fn hub(&self) -> Option<NodeId> {
        Some(self.attachment.state.borrow().channel.as_ref()?.link.peer.id)
    }
}

fn notify(channel: &Channel, message: FleetMessage) {
    channel.link.lane.push_if_open(&message.into());
}
