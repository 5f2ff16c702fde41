//! The CRDT counter: [`Counter`].

use std::fmt;
use std::sync::Arc;

use super::logic::store::decode_i64;
use super::logic::versions::Kind;
use super::object::{ReplicatedObject, ReplicatedWrite};
use super::open_counters::AtomicCounter;
use crate::node::Node;
use crate::state::handle::KeyChange;
use crate::state::handle::private::OpenObject;
use crate::state::key_forms::EntryDecoder;
use crate::state::{Key, SharedError, SharedObject, Watch};

/// A replicated counter (a CRDT) that all nodes can add to concurrently. Concurrent additions never
/// overwrite each other.
///
/// The counter starts at 0, and wraps around at the limits of an `i64`. It cannot enforce a lower
/// bound, such as for the number of tickets left: two nodes could take the last one concurrently.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::shared::{Counter, Key};
///
/// const HITS: Key<Counter> = Key::new("hits");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("web-1").realm("doc-counter").start().await?;
/// let hits = node.shared(HITS);
/// hits.add(2)?;
/// hits.add(-1)?;
/// assert_eq!(hits.get(), 1);
/// # node.shutdown().await
/// # }
/// ```
#[derive(Clone)]
pub struct Counter {
    object: Arc<ReplicatedObject>,
    cell: Arc<AtomicCounter>,
}

impl Counter {
    /// Adds a number, which may be negative. Additions are replicated in 10-millisecond batches, so
    /// a node's most recent additions are lost if it crashes.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn add(&self, number: i64) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.hub.check_writable()?;
        if self.cell.add(number).ok_or(SharedError::NodeStopped)? {
            self.object.hub.counter_changed.notify_one();
        }
        Ok(ReplicatedWrite(&self.object))
    }

    /// The sum of all nodes' additions, as seen by the local replica.
    pub fn get(&self) -> i64 {
        self.cell.sum()
    }

    /// Watches the counter: first the current value, then each change. Unread changes are
    /// coalesced.
    pub fn watch(&self) -> Watch<i64> {
        let sum = |_: &str, change: &KeyChange| change.values.first().map(|sum| decode_i64(sum));
        Watch::new(Arc::clone(&self.object) as _, sum)
    }

    /// Waits up to 10 seconds for the initial sync: the state that the other nodes had when this
    /// node started. Later calls return immediately.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`] on timeout, and [`SharedError::SourceLeft`] if the node that had
    /// the state left too early. Also fails if this node has stopped.
    pub async fn synced(&self) -> Result<(), SharedError> {
        self.object.synced().await
    }
}

impl OpenObject for Counter {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object = ReplicatedObject::open(
            node,
            Kind::COUNTER,
            key.name(),
            EntryDecoder::for_keys::<u64>(),
        );
        let cell = object.hub.with(|state| state.open_counter(&object.handle.id));
        Self { object, cell }
    }
}

impl SharedObject for Counter {}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.object.handle.id.name;
        f.debug_struct("Counter").field("name", name).field("sum", &self.get()).finish()
    }
}
