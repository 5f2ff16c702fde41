//! A position in the events of several publishers: [`EventCursor`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A position in the events of several publishers: the next sequence number of each publisher run.
///
/// Positions only advance. Beyond [`MAX_RUNS`](Self::MAX_RUNS), the runs that have not advanced for
/// the longest time are evicted.
///
/// ```
/// let mut cursor = nebula::extend::events::EventCursor::default();
/// assert!(cursor.advance(7, 3));
/// assert!(!cursor.advance(7, 2));
/// assert_eq!((cursor.get(7), cursor.get(8)), (Some(3), None));
/// ```
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct EventCursor {
    runs: BTreeMap<u64, RunPosition>,
    /// A logical clock that orders the runs for eviction.
    clock: u64,
}

#[derive(Clone, Copy, Debug)]
struct RunPosition {
    next: u64,
    last_advanced_at: u64,
}

impl EventCursor {
    /// The maximum number of runs.
    pub const MAX_RUNS: usize = 4096;

    /// The next sequence number of a run, if the cursor has the run.
    pub fn get(&self, run: u64) -> Option<u64> {
        self.runs.get(&run).map(|position| position.next)
    }

    /// Whether the event with this sequence number is before the cursor.
    pub fn is_past(&self, run: u64, number: u64) -> bool {
        self.get(run).is_some_and(|next| number < next)
    }

    /// Moves a run forward to `next`. Returns `false` if it is already there or further.
    pub fn advance(&mut self, run: u64, next: u64) -> bool {
        if self.get(run).is_some_and(|known| known >= next) {
            return false;
        }
        self.clock += 1;
        self.runs.insert(run, RunPosition { next, last_advanced_at: self.clock });
        if self.runs.len() > Self::MAX_RUNS {
            // Evict in bulk, so that the cost per run is constant.
            for (run, _) in self.positions().into_iter().take(Self::MAX_RUNS / 8) {
                self.runs.remove(&run);
            }
        }
        true
    }

    /// Advances each run to its position in `other`.
    pub fn merge(&mut self, other: &Self) {
        for (run, next) in other.positions() {
            self.advance(run, next);
        }
    }

    /// The runs in which this cursor is ahead of `other`.
    pub fn ahead_of(&self, other: &Self) -> Self {
        let mut ahead = self.clone();
        ahead.runs.retain(|run, own| other.get(*run).is_none_or(|next| next < own.next));
        ahead
    }

    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Whether a missing run may have been evicted.
    pub(crate) fn may_have_evicted(&self) -> bool {
        self.runs.len() > Self::MAX_RUNS - Self::MAX_RUNS / 8
    }

    /// Whether the cursor has no run.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Each run with its next sequence number, least recently advanced first.
    pub fn positions(&self) -> Vec<(u64, u64)> {
        let mut runs = Vec::from_iter(&self.runs);
        runs.sort_unstable_by_key(|(_, position)| position.last_advanced_at);
        runs.into_iter().map(|(run, position)| (*run, position.next)).collect()
    }
}

impl FromIterator<(u64, u64)> for EventCursor {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(positions: I) -> Self {
        let mut cursor = Self::default();
        for (run, next) in positions {
            cursor.advance(run, next);
        }
        cursor
    }
}

impl From<Vec<(u64, u64)>> for EventCursor {
    fn from(positions: Vec<(u64, u64)>) -> Self {
        Self::from_iter(positions)
    }
}

impl From<EventCursor> for Vec<(u64, u64)> {
    fn from(cursor: EventCursor) -> Self {
        cursor.positions()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_runs_are_evicted_before_an_active_one() {
        let mut cursor = EventCursor::default();
        for run in 1..50_000 {
            cursor.advance(run, 1);
            cursor.advance(0, run / 1000 + 1);
        }
        assert!(cursor.positions().len() <= EventCursor::MAX_RUNS);
        assert_eq!([0, 1, 49_999].map(|run| cursor.get(run)), [Some(50), None, Some(1)]);
    }

    #[test]
    fn merging_the_difference_catches_up() {
        let mut old = EventCursor::from_iter([(1, 5), (2, 5), (3, 9)]);
        let new = EventCursor::from_iter([(1, 5), (2, 6), (3, 1), (4, 1)]);
        assert_eq!(new.ahead_of(&old).positions(), [(2, 6), (4, 1)]);
        old.merge(&new.ahead_of(&old));
        assert_eq!(old.positions(), [(1, 5), (3, 9), (2, 6), (4, 1)]);
    }
}
