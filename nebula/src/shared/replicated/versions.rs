//! The ids of changes, and which of them a node has seen.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::super::encoded::Encoded;

/// What identifies a change: who made it, and its number among the changes of that writer.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct ChangeId {
    /// A random number for each run of a node, so that no id is ever used twice.
    pub(super) writer: u64,
    /// Counted from 1.
    pub(super) number: u64,
}

/// Up to which number the changes of each writer have been seen.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Seen(BTreeMap<u64, u64>);

impl Seen {
    /// The number of the last change of this writer that was seen; 0 if none was.
    pub(super) fn last(&self, writer: u64) -> u64 {
        self.0.get(&writer).copied().unwrap_or(0)
    }

    pub(super) fn contains(&self, change: ChangeId) -> bool {
        change.number <= self.last(change.writer)
    }

    /// Whether everything that `other` has seen was seen.
    pub(super) fn contains_all(&self, other: &Self) -> bool {
        other.iter().all(|(writer, number)| number <= self.last(writer))
    }

    /// The changes of `writer` up to this number were seen.
    pub(super) fn add(&mut self, writer: u64, number: u64) {
        let last = self.0.entry(writer).or_default();
        *last = number.max(*last);
    }

    /// What `other` has seen was seen.
    pub(super) fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(writer, number)| self.add(writer, number));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(&writer, &number)| (writer, number))
    }

    /// What was seen of other writers.
    pub(super) fn of_others(&self, writer: u64) -> Self {
        Self(self.iter().filter(|(other, _)| *other != writer).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// A number that differs, with near certainty, if something else was seen.
    pub(super) fn fingerprint(&self) -> u64 {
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
pub(super) struct Kind(u8);

impl Kind {
    pub(super) const COUNTER: Self = Self(0);
    pub(super) const REGISTER: Self = Self(1);
    pub(super) const SET: Self = Self(2);
    pub(super) const MAP: Self = Self(3);
}

/// An object.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct ObjectId {
    pub(super) kind: Kind,
    pub(super) name: String,
}

/// Where a value is.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct ValuePlace {
    pub(super) object: Arc<ObjectId>,
    pub(super) key: Encoded,
}

/// A value that was written.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Version {
    pub(super) change: ChangeId,
    /// The time by the clock of the writer, in milliseconds since the Unix epoch.
    pub(super) time: u64,
    pub(super) value: Encoded,
}

impl Version {
    /// Whether this one is shown, if both were written without knowledge of the other: the later one by
    /// the clocks of the writers, and of equally late ones that of the smaller writer.
    pub(super) fn wins_over(&self, other: &Self) -> bool {
        (self.time, other.change) > (other.time, self.change)
    }
}
