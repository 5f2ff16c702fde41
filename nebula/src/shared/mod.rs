//! Shared state: objects that all nodes can read and change, without a database.
//!
//! An object has a [`Key`], which is a constant of the program. [`node.shared(..)`](nebula::Node::shared)
//! opens it. Reading and changing it needs no network: each node has a copy, and sends its changes to the others.
//!
//! | type | use |
//! |---|---|
//! | [`Presence`] | who is there: entries that vanish with whoever holds them |
//! | [`Counter`] | a number to which all nodes add |
//! | [`Register`] | a single value |
//! | [`Set`] | values without an order |
//! | [`Map`] | keys with values |
//!
//! The page [Shared state](crate::guide::shared_state) says what is promised and what is not.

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

/// The limit for the entries of one kind of objects, of all nodes together. A node refuses to add entries
/// beyond it.
const MAX_BYTES: usize = 64 << 20;
/// The entries of other nodes are refused beyond this. It is greater, because several nodes may add entries
/// at the same time.
const MAX_RECEIVED_BYTES: usize = 2 * MAX_BYTES;

#[cfg(feature = "persist")]
#[deprecated(note = "write `node.persist_shared(..)`")]
#[doc(hidden)]
pub async fn persist(node: &Node, dir: impl Into<std::path::PathBuf>) -> Result<(), SharedError> {
    node.persist_shared(dir).await
}

#[deprecated(note = "write `node.shared(..)`")]
#[doc(hidden)]
pub fn open<T: SharedObject>(node: &Node, key: Key<T>) -> T {
    node.shared(key)
}
