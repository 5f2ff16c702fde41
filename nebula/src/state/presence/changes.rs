//! A compacted change log of this node's entries, which peers replicate by sequence number.
//!
//! Only the newest change of each entry is kept, so a peer that is up to date at sequence number
//! `n` needs exactly the changes after `n`. Tombstones are kept up to a limit. A peer that lacks a
//! discarded tombstone gets a full resync.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::{EntryLocation, PresenceTable, accounted_bytes};
use crate::call::reply::NodeRef;
use crate::state::encoded::Encoded;

/// The number of retained tombstones is capped at the number of live entries or at this value,
/// whichever is greater.
const MIN_TOMBSTONES: usize = if cfg!(test) { 4 } else { 1024 };
/// A batch is closed once it exceeds this many bytes.
const MAX_BATCH_BYTES: usize = if cfg!(test) { 256 } else { 256 << 10 };

/// The changes of this node's entries.
#[derive(Debug, Default)]
pub(super) struct LocalEntries {
    /// The sequence number of the last change.
    last_seq: u64,
    changes: BTreeMap<u64, LocalChange>,
    /// The sequence number of each updated entry's newest change, by id. For an entry that was
    /// never updated, the sequence number equals its id.
    updated: BTreeMap<u64, u64>,
    /// The sequence numbers of the retained tombstones.
    tombstones: VecDeque<u64>,
    /// The sequence number of the last discarded tombstone.
    last_discarded: u64,
}

#[derive(Debug)]
struct LocalChange {
    location: EntryLocation,
    is_removal: bool,
}

/// A batch of one node's changes, sent to a peer.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Batch {
    /// The sequence number that precedes this batch. 0 starts a full resync.
    pub(super) after: u64,
    /// After this batch, the receiver has all changes up to this number.
    pub(super) until: u64,
    pub(super) changes: Vec<EntryChange>,
}

/// A change of an entry.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct EntryChange {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) key: Encoded,
    /// `None` if the entry is removed.
    pub(super) value: Option<Encoded>,
}

impl LocalEntries {
    /// The sequence number of the last change.
    pub(super) fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Adds an entry. Returns its location, with a new id.
    pub(super) fn add(&mut self, name: &Arc<str>, key: Encoded) -> EntryLocation {
        self.last_seq += 1;
        let location = EntryLocation { id: self.last_seq, name: Arc::clone(name), key };
        self.changes
            .insert(self.last_seq, LocalChange { location: location.clone(), is_removal: false });
        location
    }

    /// The location of an entry.
    pub(super) fn location(&self, id: u64) -> Option<&EntryLocation> {
        let seq = self.updated.get(&id).unwrap_or(&id);
        self.changes.get(seq).map(|change| &change.location)
    }

    /// Records that the value of an entry has changed.
    pub(super) fn update(&mut self, id: u64) {
        let seq = self.updated.remove(&id).unwrap_or(id);
        let Some(change) = self.changes.remove(&seq) else { return };
        self.last_seq += 1;
        self.updated.insert(id, self.last_seq);
        self.changes.insert(self.last_seq, change);
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, id: u64) -> Option<EntryLocation> {
        let seq = self.updated.remove(&id).unwrap_or(id);
        let LocalChange { location, .. } = self.changes.remove(&seq)?;
        self.last_seq += 1;
        self.changes
            .insert(self.last_seq, LocalChange { location: location.clone(), is_removal: true });
        self.tombstones.push_back(self.last_seq);
        let entries = self.changes.len() - self.tombstones.len();
        if self.tombstones.len() > entries.max(MIN_TOMBSTONES)
            && let Some(oldest) = self.tombstones.pop_front()
        {
            self.changes.remove(&oldest);
            self.last_discarded = oldest;
        }
        Some(location)
    }

    /// The next batch for a peer that has all changes up to the number `after`. `value` reads the
    /// value of an entry.
    pub(super) fn batch(
        &self,
        after: u64,
        value: impl Fn(&EntryLocation) -> Option<Encoded>,
    ) -> Batch {
        let after = if after < self.last_discarded || after > self.last_seq { 0 } else { after };
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut until = self.last_seq;
        for (&seq, LocalChange { location, is_removal }) in self.changes.range(after + 1..) {
            // A peer that starts from scratch needs no tombstones.
            if after == 0 && *is_removal {
                continue;
            }
            if bytes > MAX_BATCH_BYTES {
                until = seq - 1;
                break;
            }
            let value = if *is_removal { None } else { value(location) };
            bytes += accounted_bytes(
                &location.name,
                &location.key,
                value.as_deref().unwrap_or_default(),
            );
            let EntryLocation { id, name, key } = location;
            changes.push(EntryChange { id: *id, name: name.to_string(), key: key.clone(), value });
        }
        Batch { after, until, changes }
    }
}

/// The progress of replicating one peer's entries to this node.
#[derive(Debug, Default)]
pub(super) struct ReceivedEntries {
    /// The last change that is applied to the table.
    applied_seq: u64,
    /// The highest change number that the peer has reported.
    highest_seen_seq: u64,
    /// Whether the table has caught up with the peer at least once.
    pub(super) is_synced: bool,
    /// Entries staged during a full resync. The table keeps the old entries until the resync
    /// completes.
    resync: Option<ResyncEntries>,
}

#[derive(Debug, Default)]
struct ResyncEntries {
    seq: u64,
    bytes: usize,
    entries: BTreeMap<EntryLocation, Encoded>,
}

impl ReceivedEntries {
    /// The sequence number of the last change received.
    pub(super) fn seq(&self) -> u64 {
        self.resync.as_ref().map_or(self.applied_seq, |resync| resync.seq)
    }

    /// Applies a batch from `node`. A batch that is out of sequence is ignored. `last_seq` is the
    /// sender's last change number at send time, and `capacity` the remaining capacity in bytes.
    /// Returns `false` if the batch does not fit.
    pub(super) fn apply_batch(
        &mut self,
        node: &Arc<NodeRef>,
        batch: Option<Batch>,
        last_seq: u64,
        table: &mut PresenceTable,
        capacity: usize,
    ) -> bool {
        // Ignore a delayed message, whose entries are stale.
        if last_seq < self.highest_seen_seq {
            return true;
        }
        self.highest_seen_seq = last_seq;
        if let Some(batch) = batch {
            if batch.after == 0 && self.seq() > 0 {
                self.resync = Some(ResyncEntries::default());
            }
            if batch.after == self.seq() && !self.append(node, batch, table, capacity) {
                return false;
            }
        }
        if self.seq() == last_seq {
            self.is_synced = true;
            self.apply_resync(node, table);
        }
        true
    }

    fn append(
        &mut self,
        node: &Arc<NodeRef>,
        batch: Batch,
        table: &mut PresenceTable,
        capacity: usize,
    ) -> bool {
        let change_bytes = |change: &EntryChange| {
            change
                .value
                .as_ref()
                .map_or(0, |value| accounted_bytes(&change.name, &change.key, value))
        };
        let bytes = batch.changes.iter().map(change_bytes).sum::<usize>();
        if bytes + self.resync.as_ref().map_or(0, |resync| resync.bytes) > capacity {
            return false;
        }
        match &mut self.resync {
            Some(resync) => {
                resync.seq = batch.until;
                resync.bytes += bytes;
            }
            None => self.applied_seq = batch.until,
        }
        for EntryChange { id, name, key, value } in batch.changes {
            let location = EntryLocation { id, name: name.into(), key };
            match (&mut self.resync, value) {
                (Some(resync), Some(value)) => drop(resync.entries.insert(location, value)),
                (Some(resync), None) => drop(resync.entries.remove(&location)),
                (None, Some(value)) => table.put(&location, node, value),
                (None, None) => table.remove(&location, node),
            }
        }
        true
    }

    /// Replaces the peer's entries in the table with those of the completed resync.
    fn apply_resync(&mut self, node: &Arc<NodeRef>, table: &mut PresenceTable) {
        let Some(ResyncEntries { seq, entries, .. }) = self.resync.take() else { return };
        self.applied_seq = seq;
        table.retain(node, |location| entries.contains_key(location));
        for (location, value) in entries {
            table.put(&location, node, value);
        }
    }
}
