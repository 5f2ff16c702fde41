//! Reuse of writer ids, which keeps version vectors and counters from growing with restarts.
//!
//! A writer id is a token that at most one node owns. A stopping node retires its id, and a
//! starting node continues that id's sequence of changes. Other replicas cannot tell this from one
//! long-lived writer, so nothing is ever deleted, and a copy of any age merges as usual.
//!
//! A token is the id with the number of its last change. A node may continue a sequence only if it
//! has seen exactly that change. A token in doubt is dropped, which costs memory but no safety.
//!
//! A starting node writes under a provisional id, and *holds* these changes until it has inherited
//! an id and renumbered them. Once a change may have left the node, it keeps its id. The node then
//! switches to the inherited id later, so that it adds no entry to the counters that it updates.

use std::collections::{BTreeMap, BTreeSet};

use super::exchange::ReplicatedState;
use super::versions::{ChangeId, Seen};

/// A node's part in the reuse of writer ids.
#[derive(Debug, Default)]
pub(crate) struct WriterIds {
    /// Whether local changes must not be sent or saved yet.
    pub(super) is_buffering: bool,
    /// Whether the node has borrowed an id, and does not write under it yet.
    has_borrowed: bool,
    /// Whether the node has stopped, and accepts no more ids.
    is_retired: bool,
    /// The unused ids that this node owns, each with the number of its last change.
    pub(super) spare: BTreeMap<u64, u64>,
}

impl ReplicatedState {
    /// Buffers local changes until [`stop_buffering`](Self::stop_buffering).
    pub(crate) fn start_buffering(&mut self) {
        self.writer_ids.is_buffering = true;
    }

    /// Makes the id of the local changes final, so that they can be sent and saved.
    pub(crate) fn stop_buffering(&mut self) {
        self.writer_ids.is_buffering = false;
        self.counters.flush(&mut self.replica);
    }

    /// Ends buffering if there are local changes.
    #[cfg(feature = "persist")]
    pub(crate) fn stop_buffering_if_written(&mut self) {
        if self.writer_ids.is_buffering
            && (self.replica.last_seq() > 0 || self.counters.has_unflushed())
        {
            self.stop_buffering();
        }
    }

    /// Continues the sequence of a spare id, unless this node's id is final. No merge may be in
    /// progress.
    pub(crate) fn inherit_writer_id(&mut self) {
        let is_final = !self.writer_ids.is_buffering && self.replica.last_seq() > 0;
        if is_final || self.is_stopping() {
            return;
        }
        if let Some(last) = self.take_spare_id() {
            self.writer_ids.has_borrowed = false;
            self.replica.adopt_writer_id(last);
            self.counters.change_writer(&self.replica);
        }
    }

    /// Swaps the provisional id for the borrowed one, if the sync was too slow to inherit that.
    ///
    /// Acknowledgements name no writer. So all peers must have all local changes, which also means
    /// that no push is in flight, and the sequence number must not fall.
    pub(crate) fn switch_to_borrowed_id(&mut self) {
        if !self.writer_ids.has_borrowed || !self.initial_sync.is_complete() || self.is_stopping() {
            return;
        }
        let last_seq = self.replica.last_seq();
        if self.replica.is_merging || self.peers.count_acked(last_seq) < self.peers.len().max(1) {
            return;
        }
        self.writer_ids.has_borrowed = false;
        let Some(borrowed) = self.take_spare_id() else { return };
        let mut spare = Some(borrowed);
        if borrowed.number >= last_seq {
            spare = self.replica.continue_writer_id(borrowed);
            self.counters.change_writer(&self.replica);
            self.peers.forget_acks();
        }
        self.writer_ids.spare.extend(spare.map(|last| (last.writer, last.number)));
    }

    /// Gives up a spare id whose changes this node has all seen. The most used id comes first,
    /// because most counters already have an entry for it.
    pub(crate) fn take_spare_id(&mut self) -> Option<ChangeId> {
        let seen = self.replica.seen();
        let usable =
            self.writer_ids.spare.iter().map(to_change_id).filter(|last| is_last(seen, *last));
        let last = usable.max_by_key(|last| last.number)?;
        self.writer_ids.spare.remove(&last.writer);
        Some(last)
    }

    /// Takes ownership of an id whose changes this node has yet to fetch.
    pub(crate) fn add_unfetched_id(&mut self, last: ChangeId) {
        self.writer_ids.has_borrowed = true;
        self.writer_ids.spare.insert(last.writer, last.number);
    }

    /// Takes ownership of ids, and drops those whose last change this node lacks. Returns `false`
    /// if this node has stopped, in which case the sender still owns them.
    pub(crate) fn accept_ids(&mut self, ids: &[ChangeId]) -> bool {
        if self.writer_ids.is_retired {
            return false;
        }
        let seen = self.replica.seen();
        let local = self.replica.writer();
        let usable = ids.iter().filter(|last| last.writer != local && is_last(seen, **last));
        self.writer_ids.spare.extend(usable.map(|last| (last.writer, last.number)));
        true
    }

    /// Gives up all spare ids.
    pub(crate) fn take_spare_ids(&mut self) -> Vec<ChangeId> {
        std::mem::take(&mut self.writer_ids.spare).iter().map(to_change_id).collect()
    }

    /// Gives up all ids, including the one in use. Any later change is made under `new_writer_id`.
    pub(crate) fn retire_ids(&mut self, new_writer_id: u64) -> Vec<ChangeId> {
        if std::mem::replace(&mut self.writer_ids.is_retired, true) {
            return Vec::new();
        }
        let local = self.replica.continue_writer_id(ChangeId { writer: new_writer_id, number: 0 });
        self.counters.change_writer(&self.replica);
        self.take_spare_ids().into_iter().chain(local).collect()
    }

    /// The ids that this node owns. `None` while it is starting or stopping, because an id may be
    /// in flight then.
    pub(crate) fn owned_ids(&self) -> Option<Vec<u64>> {
        let ids = self.writer_ids.spare.keys().copied().chain([self.replica.writer()]);
        (self.initial_sync.is_complete() && !self.is_stopping()).then(|| ids.collect())
    }

    /// Estimates how many ids no node owns, given that this node has all the spare ones.
    pub(crate) fn count_abandoned_ids(&self) -> usize {
        let owned = self.writer_ids.spare.len() + self.peers.len() + 1;
        self.replica.seen().len().saturating_sub(owned)
    }

    /// Takes ownership of the ids in `seen_snapshot` that are not `owned`, and have made no change
    /// since. Returns their number.
    pub(crate) fn reclaim_ids(&mut self, seen_snapshot: &Seen, owned: &BTreeSet<u64>) -> usize {
        let abandoned = seen_snapshot.iter().filter(|(writer, _)| !owned.contains(writer));
        let ids: Vec<_> = abandoned.map(|(writer, number)| ChangeId { writer, number }).collect();
        let before = self.writer_ids.spare.len();
        self.accept_ids(&ids);
        self.writer_ids.spare.len() - before
    }
}

fn to_change_id((&writer, &number): (&u64, &u64)) -> ChangeId {
    ChangeId { writer, number }
}

/// Whether `last` is the last change seen from its writer, and its sequence cannot overflow.
fn is_last(seen: &Seen, last: ChangeId) -> bool {
    seen.last(last.writer) == last.number && (1..u64::MAX / 2).contains(&last.number)
}
