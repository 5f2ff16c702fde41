//! The ids of changes, which of them a node has seen, and what one node has that another one lacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::removals::Removal;
use crate::shared::encoded::Encoded;

/// What identifies a change: who made it, and its number among the changes of that writer.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct ChangeId {
    /// A random number for each run of a node, so that no id is ever used twice.
    pub(crate) writer: u64,
    /// Counted from 1.
    pub(crate) number: u64,
}

/// Up to which number the changes of each writer have been seen.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Seen(BTreeMap<u64, u64>);

impl Seen {
    /// The number of the last change of this writer that was seen; 0 if none was.
    pub(crate) fn last(&self, writer: u64) -> u64 {
        self.0.get(&writer).copied().unwrap_or(0)
    }

    pub(crate) fn contains(&self, change: ChangeId) -> bool {
        change.number <= self.last(change.writer)
    }

    /// Whether everything that `other` has seen was seen.
    pub(crate) fn contains_all(&self, other: &Self) -> bool {
        other.iter().all(|(writer, number)| number <= self.last(writer))
    }

    /// The changes of `writer` up to this number were seen.
    pub(crate) fn add(&mut self, writer: u64, number: u64) {
        let last = self.0.entry(writer).or_default();
        *last = number.max(*last);
    }

    /// What `other` has seen was seen.
    pub(crate) fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(writer, number)| self.add(writer, number));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(&writer, &number)| (writer, number))
    }

    /// What was seen of other writers.
    pub(crate) fn of_others(&self, writer: u64) -> Self {
        Self(self.iter().filter(|(other, _)| *other != writer).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// A number that differs, with near certainty, if something else was seen.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mix = |hash: u64, number: u64| {
            (hash.rotate_left(5) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let all = self.iter();
        let hash = all.fold(0, |hash, (writer, number)| mix(mix(hash, writer), number));
        hash ^ hash >> 32
    }
}

/// A kind of objects. Objects of different kinds may have the same name. Kinds of later versions are stored and
/// passed on like those that are known.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Kind(u8);

impl Kind {
    pub(crate) const COUNTER: Self = Self(0);
    pub(crate) const REGISTER: Self = Self(1);
    pub(crate) const SET: Self = Self(2);
    pub(crate) const MAP: Self = Self(3);
}

/// An object.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct ObjectId {
    pub(crate) kind: Kind,
    pub(crate) name: String,
}

/// Where a value is.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ValuePlace {
    pub(crate) object: Arc<ObjectId>,
    pub(crate) key: Encoded,
}

/// A value that was written.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Version {
    pub(crate) change: ChangeId,
    /// The time by the clock of the writer, in milliseconds since the Unix epoch.
    pub(crate) time: u64,
    pub(crate) value: Encoded,
}

impl Version {
    /// Whether this one is shown, if both were written without knowledge of the other: the later one by
    /// the clocks of the writers, and of equally late ones that of the smaller writer.
    pub(crate) fn wins_over(&self, other: &Self) -> bool {
        (self.time, other.change) > (other.time, self.change)
    }
}

/// The changes from one state to another.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Delta {
    /// What its receiver must have seen.
    pub(crate) since: Seen,
    /// What it has seen afterwards.
    pub(crate) until: Seen,
    /// The objects of the values.
    pub(crate) objects: Vec<ObjectId>,
    pub(crate) values: Vec<DeltaValue>,
    pub(crate) removed: Removed,
}

/// What a value or a removal needs in a message, besides its key and value.
pub(crate) const VALUE_BYTES: usize = 64;

impl Delta {
    /// The number of its values and removals.
    pub(crate) fn len(&self) -> usize {
        let removed = match &self.removed {
            Removed::These(removals) => removals.len(),
            Removed::AllBut(changes) => changes.len(),
        };
        self.values.len() + removed
    }

    /// About the length of its encoding.
    pub(crate) fn bytes(&self) -> usize {
        let values =
            self.values.iter().map(|DeltaValue(_, key, .., value)| key.len() + value.len());
        values.sum::<usize>() + VALUE_BYTES * self.len()
    }
}

/// A value: the position of its object, its key, its change and time, and the value itself.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct DeltaValue(
    pub(crate) u32,
    pub(crate) Encoded,
    pub(crate) ChangeId,
    pub(crate) u64,
    pub(crate) Encoded,
);

/// Which values do not exist any more.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Removed {
    /// These.
    These(Vec<Removal>),
    /// Of all that were seen, those that are neither in this list nor among the values of the delta.
    AllBut(Vec<ChangeId>),
}

/// Values for a delta, with each object once.
#[derive(Debug, Default)]
pub(crate) struct DeltaBuilder {
    positions: BTreeMap<Arc<ObjectId>, u32>,
    values: Vec<DeltaValue>,
}

impl DeltaBuilder {
    pub(crate) fn reserve(&mut self, values: usize) {
        self.values.reserve(values);
    }

    pub(crate) fn add(&mut self, place: &ValuePlace, version: &Version) {
        let next = self.positions.len() as u32;
        let object = *self.positions.entry(Arc::clone(&place.object)).or_insert(next);
        let Version { change, time, value } = version.clone();
        self.values.push(DeltaValue(object, place.key.clone(), change, time, value));
    }

    pub(crate) fn into_delta(self, since: Seen, until: Seen, removed: Removed) -> Delta {
        let mut objects: Vec<_> = self.positions.into_iter().collect();
        objects.sort_unstable_by_key(|(_, position)| *position);
        let objects = objects.into_iter().map(|(object, _)| Arc::unwrap_or_clone(object)).collect();
        Delta { since, until, objects, values: self.values, removed }
    }
}
