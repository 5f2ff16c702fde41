//! The values of counters, registers, sets and maps on a node, and how they are merged with those of others.
//!
//! Each change has an id, and a node knows which changes it has seen. A write replaces all values of its key
//! that the node had then. A value exists for a node exactly if the node has seen the change that wrote it,
//! and none that replaced it. So nodes that have seen the same have the same values, in whatever order and
//! however often the changes arrived, and nothing is kept of what was removed.
//!
//! In the terms of the literature, this is a delta-state CRDT, an observed-remove map without tombstones: a
//! [`ChangeId`] is a dot, and [`Seen`] a version vector.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::store::{Removal, RemovalLog, VersionStore, cost};
use super::versions::{
    ChangeId, Delta, DeltaBuilder, DeltaValue, ObjectId, Removed, Seen, VALUE_BYTES, ValuePlace,
    Version,
};
use crate::shared::encoded::Encoded;
use crate::shared::{MAX_BYTES, MAX_RECEIVED_BYTES, SharedError};

/// The limit for the number of values and writers together, which also counts what the limit in bytes does not.
const MAX_COUNT: usize = 4 << 20;
/// Up to this size, the changes of a node are sent in one message.
const MAX_PUSH_BYTES: usize = if cfg!(test) { 1024 } else { 1 << 20 };

/// The values of a node.
#[derive(Debug)]
pub(crate) struct Replica {
    /// The random number of this run of the node.
    writer: u64,
    seen: Seen,
    removals: RemovalLog,
    pub(crate) store: VersionStore,
}

/// Why a delta was not merged. Nothing has changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum MergeError {
    /// It builds on changes that were not seen here.
    Behind,
    /// There is no room for it.
    Full,
}

impl Replica {
    pub(crate) fn new(writer: u64) -> Self {
        let (seen, removals, store) =
            (Seen::default(), RemovalLog::default(), VersionStore::default());
        Self { writer, seen, removals, store }
    }

    /// The random number of this run of the node.
    pub(crate) fn writer(&self) -> u64 {
        self.writer
    }

    pub(crate) fn seen(&self) -> &Seen {
        &self.seen
    }

    /// The number of the last change of this run of the node.
    pub(crate) fn last(&self) -> u64 {
        self.seen.last(self.writer)
    }

    /// Sets the value of a key at the time `now`, in milliseconds since the Unix epoch.
    pub(crate) fn put(
        &mut self,
        place: ValuePlace,
        now: u64,
        value: Encoded,
    ) -> Result<(), SharedError> {
        let before = self.store.objects.get(&*place.object, &place.key).iter();
        let before = before.map(|version| cost(&place, &version.value)).sum();
        let added = cost(&place, &value).saturating_sub(before);
        if added > 0 && self.store.bytes() + added > MAX_BYTES {
            return Err(SharedError::Full { limit: MAX_BYTES });
        }
        self.put_unlimited(place, now, value);
        Ok(())
    }

    /// Sets the value of a key, also if there is no room.
    pub(crate) fn put_unlimited(&mut self, place: ValuePlace, now: u64, value: Encoded) {
        let change = self.begin_change();
        let replaced = self.changes_of(&place);
        // First the new value, so that no watcher is told that the key has gone.
        self.store.add(place, Version { change, time: now, value });
        self.replace(change, replaced);
    }

    /// Removes a key. Returns whether it was there.
    pub(crate) fn remove(&mut self, place: &ValuePlace) -> bool {
        let removed = self.changes_of(place);
        if removed.is_empty() {
            return false;
        }
        let change = self.begin_change();
        self.replace(change, removed);
        true
    }

    fn begin_change(&mut self) -> ChangeId {
        let change = ChangeId { writer: self.writer, number: self.last() + 1 };
        self.seen.add(change.writer, change.number);
        change
    }

    fn changes_of(&self, place: &ValuePlace) -> Vec<ChangeId> {
        let versions = self.store.objects.get(&*place.object, &place.key);
        versions.iter().map(|version| version.change).collect()
    }

    fn replace(&mut self, by: ChangeId, replaced: Vec<ChangeId>) {
        for of in replaced {
            self.store.remove(of);
            self.removals.add(Removal { by, of }, self.store.len());
        }
    }

    /// The changes that this node has made after the one with this number. `None` if they are too many, or
    /// are not enough: then the other node needs a [`delta`](Self::delta).
    pub(crate) fn own_changes(&self, after: u64) -> Option<Delta> {
        let (mut values, mut bytes) = (DeltaBuilder::default(), 0);
        for (place, version) in self.store.written_after(self.writer, after) {
            bytes += VALUE_BYTES + place.key.len() + version.value.len();
            if bytes > MAX_PUSH_BYTES {
                return None;
            }
            values.add(place, version);
        }
        let removals = self.removals.of_writer(self.writer, after, self.last())?;
        if bytes + VALUE_BYTES * removals.len() > MAX_PUSH_BYTES {
            return None;
        }
        let (mut since, mut until) = (Seen::default(), Seen::default());
        since.add(self.writer, after);
        until.add(self.writer, self.last());
        Some(values.into_delta(since, until, Removed::These(removals)))
    }

    /// All that this node has seen after `since`. `None` if that is nothing.
    pub(crate) fn delta(&self, since: &Seen) -> Option<Delta> {
        let newer = || self.seen.iter().filter(|&(writer, last)| last > since.last(writer));
        newer().next()?;
        let mut values = DeltaBuilder::default();
        for (writer, _) in newer() {
            let written = self.store.written_after(writer, since.last(writer));
            written.for_each(|(place, version)| values.add(place, version));
        }
        let removals: Option<Vec<_>> = newer()
            .map(|(writer, last)| self.removals.of_writer(writer, since.last(writer), last))
            .collect();
        let removed = removals.map_or_else(
            || Removed::AllBut(self.store.changes().filter(|one| since.contains(*one)).collect()),
            |removals| Removed::These(removals.concat()),
        );
        Some(values.into_delta(since.clone(), self.seen.clone(), removed))
    }

    /// Merges what another node has seen. It may be repeated.
    pub(crate) fn merge(&mut self, delta: Delta) -> Result<(), MergeError> {
        let Delta { since, until, objects, values, removed } = delta;
        let is_known = |change| self.seen.contains(change) || until.contains(change);
        let has_all_seen = match &removed {
            Removed::These(all) => all.iter().all(|one| is_known(one.by) && is_known(one.of)),
            Removed::AllBut(_) => true,
        };
        if !has_all_seen || !self.seen.contains_all(&since) {
            return Err(MergeError::Behind);
        }
        let objects: Vec<_> = objects.into_iter().map(Arc::new).collect();
        let stored = |object: &Arc<ObjectId>| self.store.objects.stored_id(&**object);
        let objects: Vec<_> =
            objects.iter().map(|one| stored(one).unwrap_or_else(|| Arc::clone(one))).collect();
        let values =
            values.into_iter().filter_map(|DeltaValue(object, key, change, time, value)| {
                let object = Arc::clone(objects.get(object as usize)?);
                Some((ValuePlace { object, key }, Version { change, time, value }))
            });
        let mut values: Vec<_> = values.collect();
        // What still exists besides them, if the delta lists it.
        let existing: Option<BTreeSet<_>> = match &removed {
            Removed::These(_) => None,
            Removed::AllBut(others) => {
                let sent = values.iter().map(|(_, version)| version.change);
                Some(others.iter().copied().chain(sent).collect())
            }
        };
        values.retain(|(_, version)| !self.seen.contains(version.change));
        let added = values.iter().map(|(place, version)| cost(place, &version.value));
        let count = self.store.len() + values.len() + self.seen.len() + until.len();
        if self.store.bytes() + added.sum::<usize>() > MAX_RECEIVED_BYTES || count > MAX_COUNT {
            return Err(MergeError::Full);
        }
        // First the new values, so that no watcher is told that a key has gone which was replaced.
        for (place, version) in values {
            self.store.add(place, version);
        }
        if let Some(existing) = existing {
            let is_gone = |change: &ChangeId| until.contains(*change) && !existing.contains(change);
            let gone: Vec<_> = self.store.changes().filter(is_gone).collect();
            for change in gone {
                self.store.remove(change);
            }
            self.removals.forget(&until);
        }
        if let Removed::These(removals) = removed {
            for removal in removals {
                self.store.remove(removal.of);
                self.removals.add(removal, self.store.len());
            }
        }
        self.seen.add_all(&until);
        Ok(())
    }
}
