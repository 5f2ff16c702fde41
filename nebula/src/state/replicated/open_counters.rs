//! The open counters of this node. An addition only updates its own counter, and is flushed to the
//! replica in a batch soon afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use nebula_util::sync::RwLock;

use super::logic::replica::Replica;
use super::logic::store::decode_i64;
use super::logic::versions::{ObjectId, ValueLocation};
use crate::state::encoded::Encoded;

/// The state shared by all handles of a counter.
#[derive(Debug, Default)]
pub(super) struct AtomicCounter {
    /// The sum across all nodes, including all local additions.
    sum: AtomicI64,
    /// Local additions that are not yet flushed to the replica.
    unflushed: AtomicI64,
    /// Read-locked during an addition, so that the last flush misses none that has succeeded.
    is_closed: RwLock<bool>,
}

impl AtomicCounter {
    pub(super) fn sum(&self) -> i64 {
        self.sum.load(Ordering::Relaxed)
    }

    /// Adds `number`. Returns `true` if there was no unflushed delta before, and `None` if the
    /// counter is closed.
    pub(super) fn add(&self, number: i64) -> Option<bool> {
        let is_closed = self.is_closed.read();
        if *is_closed {
            return None;
        }
        self.sum.fetch_add(number, Ordering::Relaxed);
        Some(self.unflushed.fetch_add(number, Ordering::AcqRel) == 0)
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
    /// The total in the replica under this node's writer id.
    local: i64,
    /// The other writers' total that is included in `cell`.
    remote: i64,
}

/// The key of the total under this node's writer id.
fn local_key(replica: &Replica) -> Encoded {
    replica.writer().to_le_bytes()[..].into()
}

fn local_total(id: &ObjectId, replica: &Replica) -> i64 {
    replica.store.get(id, &local_key(replica)).map_or(0, |value| decode_i64(value))
}

impl OpenCounters {
    /// Opens a counter.
    pub(super) fn open(&mut self, id: &Arc<ObjectId>, replica: &Replica) -> Arc<AtomicCounter> {
        let counter = self.all.entry(Arc::clone(id)).or_insert_with(|| {
            let sum = replica.store.sum(id);
            let local = local_total(id, replica);
            let cell = AtomicCounter { sum: sum.into(), ..AtomicCounter::default() };
            OpenCounter { cell: Arc::new(cell), local, remote: sum.wrapping_sub(local) }
        });
        Arc::clone(&counter.cell)
    }

    /// Rejects further additions, and waits for those in progress.
    pub(super) fn close(&self) {
        self.all.values().for_each(|counter| *counter.cell.is_closed.write() = true);
    }

    /// Continues from the totals of the replica's new writer id.
    pub(super) fn change_writer(&mut self, replica: &Replica) {
        for (id, counter) in &mut self.all {
            let sum = counter.local.wrapping_add(counter.remote);
            counter.local = local_total(id, replica);
            counter.remote = sum.wrapping_sub(counter.local);
        }
    }

    /// Whether any addition is not yet flushed.
    #[cfg(feature = "persist")]
    pub(super) fn has_unflushed(&self) -> bool {
        self.all.values().any(|counter| counter.cell.unflushed.load(Ordering::Acquire) != 0)
    }

    /// Flushes additions to the replica, and drops counters without handles.
    pub(super) fn flush(&mut self, replica: &mut Replica) {
        self.all.retain(|id, counter| {
            // Check before flushing: once no other handle exists, no addition can race with the
            // flush.
            let has_handles = Arc::strong_count(&counter.cell) > 1;
            let added = counter.cell.unflushed.swap(0, Ordering::AcqRel);
            if added != 0 {
                counter.local = counter.local.wrapping_add(added);
                let location = ValueLocation { object: Arc::clone(id), key: local_key(replica) };
                replica.put_unlimited(location, 0, counter.local.to_le_bytes()[..].into());
            }
            has_handles
        });
    }

    /// Applies the other writers' deltas since the last call to each open counter.
    pub(super) fn apply_remote(&mut self, replica: &Replica) {
        for (id, counter) in &mut self.all {
            let remote = replica.store.sum(id).wrapping_sub(counter.local);
            let added = remote.wrapping_sub(counter.remote);
            counter.remote = remote;
            counter.cell.sum.fetch_add(added, Ordering::Relaxed);
        }
    }
}
