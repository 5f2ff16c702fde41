//! Fleets: leaves that serve and call through one connection to a hub.
//!
//! A leaf finds a hub (`search.rs`) and stays attached to it (`attachment.rs`). The hub (`hub.rs`)
//! keeps the leaf's record in its `table.rs`, so attachments never reach gossip. Calls in both
//! directions are [signed](crate::rpc::signed) (`send.rs`), and the hub checks them (`forward.rs`).
//! A multicast call sends one request per hub (`batch.rs`), which the hub fans out (`multicast.rs`).
//!
//! The crate `nebula` serves a hub's methods, and looks leaves up, because that needs selectors.

pub(crate) mod attachment;
pub(crate) mod batch;
pub(crate) mod forward;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod heartbeat;
pub(crate) mod hub;
mod multicast;
pub(crate) mod search;
pub(crate) mod send;
mod shedding;
pub(crate) mod table;

use nebula_util::fnv::method_id;

pub use self::batch::Batches;
pub use self::forward::NextHop;
pub use self::send::{Address, Recipient, hub_request};
pub use self::table::{Leaf, leaf_key};
use crate::directory::NodeRecord;
use crate::rpc::channel::Channel;
pub use crate::rpc::signed::{NodeClock, Origin};
use crate::wire::FleetMessage;

/// The tag that makes a member a hub, and the name of its service.
pub const HUB: &str = "nebula.hub";
/// The wire id of the method that forwards one call.
pub const FORWARD: u64 = crate::rpc::signed::FORWARD;
/// The wire id of the method that forwards a call to many leaves.
pub const MULTICAST: u64 = method_id(HUB, "multicast");
/// The number of leaves that a leaf reports for its hub if any other hub is better.
const MUST_MOVE: u32 = u32::MAX;

/// Whether the node may have leaves. A hub withdraws its service once it has handed all of them over.
pub fn is_hub(record: &NodeRecord) -> bool {
    record.tags.contains(HUB) && record.services.iter().any(|service| service.name == HUB)
}

fn notify(channel: &Channel, message: FleetMessage) {
    channel.link.lane.push_if_open(&message.into());
}
