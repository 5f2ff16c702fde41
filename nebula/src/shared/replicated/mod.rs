//! Objects that are there as long as one node is: [`Counter`], [`Register`], [`Set`] and [`Map`].
//!
//! | file | content |
//! |---|---|
//! | `counter.rs`, `register.rs`, `set.rs`, `map.rs` | what users call; `object.rs` has what they have in common |
//! | `state.rs` | the values of a node, and how they are merged with those of others |
//! | `versions.rs`, `store.rs`, `removals.rs`, `delta.rs` | its parts |
//! | `counters.rs` | what was added to counters and is not written yet |
//! | `exchange.rs`, `fetch.rs` | how nodes exchange their changes, and fetch what they lack |
//! | `leaving.rs`, `hand_over.rs` | what a node still gives to the others before it stops |
//! | `hub.rs`, `contract.rs` | the service through which they do |
//! | `disk/` | a copy on disk |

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
