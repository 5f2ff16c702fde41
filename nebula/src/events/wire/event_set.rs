//! A set of events of several publishers: [`EventSet`].

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A set of events, as disjoint ranges of the sequence numbers of each publisher run.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "Vec<(u64, u64, u64)>", into = "Vec<(u64, u64, u64)>")]
pub struct EventSet {
    /// The end of each range, by its run and its start.
    ends: BTreeMap<(u64, u64), u64>,
}

impl EventSet {
    /// Adds events of a run.
    pub fn insert(&mut self, run: u64, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }

        // Absorb each range that overlaps or touches the new one, from the highest down.
        while let Some((&(_, other_start), &other_end)) =
            self.ends.range((run, 0)..=(run, end)).next_back()
            && other_end >= start
        {
            self.ends.remove(&(run, other_start));
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.ends.insert((run, start), end);
    }

    /// Removes events of a run. Returns how many of them the set had.
    pub fn remove(&mut self, run: u64, Range { start, end }: Range<u64>) -> u64 {
        let mut removed = 0;
        // Take out each overlapping range, and put back its parts outside `start..end`.
        while start < end
            && let Some((&(_, other_start), &other_end)) =
                self.ends.range((run, 0)..(run, end)).next_back()
            && other_end > start
        {
            self.ends.remove(&(run, other_start));
            removed += other_end.min(end) - other_start.max(start);
            if other_start < start {
                self.ends.insert((run, other_start), start);
            }
            if other_end > end {
                self.ends.insert((run, end), other_end);
            }
        }
        removed
    }

    /// Whether the set has this event.
    pub fn contains(&self, run: u64, seq: u64) -> bool {
        self.ends.range((run, 0)..=(run, seq)).next_back().is_some_and(|(_, end)| seq < *end)
    }

    /// Adds the events of `other`.
    pub fn merge(&mut self, other: &Self) {
        other.ranges().for_each(|(run, range)| self.insert(run, range));
    }

    /// The ranges with their runs, in ascending order.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = (u64, Range<u64>)> {
        self.ends.iter().map(|(&(run, start), &end)| (run, start..end))
    }

    /// The lowest sequence number of a run.
    pub fn first(&self, run: u64) -> Option<u64> {
        self.ends.range((run, 0)..=(run, u64::MAX)).next().map(|((_, start), _)| *start)
    }

    /// The events of these runs.
    #[must_use]
    pub fn with_runs(&self, runs: &[u64]) -> Self {
        let ranges = runs.iter().flat_map(|run| self.ends.range((*run, 0)..=(*run, u64::MAX)));
        Self { ends: ranges.map(|(key, end)| (*key, *end)).collect() }
    }

    /// The number of events.
    pub fn count(&self) -> u64 {
        self.ranges().map(|(_, range)| range.end - range.start).fold(0, u64::saturating_add)
    }
}

impl From<Vec<(u64, u64, u64)>> for EventSet {
    fn from(ranges: Vec<(u64, u64, u64)>) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|(run, start, end)| set.insert(run, start..end));
        set
    }
}

impl From<EventSet> for Vec<(u64, u64, u64)> {
    fn from(set: EventSet) -> Self {
        set.ranges().map(|(run, range)| (run, range.start, range.end)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_behave_like_a_set_of_numbers(
            steps in prop::collection::vec((any::<bool>(), 0..2_u64, 0..30_u64, 0..30_u64), 0..40)
        ) {
            let mut set = EventSet::default();
            let mut model = BTreeSet::new();
            for (is_insert, run, start, end) in steps {
                let events = (start..end).map(|number| (run, number));
                if is_insert {
                    set.insert(run, start..end);
                    model.extend(events);
                } else {
                    let removed = events.filter(|event| model.remove(event)).count();
                    prop_assert_eq!(set.remove(run, start..end), removed as u64);
                }
                let events = set.ranges().flat_map(|(run, range)| range.map(move |it| (run, it)));
                prop_assert!(events.eq(model.iter().copied()));
            }
        }
    }
}
