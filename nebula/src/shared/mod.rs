//! Shared state: eventually consistent CRDTs that all nodes can read and write, without a database.
//!
//! An object is identified by a [`Key`], a constant in your program, and opened with
//! [`node.shared(..)`](nebula::Node::shared). Reads and writes are local: each node has a replica,
//! and sends its changes to the other nodes.
//!
//! | type | use |
//! |---|---|
//! | [`Presence`] | who is online: entries that are removed with their owner |
//! | [`Counter`] | a number to which all nodes add |
//! | [`Register`] | a single value |
//! | [`Set`] | unordered values |
//! | [`Map`] | keys with values |
//!
//! The guide page [Shared state](crate::guide::shared_state) describes what is and is not
//! guaranteed.

mod encoded;
mod error;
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

use crate::node::Node;
pub use error::SharedError;
pub use handle::{Change, Key, SharedObject, Watch};
pub use presence::{Presence, Tracked};
pub use replicated::{Counter, Map, Register, ReplicatedWrite, Set, SetChange};
pub(crate) use replicated::{hand_over, storage_error};

/// The size limit for one kind of object, across the entries of all nodes. A node rejects new local
/// entries beyond it.
const MAX_BYTES: usize = 64 << 20;
/// The size beyond which entries from peers are rejected. It exceeds `MAX_BYTES` because several
/// nodes may add entries concurrently.
const MAX_RECEIVED_BYTES: usize = 2 * MAX_BYTES;

#[cfg(feature = "persist")]
#[deprecated(note = "use `node.persist_shared(..)`")]
#[doc(hidden)]
pub async fn persist(node: &Node, dir: impl Into<std::path::PathBuf>) -> Result<(), SharedError> {
    node.persist_shared(dir).await
}

#[deprecated(note = "use `node.shared(..)`")]
#[doc(hidden)]
pub fn open<T: SharedObject>(node: &Node, key: Key<T>) -> T {
    node.shared(key)
}
