//! A node's value store, indexed by object and key, and by the change that wrote each value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::versions::{ChangeId, Kind, ObjectId, ValueLocation, Version};
use crate::state::encoded::Encoded;
use crate::state::objects::ObjectTable;

/// The per-value overhead counted against the size limit, in addition to the name, key and value.
const VALUE_OVERHEAD_BYTES: usize = 64;

/// The values of all objects.
#[derive(Debug, Default)]
pub(crate) struct VersionStore {
    /// A key has several versions if they were written concurrently.
    pub(crate) objects: ObjectTable<Arc<ObjectId>, Vec<Version>>,
    /// The location of each change's live value.
    by_change: BTreeMap<ChangeId, ValueLocation>,
    /// The sums of counters.
    sums: BTreeMap<Arc<ObjectId>, i64>,
    bytes: usize,
    /// The keys that have changed since the last [`take_unsaved`](Self::take_unsaved).
    unsaved: Option<BTreeSet<ValueLocation>>,
    /// During a [copy](super::copy), the values that were removed since its last step.
    pub(super) removed: Option<Vec<(ValueLocation, Version)>>,
}

/// The size of a value, as counted against the limit. Counters are exempt, because their entries
/// cannot be removed.
pub(crate) fn accounted_bytes(location: &ValueLocation, value: &[u8]) -> usize {
    match location.object.kind {
        Kind::COUNTER => 0,
        _ => VALUE_OVERHEAD_BYTES + location.object.name.len() + location.key.len() + value.len(),
    }
}

/// The version that reads return.
fn winner<'v>(versions: impl IntoIterator<Item = &'v Version>) -> Option<&'v Version> {
    versions.into_iter().reduce(|a, b| if b.wins_over(a) { b } else { a })
}

impl VersionStore {
    /// The number of values.
    pub(crate) fn len(&self) -> usize {
        self.by_change.len()
    }

    /// The total accounted size of all values.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether an object other than nebula's own has a value.
    pub(crate) fn has_application_values(&self) -> bool {
        self.by_change.values().any(|location| !location.object.name.starts_with("nebula."))
    }

    /// The sum of a counter.
    pub(crate) fn sum(&self, object: &ObjectId) -> i64 {
        self.sums.get(object).copied().unwrap_or(0)
    }

    /// The value of a key.
    pub(crate) fn get(&self, object: &ObjectId, key: &[u8]) -> Option<&Encoded> {
        winner(self.objects.get(object, key)).map(|version| &version.value)
    }

    /// The winning value among several stored keys that the application considers equal.
    pub(crate) fn get_winner<'k>(
        &self,
        object: &ObjectId,
        keys: impl Iterator<Item = &'k Encoded>,
    ) -> Option<&Encoded> {
        winner(keys.flat_map(|key| self.objects.get(object, key))).map(|version| &version.value)
    }

    /// All keys of an object with their values.
    pub(crate) fn entries(&self, object: &ObjectId) -> impl Iterator<Item = (&Encoded, &Encoded)> {
        let keys = self.objects.keys(object);
        keys.filter_map(|(key, versions)| Some((key, &winner(versions)?.value)))
    }

    /// The changes that have a live value.
    #[cfg(test)]
    pub(crate) fn changes(&self) -> impl Iterator<Item = ChangeId> {
        self.changes_from(Bound::Unbounded)
    }

    /// The changes that have a live value, sorted, starting at `from`.
    pub(crate) fn changes_from(&self, from: Bound<ChangeId>) -> impl Iterator<Item = ChangeId> {
        self.by_change.range((from, Bound::Unbounded)).map(|(change, _)| *change)
    }

    /// The values that a writer wrote after the given change number, oldest first.
    pub(crate) fn written_after(
        &self,
        writer: u64,
        number: u64,
    ) -> impl Iterator<Item = (&ValueLocation, &Version)> {
        let range_start = ChangeId { writer, number: number.saturating_add(1) };
        let range = self.by_change.range(range_start..=ChangeId { writer, number: u64::MAX });
        range.filter_map(|(change, location)| {
            let mut versions = self.objects.get(&*location.object, &location.key).iter();
            versions.find(|version| version.change == *change).map(|version| (location, version))
        })
    }

    /// Adds a version.
    pub(crate) fn add(&mut self, location: ValueLocation, version: Version) {
        self.bytes += accounted_bytes(&location, &version.value);
        self.by_change.insert(version.change, location.clone());
        self.edit(&location, |versions| {
            // Most keys have one version only.
            versions.reserve_exact(1);
            versions.push(version);
        });
    }

    /// Removes the value that a change wrote, if present.
    pub(crate) fn remove(&mut self, change: ChangeId) {
        let Some(location) = self.by_change.remove(&change) else { return };
        let mut removed = None;
        self.edit(&location, |versions| {
            let at = versions.iter().position(|version| version.change == change);
            removed = at.map(|at| versions.swap_remove(at));
        });
        let Some(version) = removed else { return };
        self.bytes -= accounted_bytes(&location, &version.value);
        if let Some(removed) = &mut self.removed {
            removed.push((location, version));
        }
    }

    /// Changes the versions of a key. Notifies watchers if its value has changed.
    fn edit(&mut self, location: &ValueLocation, edit: impl FnOnce(&mut Vec<Version>)) {
        let ValueLocation { object, key } = location;
        let value = |versions: &[Version]| winner(versions).map(|version| version.value.clone());
        let mut before = None;
        let mut after = None;
        self.objects.edit(object, key, |versions| {
            before = value(versions);
            edit(versions);
            after = value(versions);
            before != after
        });
        if object.kind == Kind::COUNTER {
            let number = |value: Option<Encoded>| value.map_or(0, |value| decode_i64(&value));
            let sum = self.sums.entry(Arc::clone(object)).or_default();
            *sum = sum.wrapping_sub(number(before)).wrapping_add(number(after));
        }
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.insert(location.clone());
        }
    }

    /// Starts tracking changes for [`take_unsaved`](Self::take_unsaved). All keys are initially
    /// marked as changed.
    #[cfg(feature = "persist")]
    pub(crate) fn start_dirty_tracking(&mut self) {
        self.unsaved = Some(self.by_change.values().cloned().collect());
    }

    /// Stops tracking changes.
    #[cfg(feature = "persist")]
    pub(crate) fn stop_dirty_tracking(&mut self) {
        self.unsaved = None;
    }

    /// The number of changed keys that have not been taken.
    #[cfg(feature = "persist")]
    pub(crate) fn count_unsaved(&self) -> usize {
        self.unsaved.as_ref().map_or(0, BTreeSet::len)
    }

    /// Takes changed keys with their versions, until only `remaining` are left.
    #[cfg(feature = "persist")]
    pub(crate) fn take_unsaved(&mut self, remaining: usize) -> Vec<(ValueLocation, Vec<Version>)> {
        let Some(unsaved) = &mut self.unsaved else { return Vec::new() };
        let count = unsaved.len().saturating_sub(remaining);
        let read = |location: ValueLocation| {
            let versions = self.objects.get(&*location.object, &location.key).to_vec();
            (location, versions)
        };
        std::iter::from_fn(|| unsaved.pop_first()).take(count).map(read).collect()
    }
}

/// The value of a counter's entry, which is 8 bytes.
pub(crate) fn decode_i64(value: &[u8]) -> i64 {
    value.try_into().map_or(0, i64::from_le_bytes)
}
