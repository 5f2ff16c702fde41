//! Objects that are there as long as one node is: [`Counter`], [`Register`], [`Set`] and [`Map`].
//!
//! | file | content |
//! |---|---|
//! | `counter.rs`, `collections.rs` | what users call; `object.rs` has what they have in common |
//! | `logic/` | the values of a node, and the rules by which nodes merge and exchange them |
//! | `service.rs` | the service through which they do, and what a node gives to the others before it stops |
//! | `fetch.rs` | how a node fetches what it lacks |
//! | `steps.rs` | how it copies and merges much without keeping readers waiting |
//! | `disk.rs` | a copy on disk |

mod collections;
mod counter;
#[cfg(feature = "persist")]
mod database;
#[cfg(feature = "persist")]
mod disk;
mod fetch;
mod handover;
mod logic;
mod object;
mod open_counters;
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

/// Why the copy on disk of a node is not up to date.
pub(crate) fn storage_error(node: &Node) -> Option<String> {
    if !cfg!(feature = "persist") {
        // There is no copy, and a program without shared state does not link what follows.
        return None;
    }
    node.extensions().get::<service::ReplicatedHub>()?.with(|state| state.storage_error.clone())
}

/// Begins to exchange changes with other nodes, unless this node does so already.
pub(super) fn take_part(node: &Node) {
    service::ReplicatedHub::of(node);
}
