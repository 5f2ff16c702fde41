//! Which change has replaced or removed the value of which other one.
//!
//! A node that has seen a change has also seen all values that it removed. So these pairs are all that must be
//! sent besides values. Old ones are forgotten. A node that lacks a forgotten one is sent the list of all
//! values that still exist.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::versions::{ChangeId, Seen};

/// The number of removals that are kept if there are so many values: as many, and never fewer than 16,384. Tests
/// keep few, so that they often need forgotten ones.
fn max_removals(values: usize) -> usize {
    if cfg!(test) { 4 } else { values.max(16 << 10) }
}

/// One change removed the value of another.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct Removal {
    pub(super) by: ChangeId,
    pub(super) of: ChangeId,
}

/// The removals that are remembered.
#[derive(Debug, Default)]
pub(super) struct RemovalLog {
    by: BTreeSet<(ChangeId, ChangeId)>,
    of: BTreeSet<(ChangeId, ChangeId)>,
    /// From the oldest to the newest.
    order: VecDeque<Removal>,
    /// Of these changes, some removals may be forgotten: both of those they made, and of those that removed
    /// their values.
    forgotten: Seen,
}

impl RemovalLog {
    /// Remembers a removal. `values` is the number of all values.
    pub(super) fn add(&mut self, removal: Removal, values: usize) {
        let Removal { by, of } = removal;
        if !self.by.insert((by, of)) {
            return;
        }
        self.of.insert((of, by));
        self.order.push_back(removal);
        if self.order.len() > max_removals(values)
            && let Some(Removal { by, of }) = self.order.pop_front()
        {
            self.by.remove(&(by, of));
            self.of.remove(&(of, by));
            self.forgotten.add(by.writer, by.number);
            self.forgotten.add(of.writer, of.number);
        }
    }

    /// Of what was seen until now, removals may be unknown.
    pub(super) fn forget(&mut self, seen: &Seen) {
        self.forgotten.add_all(seen);
    }

    /// The removals by the changes of a writer in this range, and of their values. `None` if some may be
    /// forgotten.
    pub(super) fn of_writer(&self, writer: u64, after: u64, until: u64) -> Option<Vec<Removal>> {
        if after < self.forgotten.last(writer) {
            return None;
        }
        let least = ChangeId { writer: 0, number: 0 };
        let range = (ChangeId { writer, number: after + 1 }, least)
            ..(ChangeId { writer, number: until + 1 }, least);
        let by = self.by.range(range.clone()).map(|&(by, of)| Removal { by, of });
        let of = self.of.range(range).map(|&(of, by)| Removal { by, of });
        Some(by.chain(of).collect())
    }
}
