//! What one node has that another one lacks.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::super::encoded::Encoded;
use super::removals::Removal;
use super::versions::{ChangeId, ObjectId, Seen, ValuePlace, Version};

/// The changes from one state to another.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Delta {
    /// What its receiver must have seen.
    pub(super) since: Seen,
    /// What it has seen afterwards.
    pub(super) until: Seen,
    /// The objects of the values.
    pub(super) objects: Vec<ObjectId>,
    pub(super) values: Vec<DeltaValue>,
    pub(super) removed: Removed,
}

/// What a value or a removal needs in a message, besides its key and value.
pub(super) const VALUE_BYTES: usize = 64;

impl Delta {
    /// About the length of its encoding.
    pub(super) fn bytes(&self) -> usize {
        let values =
            self.values.iter().map(|DeltaValue(_, key, .., value)| key.len() + value.len());
        let removed = match &self.removed {
            Removed::These(removals) => removals.len(),
            Removed::AllBut(changes) => changes.len(),
        };
        values.sum::<usize>() + VALUE_BYTES * (self.values.len() + removed)
    }
}

/// A value: the position of its object, its key, its change and time, and the value itself.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct DeltaValue(
    pub(super) u32,
    pub(super) Encoded,
    pub(super) ChangeId,
    pub(super) u64,
    pub(super) Encoded,
);

/// Which values do not exist any more.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) enum Removed {
    /// These.
    These(Vec<Removal>),
    /// Of all that were seen, those that are neither in this list nor among the values of the delta.
    AllBut(Vec<ChangeId>),
}

/// Values for a delta, with each object once.
#[derive(Default)]
pub(super) struct DeltaBuilder<'s> {
    positions: BTreeMap<&'s ObjectId, u32>,
    values: Vec<DeltaValue>,
}

impl<'s> DeltaBuilder<'s> {
    pub(super) fn add(&mut self, place: &'s ValuePlace, version: &Version) {
        let next = self.positions.len() as u32;
        let object = *self.positions.entry(&place.object).or_insert(next);
        let Version { change, time, value } = version.clone();
        self.values.push(DeltaValue(object, place.key.clone(), change, time, value));
    }

    pub(super) fn into_delta(self, since: Seen, until: Seen, removed: Removed) -> Delta {
        let mut objects: Vec<_> = self.positions.into_iter().collect();
        objects.sort_unstable_by_key(|(_, position)| *position);
        let objects = objects.into_iter().map(|(object, _)| object.clone()).collect();
        Delta { since, until, objects, values: self.values, removed }
    }
}
