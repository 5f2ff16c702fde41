//! The position of each queue group in an import.
//!
//! Each worker knows only its own events, so a group gets one again only if it is known to lack it.
//! A reader that stops withdraws the group's backlog, and lists it in its last checkpoint. After a
//! crash, the checkpoint is outdated, and the workers say which of the later events they have.
//! If a worker is gone too, those that it may have had are lost, unless they are idempotent.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;

use nebula::extend::directory::MAX_NAME_BYTES;
use nebula::extend::events::{EventCursor, EventSet, GroupBacklog, WorkerReplies};
use serde::{Deserialize, Serialize};

use super::checkpoint::ReaderState;

/// The maximum number of groups, ranges and workers in a checkpoint, which another cluster sends.
const MAX_ENTRIES: usize = 16_384;
/// Stands for the workers that do not fit, and never replies.
const UNKNOWN_WORKER: u64 = 0;

/// The events that each group has not finished. Of two copies, the later one wins.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct GroupPositions {
    /// The reader that has recorded them.
    pub(super) reader: ReaderState,
    /// Increases with each change.
    version: u64,
    /// The events before this cursor are finished, unless they are in a backlog.
    pub(super) published: EventCursor,
    /// By group, under scoped runs.
    pub(super) backlogs: BTreeMap<String, GroupBacklog>,
}

impl GroupPositions {
    /// Returns whether anything has changed.
    pub(super) fn set(
        &mut self,
        reader: ReaderState,
        published: &EventCursor,
        mut backlogs: BTreeMap<String, GroupBacklog>,
    ) -> bool {
        truncate(&mut backlogs);
        let advanced = published.ahead_of(&self.published);
        let is_changed =
            !advanced.is_empty() || (self.reader, &self.backlogs) != (reader, &backlogs);
        self.published.merge(&advanced);
        self.reader = reader;
        self.backlogs = backlogs;
        self.version = self.version.saturating_add(is_changed.into());
        is_changed
    }

    /// The update for a bridge that has stored `base`.
    pub(super) fn update_since(&self, base: &Self) -> Self {
        let published = self.published.ahead_of(&base.published);
        Self { published, backlogs: self.backlogs.clone(), ..*self }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        if (other.reader, other.version) > (self.reader, self.version) && other.is_within_limits() {
            self.reader = other.reader;
            self.version = other.version;
            self.published.merge(&other.published);
            self.backlogs = other.backlogs.clone();
        }
    }

    fn is_within_limits(&self) -> bool {
        let entries =
            |backlog: &GroupBacklog| 1 + backlog.events.ranges().len() + backlog.workers.len();
        self.backlogs.keys().all(|name| name.len() <= MAX_NAME_BYTES)
            && self.backlogs.values().map(entries).sum::<usize>() <= MAX_ENTRIES
    }
}

/// Shrinks backlogs to the size that other bridges store. A successor counts the omitted events as
/// lost.
pub(super) fn truncate(backlogs: &mut BTreeMap<String, GroupBacklog>) {
    // Each group needs an entry for itself, and may need one for the unknown worker.
    let mut free = MAX_ENTRIES.saturating_sub(2 * backlogs.len());
    for GroupBacklog { workers, .. } in backlogs.values_mut() {
        match free.checked_sub(workers.len()) {
            Some(rest) => free = rest,
            None => *workers = [UNKNOWN_WORKER].into(),
        }
    }
    for GroupBacklog { events, omitted, .. } in backlogs.values_mut() {
        if events.ranges().len() > free {
            let mut kept = EventSet::default();
            events.ranges().take(free).for_each(|(run, range)| kept.insert(run, range));
            *omitted = omitted.saturating_add(events.count() - kept.count());
            *events = kept;
        }
        free -= events.ranges().len();
    }
}

/// Reduces a backlog that a crashed reader may have dispatched to the events that can be replayed.
/// `is_recorded` is whether the checkpoint lists the workers. Returns how many may be lost.
pub(super) fn resolve(
    backlog: &mut GroupBacklog,
    replies: &WorkerReplies,
    is_recorded: bool,
) -> u64 {
    for (run, range) in replies.accepted.ranges() {
        backlog.events.remove(run, range);
    }
    let workers = &replies.is_idempotent;
    let has_replied = |worker| workers.get(worker).is_some_and(Option::is_some);
    let is_known = is_recorded && backlog.workers.iter().chain(workers.keys()).all(has_replied);
    let is_idempotent = workers.values().flatten().copied().min().unwrap_or(backlog.is_idempotent);
    if is_idempotent {
        0
    } else if is_known {
        let forgotten = replies.forgotten.ranges();
        forgotten.map(|(run, range)| backlog.events.remove(run, range)).fold(0, u64::saturating_add)
    } else {
        std::mem::take(&mut backlog.events).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_replayed_only_if_no_unknown_worker_can_have_it_or_it_is_idempotent() {
        let resolve = |workers: &[(u64, Option<bool>)], is_recorded| {
            let events = EventSet::from(vec![(7, 1, 11)]);
            let mut backlog =
                GroupBacklog { events, workers: [1, 2].into(), ..GroupBacklog::default() };
            let accepted = EventSet::from(vec![(7, 1, 3), (7, 5, 6)]);
            let is_idempotent = workers.iter().copied().collect();
            let replies = WorkerReplies { accepted, is_idempotent, ..WorkerReplies::default() };
            let lost = resolve(&mut backlog, &replies, is_recorded);
            (backlog.events.count(), lost)
        };
        let both = [(1, Some(false)), (2, Some(false))];
        assert_eq!(resolve(&both, true), (7, 0));
        assert_eq!(resolve(&both, false), (0, 7));
        assert_eq!(resolve(&both[..1], true), (0, 7));
        assert_eq!(resolve(&[both[0], both[1], (3, None)], true), (0, 7));
        assert_eq!(resolve(&[], true), (0, 7));
        assert_eq!(resolve(&[(2, None), (3, Some(true))], false), (7, 0));
    }

    #[test]
    fn events_that_a_worker_has_forgotten_are_counted_unless_they_are_idempotent() {
        for (is_idempotent, expected) in [(false, (6, 3)), (true, (9, 0))] {
            let events = EventSet::from(vec![(7, 1, 11)]);
            let mut backlog = GroupBacklog { events, ..GroupBacklog::default() };
            let replies = WorkerReplies {
                accepted: EventSet::from(vec![(7, 2, 3)]),
                forgotten: EventSet::from(vec![(7, 0, 5)]),
                is_idempotent: [(1, Some(is_idempotent))].into(),
            };
            let lost = resolve(&mut backlog, &replies, true);
            assert_eq!((backlog.events.count(), lost), expected);
        }
    }

    #[test]
    fn oversized_positions_of_another_cluster_are_not_stored() {
        let workers = (0..MAX_ENTRIES as u64).collect();
        let backlog = GroupBacklog { workers, ..GroupBacklog::default() };
        let backlogs = [("books".to_owned(), backlog)].into();
        let oversized = GroupPositions { version: 1, backlogs, ..GroupPositions::default() };
        let mut stored = GroupPositions::default();
        stored.merge(&oversized);
        assert!(stored.backlogs.is_empty());
    }

    #[test]
    fn reader_truncates_its_positions_and_counts_the_rest() {
        let events = EventSet::from(Vec::from_iter((0..2000).map(|run| (run, 1, 3))));
        let backlog = |group| {
            let workers = (1..=if group == 0 { MAX_ENTRIES as u64 } else { 2 }).collect();
            (
                format!("{group}"),
                GroupBacklog { events: events.clone(), workers, ..GroupBacklog::default() },
            )
        };
        let mut recorded = GroupPositions::default();
        let backlogs = (0..10).map(backlog).collect();
        recorded.set(ReaderState::default(), &EventCursor::default(), backlogs);
        let mut stored = GroupPositions::default();
        stored.merge(&recorded);
        let counts =
            stored.backlogs.values().map(|backlog| backlog.events.count() + backlog.omitted);
        assert_eq!(Vec::from_iter(counts), [4000; 10]);
        assert_eq!(stored.backlogs["0"].workers, [UNKNOWN_WORKER].into());
    }
}
