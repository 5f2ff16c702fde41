//! Eventually consistent shared state: CRDTs and presence.
//!
//! The public path is [`crate::shared`], which documents the guarantees.

// Control flow: `hub.rs` holds each kind of shared object behind a mutex, with a sender task per
// node. `presence/` and `replicated/` decide what to send and how to merge it, without I/O.
// `objects.rs` and `handle.rs` provide change streams. In `replicated/`, `custody.rs` moves writer
// ids from stopping nodes to starting ones, and `reclaim.rs` recovers those of crashed nodes.

mod encoded;
mod error;
pub(crate) mod feature;
mod handle;
mod hub;
mod key_forms;
mod metrics;
mod node;
mod objects;
mod presence;
mod protocol;
mod replicated;
mod watchers;

pub use error::SharedError;
pub use handle::{Change, Key, SharedObject, Watch};
pub use presence::{Presence, Tracked};
pub use replicated::{Counter, Map, Register, ReplicatedWrite, Set, SetChange};

/// The size limit for one kind of object, across the entries of all nodes. A node rejects new local
/// entries beyond it.
const MAX_BYTES: usize = 64 << 20;
/// The size beyond which entries from peers are rejected. It exceeds `MAX_BYTES` because several
/// nodes may add entries concurrently.
const MAX_RECEIVED_BYTES: usize = 2 * MAX_BYTES;
