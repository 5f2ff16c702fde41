//! A number to which all nodes add: [`Counter`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use super::logic::replica::Replica;
use super::logic::store::read_number;
use super::logic::versions::{Kind, ObjectId, ValuePlace};
use super::object::{ReplicatedObject, ReplicatedWrite};
use crate::node::Node;
use crate::shared::encoded::{Encoded, KeyReader};
use crate::shared::handle::KeyChange;
use crate::shared::handle::private::OpenObject;
use crate::shared::{Key, SharedError, SharedObject, Watch};

/// A number to which all nodes can add at the same time. Every addition counts.
///
/// It begins at 0, and wraps around at the limits of an `i64`. It cannot be kept above a limit, such as the
/// number of tickets that are left: two nodes could take the last one at the same time.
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
    /// Adds a number, which may be negative. Other nodes get what was added in the last 10 milliseconds
    /// together, so what a node added last is lost if it crashes.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn add(&self, number: i64) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.hub.check_open()?;
        if self.cell.add(number) {
            self.object.hub.added.notify_one();
        }
        Ok(ReplicatedWrite(&self.object))
    }

    /// The sum of what all nodes have added, as far as this node knows.
    pub fn get(&self) -> i64 {
        self.cell.sum()
    }

    /// Follows the number: first as it is, then each change. Changes that nobody has read become one.
    pub fn watch(&self) -> Watch<i64> {
        let sum = |_: &str, change: &KeyChange| change.values.first().map(|sum| read_number(sum));
        Watch::new(Arc::clone(&self.object) as _, sum)
    }

    /// Waits until this node knows what the others knew when it started, at most 10 seconds. Later calls return at
    /// once.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`]: it has not arrived in time. [`SharedError::SourceLeft`]: the node that had it
    /// has left too early. Or this node has stopped.
    pub async fn synced(&self) -> Result<(), SharedError> {
        self.object.synced().await
    }
}

impl OpenObject for Counter {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object =
            ReplicatedObject::open(node, Kind::COUNTER, key.name(), KeyReader::for_keys::<u64>());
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

// The counters of this node. Adding to one only changes two numbers. What was added is written to the replica
// soon afterwards, together.

/// What all handles of a counter share.
#[derive(Debug, Default)]
pub(super) struct AtomicCounter {
    /// The sum of all nodes, with all that was added here.
    sum: AtomicI64,
    /// What was added here and is not in the replica.
    unwritten: AtomicI64,
}

impl AtomicCounter {
    pub(super) fn sum(&self) -> i64 {
        self.sum.load(Ordering::Relaxed)
    }

    /// Adds a number. Returns whether nothing else waits to be written.
    pub(super) fn add(&self, number: i64) -> bool {
        self.sum.fetch_add(number, Ordering::Relaxed);
        self.unwritten.fetch_add(number, Ordering::AcqRel) == 0
    }
}

/// The counters that have handles on this node.
#[derive(Debug, Default)]
pub(super) struct OpenCounters {
    all: BTreeMap<Arc<ObjectId>, OpenCounter>,
}

#[derive(Debug)]
struct OpenCounter {
    cell: Arc<AtomicCounter>,
    /// What this run of the node has added, as far as it is in the replica.
    own: i64,
    /// What others have added, as far as it is in the cell.
    others: i64,
}

/// The key of what this run of the node has added. Nobody else changes it.
fn own_key(replica: &Replica) -> Encoded {
    replica.writer().to_le_bytes()[..].into()
}

impl OpenCounters {
    /// Opens a counter.
    pub(super) fn open(&mut self, id: &Arc<ObjectId>, replica: &Replica) -> Arc<AtomicCounter> {
        let counter = self.all.entry(Arc::clone(id)).or_insert_with(|| {
            let (store, sum) = (&replica.store, replica.store.sum(id));
            let own = store.get(id, &own_key(replica)).map_or(0, |value| read_number(value));
            let cell = AtomicCounter { sum: sum.into(), ..AtomicCounter::default() };
            OpenCounter { cell: Arc::new(cell), own, others: sum.wrapping_sub(own) }
        });
        Arc::clone(&counter.cell)
    }

    /// Writes what was added to the replica, and forgets counters without handles.
    pub(super) fn write(&mut self, replica: &mut Replica) {
        self.all.retain(|id, counter| {
            // Read first: without other handles, nothing can be added any more.
            let has_handles = Arc::strong_count(&counter.cell) > 1;
            let added = counter.cell.unwritten.swap(0, Ordering::AcqRel);
            if added != 0 {
                counter.own = counter.own.wrapping_add(added);
                let place = ValuePlace { object: Arc::clone(id), key: own_key(replica) };
                replica.put_unlimited(place, 0, counter.own.to_le_bytes()[..].into());
            }
            has_handles
        });
    }

    /// Adds to the cells what others have added since the last call.
    pub(super) fn read(&mut self, replica: &Replica) {
        for (id, counter) in &mut self.all {
            let others = replica.store.sum(id).wrapping_sub(counter.own);
            let added = others.wrapping_sub(counter.others);
            counter.others = others;
            counter.cell.sum.fetch_add(added, Ordering::Relaxed);
        }
    }
}
