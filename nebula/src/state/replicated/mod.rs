//! CRDTs that survive as long as any node does: [`Counter`], [`Register`], [`Set`] and [`Map`].
//!
//! | file | content |
//! |---|---|
//! | `counter.rs`, `collections.rs` | the public API; `object.rs` has the common code |
//! | `logic/` | the replica, and the merge and replication rules |
//! | `service.rs` | the replication service |
//! | `handover.rs` | the handover before a node stops |
//! | `initial_sync.rs`, `fetch.rs` | fetching missing state, at the start and in anti-entropy |
//! | `custody.rs`, `reclaim.rs` | reuse of the writer ids of stopped and of crashed nodes |
//! | `steps.rs` | incremental copies and merges that keep readers responsive |
//! | `disk.rs` | persistence |

mod collections;
mod counter;
mod custody;
#[cfg(feature = "persist")]
mod disk;
mod early_removals;
mod fetch;
mod handover;
mod initial_sync;
mod isolation;
mod logic;
mod object;
mod open_counters;
mod reclaim;
mod service;
mod steps;
#[cfg(test)]
mod tests;

use crate::node::Node;
pub use collections::{Map, Register, Set, SetChange};
pub use counter::Counter;
#[cfg(feature = "persist")]
pub(super) use disk::persist;
pub(crate) use handover::hand_over;
pub use object::ReplicatedWrite;
pub(super) use reclaim::request_reclaim;

/// The error that prevents a node's on-disk copy from being updated.
pub(crate) fn storage_error(node: &Node) -> Option<String> {
    node.extensions().get::<service::ReplicatedHub>()?.with(|state| state.storage_error.clone())
}

/// Why the initial sync of a node is overdue.
pub(crate) fn sync_delay(node: &Node) -> Option<String> {
    let hub = node.extensions().get::<service::ReplicatedHub>()?;
    hub.with(|state| state.initial_sync.is_overdue().then(|| state.describe_sync_delay()))
}

/// Starts replication with other nodes, unless already started.
pub(super) fn replicate(node: &Node) {
    service::ReplicatedHub::for_node(node);
}
