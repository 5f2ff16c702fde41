//! The removal log: for each replaced or removed value, records the change that wrote it and the
//! change that removed it.
//!
//! A node that has seen a change has also seen all values that the change removed, so these pairs
//! are all that must be sent besides values. Old pairs are discarded. A node that needs a discarded
//! pair is sent the list of all live values instead.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use super::versions::{ChangeId, Removal, Seen};

/// The log capacity for this many values: one removal per value, and at least 16,384. Tests use a
/// tiny capacity, so that they often hit discarded removals.
fn max_removals(value_count: usize) -> usize {
    if cfg!(test) { 4 } else { value_count.max(16 << 10) }
}

/// The most removals that one [trim](RemovalLog::trim) discards, because readers wait meanwhile.
const MAX_TRIMMED: usize = 16 << 10;

/// The two changes of a removal, in either order.
type Pair = (ChangeId, ChangeId);

/// The bounded log of removals.
#[derive(Debug, Default)]
pub(crate) struct RemovalLog {
    by_remover: BTreeSet<Pair>,
    by_removed: BTreeSet<Pair>,
    /// From the oldest to the newest.
    order: VecDeque<Removal>,
    /// The changes for which removals may have been discarded: both the removals that they made,
    /// and those that removed their values.
    discarded: Seen,
    /// The number of removals added since the last trim, and in the period before it.
    recent_add_counts: [usize; 2],
}

impl RemovalLog {
    /// Records a removal. `value_count` is the total number of values.
    pub(crate) fn add(&mut self, removal: Removal, value_count: usize) {
        let Removal { by, of } = removal;
        if !self.by_remover.insert((by, of)) {
            return;
        }
        self.by_removed.insert((of, by));
        self.order.push_back(removal);
        self.recent_add_counts[0] = self.recent_add_counts[0].saturating_add(1);
        if self.order.len() > max_removals(value_count) {
            self.discard_oldest();
        }
    }

    /// Discards the removals from before the last two trims, beyond one per value. Called
    /// periodically, so that the capacity for bursts does not fill up over time.
    pub(crate) fn trim(&mut self, value_count: usize) {
        let [current, previous] = self.recent_add_counts;
        self.recent_add_counts = [0, current];
        let surplus =
            self.order.len().saturating_sub(value_count.max(current.saturating_add(previous)));
        (0..surplus.min(MAX_TRIMMED)).for_each(|_| self.discard_oldest());
        self.order.shrink_to(4 * self.order.len());
    }

    /// The number of removals.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Gives the changes of `writer` the ids that `rename` returns.
    pub(crate) fn rename(&mut self, writer: u64, rename: impl Fn(ChangeId) -> ChangeId) {
        for removal in self.order.iter_mut().filter(|removal| removal.by.writer == writer) {
            let Removal { by, of } = *removal;
            self.by_remover.remove(&(by, of));
            self.by_removed.remove(&(of, by));
            let by = rename(by);
            let of = rename(of);
            self.by_remover.insert((by, of));
            self.by_removed.insert((of, by));
            *removal = Removal { by, of };
        }
        if let Some(number) = self.discarded.remove(writer) {
            let last = rename(ChangeId { writer, number });
            self.discarded.add(last.writer, last.number);
        }
    }

    fn discard_oldest(&mut self) {
        if let Some(Removal { by, of }) = self.order.pop_front() {
            self.by_remover.remove(&(by, of));
            self.by_removed.remove(&(of, by));
            self.discarded.add(by.writer, by.number);
            self.discarded.add(of.writer, of.number);
        }
    }

    /// Marks the removals of all changes in `seen` as possibly unknown.
    pub(crate) fn mark_discarded(&mut self, seen: &Seen) {
        self.discarded.add_all(seen);
    }

    /// Returns where to split the range `(after, until]` so that [`for_writer`](Self::for_writer)
    /// returns about `count` removals of each kind for the first part.
    pub(crate) fn chunk_end(&self, writer: u64, after: u64, until: u64, count: usize) -> u64 {
        let end = |pairs: &BTreeSet<Pair>| {
            pairs
                .range(pair_range(writer, after, until))
                .nth(count)
                .map_or(until, |(change, _)| change.number)
        };
        end(&self.by_remover).min(end(&self.by_removed))
    }

    /// The removals made by a writer's changes in this range, and the removals of their values.
    /// `None` if some may have been discarded.
    pub(crate) fn for_writer(&self, writer: u64, after: u64, until: u64) -> Option<Vec<Removal>> {
        if after < self.discarded.last(writer) {
            return None;
        }
        let range = pair_range(writer, after, until);
        let by = self.by_remover.range(range).map(|&(by, of)| Removal { by, of });
        let of = self.by_removed.range(range).map(|&(of, by)| Removal { by, of });
        Some(by.chain(of).collect())
    }
}

/// The bounds of the pairs whose first change is by `writer`, with a number in `(after, until]`.
fn pair_range(writer: u64, after: u64, until: u64) -> (Bound<Pair>, Bound<Pair>) {
    let greatest = ChangeId { writer: u64::MAX, number: u64::MAX };
    let last_of = |number| (ChangeId { writer, number }, greatest);
    (Bound::Excluded(last_of(after)), Bound::Included(last_of(until.max(after))))
}
