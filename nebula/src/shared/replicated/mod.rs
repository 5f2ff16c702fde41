//! Objects that are there as long as one node is: [`Counter`], [`Register`], [`Set`] and [`Map`].
//!
//! | file | content |
//! |---|---|
//! | `counter.rs`, `collections.rs` | what users call; `object.rs` has what they have in common |
//! | `logic/` | the values of a node, and the rules by which nodes merge and exchange them |
//! | `service.rs` | the service through which they do, and what a node gives to the others before it stops |
//! | `fetch.rs` | how a node fetches what it lacks |
//! | `disk.rs` | a copy on disk |

mod contract;
mod counter;
mod counters;
mod delta;
#[cfg(feature = "persist")]
mod disk;
mod exchange;
#[cfg(test)]
mod exchange_simulation;
mod fetch;
mod hand_over;
mod hub;
mod leaving;
#[cfg(test)]
mod macula_cases;
mod map;
mod object;
mod register;
mod removals;
mod set;
#[cfg(test)]
mod simulation;
mod state;
mod store;
mod versions;

use nebula::Node;

pub use counter::Counter;
#[cfg(feature = "persist")]
pub(super) use disk::persist;
pub(crate) use hand_over::hand_over;
pub use map::Map;
pub use object::ReplicatedWrite;
pub use register::Register;
pub use set::{Set, SetChange};

/// Why the copy on disk of a node is not up to date.
pub(crate) fn storage_error(node: &Node) -> Option<String> {
    node.extensions().get::<hub::ReplicatedHub>()?.with(|state| state.storage_error.clone())
}

/// Begins to exchange changes with other nodes, unless this node does so already.
pub(super) fn take_part(node: &Node) {
    hub::ReplicatedHub::of(node);
}
