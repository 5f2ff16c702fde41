//! Change ids (dots), version vectors and deltas.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::state::encoded::Encoded;

/// A dot: identifies a change by its writer and its number among that writer's changes.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct ChangeId {
    /// The [writer id](super::writer_ids), which only one node at a time writes under.
    pub(crate) writer: u64,
    /// The sequence number, starting at 1.
    pub(crate) number: u64,
}

/// Records that one change removed the value of another.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Removal {
    pub(crate) by: ChangeId,
    pub(crate) of: ChangeId,
}

/// A version vector: the highest sequence number seen from each writer.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Seen(BTreeMap<u64, u64>);

impl Seen {
    /// The sequence number of the last change seen from this writer, or 0 if there is none.
    pub(crate) fn last(&self, writer: u64) -> u64 {
        self.0.get(&writer).copied().unwrap_or(0)
    }

    pub(crate) fn contains(&self, change: ChangeId) -> bool {
        change.number <= self.last(change.writer)
    }

    /// Whether this version vector includes everything in `other`.
    pub(crate) fn contains_all(&self, other: &Self) -> bool {
        other.iter().all(|(writer, number)| number <= self.last(writer))
    }

    /// Marks the changes of `writer` up to this number as seen.
    pub(crate) fn add(&mut self, writer: u64, number: u64) {
        let last = self.0.entry(writer).or_default();
        *last = number.max(*last);
    }

    /// Removes the entry of `writer`, and returns its sequence number.
    pub(crate) fn remove(&mut self, writer: u64) -> Option<u64> {
        self.0.remove(&writer)
    }

    /// Merges `other` into this version vector.
    pub(crate) fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(writer, number)| self.add(writer, number));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(&writer, &number)| (writer, number))
    }

    /// This version vector without the entry of `writer`.
    pub(crate) fn without_writer(&self, writer: u64) -> Self {
        Self(self.iter().filter(|(other, _)| *other != writer).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// A hash that almost certainly differs for different version vectors.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mix = |hash: u64, number: u64| {
            (hash.rotate_left(5) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let all = self.iter();
        let hash = all.fold(0, |hash, (writer, number)| mix(mix(hash, writer), number));
        hash ^ hash >> 32
    }
}

/// A kind of object. Objects of different kinds may have the same name. Unknown kinds from later
/// versions are stored and forwarded like known ones.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Kind(u8);

impl Kind {
    pub(crate) const COUNTER: Self = Self(0);
    pub(crate) const REGISTER: Self = Self(1);
    pub(crate) const SET: Self = Self(2);
    pub(crate) const MAP: Self = Self(3);
}

/// The identity of an object.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct ObjectId {
    pub(crate) kind: Kind,
    pub(crate) name: String,
}

/// The location of a value.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ValueLocation {
    pub(crate) object: Arc<ObjectId>,
    pub(crate) key: Encoded,
}

/// A value that was written.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Version {
    pub(crate) change: ChangeId,
    /// The writer's wall-clock time, in milliseconds since the Unix epoch.
    pub(crate) time: u64,
    pub(crate) value: Encoded,
}

impl Version {
    /// Whether this version wins over a concurrent one: last writer wins by wall clock, and the
    /// smaller writer id breaks ties.
    pub(crate) fn wins_over(&self, other: &Self) -> bool {
        (self.time, other.change) > (other.time, self.change)
    }
}

/// The changes from one state to another.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Delta {
    /// The version vector that the receiver must already include.
    pub(crate) since: Seen,
    /// The version vector that the receiver includes after the merge.
    pub(crate) until: Seen,
    /// The objects that the values belong to.
    pub(crate) objects: Vec<ObjectId>,
    pub(crate) values: Vec<DeltaValue>,
    pub(crate) removed: Removed,
}

/// The message overhead of a value or a removal, besides its key and value.
pub(crate) const VALUE_OVERHEAD_BYTES: usize = 64;

impl Delta {
    /// The number of its values and removals.
    pub(crate) fn len(&self) -> usize {
        let removed = match &self.removed {
            Removed::These(removals) => removals.len(),
            Removed::AllBut(changes) => changes.len(),
        };
        self.values.len() + removed
    }

    /// The approximate encoded size.
    pub(crate) fn bytes(&self) -> usize {
        let values =
            self.values.iter().map(|DeltaValue(_, key, .., value)| key.len() + value.len());
        values.sum::<usize>() + VALUE_OVERHEAD_BYTES * self.len()
    }
}

/// A value in a delta: its object index, key, change id and timestamp, and the value itself.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct DeltaValue(
    pub(crate) u32,
    pub(crate) Encoded,
    pub(crate) ChangeId,
    pub(crate) u64,
    pub(crate) Encoded,
);

/// The values that were removed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Removed {
    /// An explicit list of removals.
    These(Vec<Removal>),
    /// Every seen value that is neither in this list nor among the values of the delta.
    AllBut(Vec<ChangeId>),
}

/// Collects the values of a delta, deduplicating their objects.
#[derive(Debug, Default)]
pub(crate) struct DeltaBuilder {
    object_indices: BTreeMap<Arc<ObjectId>, u32>,
    values: Vec<DeltaValue>,
}

impl DeltaBuilder {
    pub(crate) fn reserve(&mut self, values: usize) {
        self.values.reserve(values);
    }

    pub(crate) fn add(&mut self, location: &ValueLocation, version: &Version) {
        let next = self.object_indices.len() as u32;
        let object = *self.object_indices.entry(Arc::clone(&location.object)).or_insert(next);
        let Version { change, time, value } = version.clone();
        self.values.push(DeltaValue(object, location.key.clone(), change, time, value));
    }

    pub(crate) fn into_delta(self, since: Seen, until: Seen, removed: Removed) -> Delta {
        let mut objects: Vec<_> = self.object_indices.into_iter().collect();
        objects.sort_unstable_by_key(|(_, position)| *position);
        let objects = objects.into_iter().map(|(object, _)| Arc::unwrap_or_clone(object)).collect();
        Delta { since, until, objects, values: self.values, removed }
    }
}
