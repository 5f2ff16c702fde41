//! The delta-state CRDT behind counters, registers, sets and maps.
//!
//! Each change has an id, and a node knows which changes it has seen. A write replaces all values
//! of its key that the node had at that time. A value exists on a node if and only if the node has
//! seen the change that wrote it, and no change that replaced it. So nodes that have seen the same
//! changes converge, regardless of reordering and duplication, and removed values leave nothing
//! behind.
//!
//! This is an observed-remove map without tombstones: a [`ChangeId`] is a dot, and [`Seen`] a
//! version vector.

use super::removals::RemovalLog;
use super::store::{VersionStore, accounted_bytes};
use super::versions::{
    ChangeId, Delta, DeltaBuilder, Removal, Removed, Seen, VALUE_OVERHEAD_BYTES, ValueLocation,
    Version,
};
use crate::state::encoded::Encoded;
use crate::state::{MAX_BYTES, SharedError};

/// The maximum size of a node's changes that are pushed in one message.
const MAX_PUSH_BYTES: usize = if cfg!(test) { 1024 } else { 1 << 20 };

/// A node's replica of all counters, registers, sets and maps.
#[derive(Debug)]
pub(crate) struct Replica {
    /// The id under which this node writes.
    writer: u64,
    /// The number of the last change that an earlier node made under this id.
    last_inherited_seq: u64,
    pub(super) seen: Seen,
    pub(super) removals: RemovalLog,
    /// Whether a [merge](super::merge) is in progress.
    pub(super) is_merging: bool,
    pub(crate) store: VersionStore,
}

impl Replica {
    pub(crate) fn new(writer: u64) -> Self {
        let seen = Seen::default();
        let removals = RemovalLog::default();
        let store = VersionStore::default();
        Self { writer, last_inherited_seq: 0, seen, removals, is_merging: false, store }
    }

    /// The id under which this node writes.
    pub(crate) fn writer(&self) -> u64 {
        self.writer
    }

    pub(crate) fn seen(&self) -> &Seen {
        &self.seen
    }

    /// The sequence number of the last change under this node's id.
    pub(crate) fn last_seq(&self) -> u64 {
        self.seen.last(self.writer)
    }

    /// Takes over the id of the writer whose `last` change this node has seen, and renumbers the
    /// local changes to follow that change. No local change may have left this node.
    pub(crate) fn adopt_writer_id(&mut self, last: ChangeId) {
        let provisional = std::mem::replace(&mut self.writer, last.writer);
        self.last_inherited_seq = last.number;
        let Some(count) = self.seen.remove(provisional) else { return };
        let rename = |change: ChangeId| {
            if change.writer != provisional {
                return change;
            }
            ChangeId { writer: last.writer, number: last.number + change.number }
        };
        let written = self.store.written_after(provisional, 0);
        let written: Vec<_> =
            written.map(|(location, old)| (location.clone(), old.clone())).collect();
        for (location, old) in written {
            let change = old.change;
            self.store.add(location, Version { change: rename(change), ..old });
            self.store.remove(change);
        }
        self.removals.rename(provisional, rename);
        self.seen.add(last.writer, last.number + count);
    }

    /// Makes further changes follow `inherited`, whose number is 0 for an unused id. Returns the last
    /// change under the former id.
    pub(crate) fn continue_writer_id(&mut self, inherited: ChangeId) -> Option<ChangeId> {
        let last = ChangeId { writer: self.writer, number: self.last_seq() };
        self.writer = inherited.writer;
        self.last_inherited_seq = inherited.number;
        (last.number > 0).then_some(last)
    }

    /// See [`RemovalLog::trim`].
    pub(crate) fn trim_removals(&mut self) {
        self.removals.trim(self.store.len());
    }

    /// The number of writers, values and removals that the replica holds.
    #[cfg(test)]
    pub(crate) fn footprint(&self) -> usize {
        self.seen.len() + self.store.len() + self.removals.len()
    }

    /// Sets the value of a key at the time `now`, in milliseconds since the Unix epoch.
    pub(crate) fn put(
        &mut self,
        location: ValueLocation,
        now: u64,
        value: Encoded,
    ) -> Result<(), SharedError> {
        let replaced_versions = self.store.objects.get(&*location.object, &location.key).iter();
        let replaced_bytes =
            replaced_versions.map(|version| accounted_bytes(&location, &version.value)).sum();
        let added = accounted_bytes(&location, &value).saturating_sub(replaced_bytes);
        if added > 0 && self.store.bytes() + added > MAX_BYTES {
            return Err(SharedError::Full { limit: MAX_BYTES });
        }
        self.put_unlimited(location, now, value);
        Ok(())
    }

    /// Sets the value of a key, ignoring the size limit.
    pub(crate) fn put_unlimited(&mut self, location: ValueLocation, now: u64, value: Encoded) {
        let change = self.begin_change();
        let replaced = self.change_ids(&location);
        // Add the new value first, so that watchers never see the key as removed.
        self.store.add(location, Version { change, time: now, value });
        self.replace(change, replaced);
    }

    /// Removes a key. Returns whether it was present.
    pub(crate) fn remove(&mut self, location: &ValueLocation) -> bool {
        let removed = self.change_ids(location);
        if removed.is_empty() {
            return false;
        }
        let change = self.begin_change();
        self.replace(change, removed);
        true
    }

    /// Removes the values of a key that other nodes wrote before `time`.
    pub(crate) fn remove_older(&mut self, location: &ValueLocation, time: u64) {
        let is_local = |change: ChangeId| {
            change.writer == self.writer && change.number > self.last_inherited_seq
        };
        let versions = self.store.objects.get(&*location.object, &location.key).iter();
        let older = versions.filter(|version| version.time < time && !is_local(version.change));
        let older = Vec::from_iter(older.map(|version| version.change));
        if !older.is_empty() {
            let change = self.begin_change();
            self.replace(change, older);
        }
    }

    /// Removes the concurrent versions that lose against this node's writes. No read changes.
    ///
    /// A write before the initial sync replaces nothing, so without this, a node that writes a key
    /// at each start would add a version each time.
    pub(crate) fn remove_overwritten(&mut self) {
        let local = self.store.written_after(self.writer, self.last_inherited_seq);
        let losers = local.flat_map(|(location, local)| {
            let versions = self.store.objects.get(&*location.object, &location.key).iter();
            versions
                .filter(move |version| version.change != local.change && local.wins_over(version))
        });
        let losers = Vec::from_iter(losers.map(|version| version.change));
        if !losers.is_empty() {
            let change = self.begin_change();
            self.replace(change, losers);
        }
    }

    fn begin_change(&mut self) -> ChangeId {
        let change = ChangeId { writer: self.writer, number: self.last_seq() + 1 };
        self.seen.add(change.writer, change.number);
        change
    }

    fn change_ids(&self, location: &ValueLocation) -> Vec<ChangeId> {
        let versions = self.store.objects.get(&*location.object, &location.key);
        versions.iter().map(|version| version.change).collect()
    }

    fn replace(&mut self, by: ChangeId, replaced: Vec<ChangeId>) {
        for of in replaced {
            self.store.remove(of);
            self.removals.add(Removal { by, of }, self.store.len());
        }
    }

    /// This node's own changes after the sequence number `after`. `None` if they are too large or
    /// some removals may have been discarded, in which case the peer needs a
    /// [`delta`](Self::delta).
    pub(crate) fn local_changes(&self, after: u64) -> Option<Delta> {
        let mut values = DeltaBuilder::default();
        let mut bytes = 0;
        for (location, version) in self.store.written_after(self.writer, after) {
            bytes += VALUE_OVERHEAD_BYTES + location.key.len() + version.value.len();
            if bytes > MAX_PUSH_BYTES {
                return None;
            }
            values.add(location, version);
        }
        let removals = self.removals.for_writer(self.writer, after, self.last_seq())?;
        if bytes + VALUE_OVERHEAD_BYTES * removals.len() > MAX_PUSH_BYTES {
            return None;
        }
        let mut since = Seen::default();
        let mut until = Seen::default();
        since.add(self.writer, after);
        until.add(self.writer, self.last_seq());
        Some(values.into_delta(since, until, Removed::These(removals)))
    }
}
