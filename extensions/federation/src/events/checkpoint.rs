//! How far a cluster has imported an event from another cluster, and where a new reader resumes.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use nebula::extend::events::EventCursor;
use nebula::nodes::NodeId;
use serde::{Deserialize, Serialize};

use super::contract::FeedState;
use super::groups::GroupPositions;

/// The maximum number of events that a reader republishes beyond its last stored checkpoint.
pub(super) const WINDOW: u64 = 8192;

/// The progress of an import. Copies on different bridges [merge](Self::merge) in any order.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Checkpoint {
    /// All subscribing nodes have acknowledged the events before this cursor, or their loss.
    pub(super) delivered: EventCursor,
    /// The events before this cursor may have been republished.
    pub(super) published: EventCursor,
    /// Whether the cursors have each run that predates the import, so that any other run is wanted
    /// from its first event. False until a log was read.
    pub(super) has_baseline: bool,
    pub(super) reader: ReaderState,
    pub(super) groups: GroupPositions,
}

/// What a new reader knows about the previous one.
#[derive(Debug)]
pub(super) enum Predecessor {
    /// The checkpoint is its last one.
    Stopped,
    /// It may have republished any event from `since` to the end of [`Checkpoint::published`].
    Lost { since: EventCursor },
}

/// The latest reader of an import.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct ReaderState {
    /// Increases whenever a reader connects or stops.
    pub(super) epoch: u64,
    /// A random id of the reading bridge's process.
    pub(super) id: u64,
    /// The exporting bridge that it reads. `None` if it has stopped, so that `published` is final.
    pub(super) source: Option<NodeId>,
}

/// A checkpoint, or only the runs in which it has advanced.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct CheckpointUpdate {
    pub(super) checkpoint: Checkpoint,
    pub(super) is_full: bool,
}

impl CheckpointUpdate {
    /// Merges the update into a stored copy. Returns `false` if it lacks its base.
    pub(super) fn apply(&self, stored: &mut Option<Checkpoint>) -> bool {
        let has_base = self.is_full || stored.is_some();
        if has_base {
            stored.get_or_insert_default().merge(&self.checkpoint);
        }
        has_base
    }
}

impl Checkpoint {
    pub(super) fn merge(&mut self, other: &Self) {
        self.delivered.merge(&other.delivered);
        self.published.merge(&other.published);
        self.has_baseline |= other.has_baseline;
        self.reader = self.reader.max(other.reader);
        self.groups.merge(&other.groups);
    }

    /// The update for a bridge that has stored `base`.
    pub(super) fn update_since(&self, base: Option<&Self>) -> CheckpointUpdate {
        let checkpoint = match base {
            None => self.clone(),
            Some(base) => Self {
                delivered: self.delivered.ahead_of(&base.delivered),
                published: self.published.ahead_of(&base.published),
                groups: self.groups.update_since(&base.groups),
                ..*self
            },
        };
        CheckpointUpdate { checkpoint, is_full: base.is_none() }
    }

    /// Records that the bridge `id` reads from `source` now, or has stopped.
    pub(super) fn next_epoch(&mut self, id: u64, source: Option<NodeId>) {
        self.reader = ReaderState { epoch: self.reader.epoch.saturating_add(1), id, source };
    }

    /// Whether the latest reader has its groups in this copy, which rejects oversized ones.
    pub(super) fn has_groups(&self) -> bool {
        self.groups.reader == self.reader
    }

    /// Merges the exporters' copies. Unless the previous reader is among `released`, whose own
    /// copies were merged, it may have republished everything that it was sent.
    pub(super) fn take_over(
        &mut self,
        released: &[u64],
        feeds: &[(NodeId, FeedState)],
    ) -> Predecessor {
        for copy in feeds.iter().filter_map(|(_, feed)| feed.checkpoint.as_ref()) {
            self.merge(copy);
        }

        let has_groups = self.has_groups();
        if !has_groups {
            self.groups = GroupPositions::default();
        }

        let ReaderState { epoch, id, source } = self.reader;
        if source.is_none() || released.contains(&id) {
            return Predecessor::Stopped;
        }

        let since = if has_groups { &self.groups.published } else { &self.delivered }.clone();
        let feed = feeds.iter().find(|(node, _)| Some(*node) == source);
        let sent = feed
            .and_then(|(_, feed)| feed.sent.as_ref())
            .filter(|(sent_epoch, _)| *sent_epoch == epoch);
        match sent {
            Some((_, sent)) => self.published.merge(sent),
            None => {
                let window = if has_groups { WINDOW } else { u64::MAX };
                for (run, end) in feeds.iter().flat_map(|(_, feed)| feed.end.positions()) {
                    let limit = since.get(run).unwrap_or(1).saturating_add(window);
                    self.published.advance(run, end.min(limit));
                }
            }
        }
        Predecessor::Lost { since }
    }

    /// The number of events that a reader at `cursor` loses by skipping to `next`.
    pub(super) fn missed_events(&self, cursor: &EventCursor, run: u64, next: u64) -> u64 {
        // Sequence numbers start at 1.
        let expected = cursor.get(run).unwrap_or(if self.has_baseline { 1 } else { next });
        next.saturating_sub(expected)
    }

    /// The number of events that a reader at `cursor` loses by continuing in this log.
    pub(super) fn missed_events_in(&self, cursor: &EventCursor, feed: &FeedState) -> u64 {
        let gaps = feed
            .first
            .positions()
            .into_iter()
            .map(|(run, first)| self.missed_events(cursor, run, first));
        gaps.fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(next: u64) -> EventCursor {
        EventCursor::from_iter([(7, next)])
    }

    #[test]
    fn successor_replays_only_what_the_lost_reader_may_have_published() {
        let [source, standby] = [1, 2].map(|id| NodeId::from_bytes([id; 32]));
        let reader = ReaderState { epoch: 3, id: 9, source: Some(source) };
        let stored =
            Checkpoint { delivered: at(5), published: at(6), reader, ..Checkpoint::default() };
        let published = |released: &[u64], node, sent| {
            let checkpoint = Some(stored.clone());
            let feed = FeedState { checkpoint, sent, end: at(50), ..FeedState::default() };
            let mut successor = Checkpoint::default();
            successor.take_over(released, &[(node, feed)]);
            assert_eq!(successor.delivered.get(7), Some(5));
            successor.published.get(7).unwrap()
        };
        assert_eq!(published(&[9], source, Some((3, at(8)))), 6);
        assert_eq!(published(&[], source, Some((3, at(8)))), 8);
        assert_eq!(published(&[], source, Some((2, at(8)))), 50);
        assert_eq!(published(&[], standby, None), 50);
    }

    #[test]
    fn lost_reader_has_published_at_most_a_window_beyond_its_checkpoint() {
        let [source, standby] = [1, 2].map(|id| NodeId::from_bytes([id; 32]));
        let mut checkpoint = Checkpoint { published: at(6), ..Checkpoint::default() };
        checkpoint.next_epoch(9, Some(source));
        checkpoint.groups.set(checkpoint.reader, &at(6), Default::default());
        let feed = FeedState { end: at(60_000), ..FeedState::default() };
        checkpoint.take_over(&[], &[(standby, feed)]);
        assert_eq!(checkpoint.published.get(7), Some(6 + WINDOW));
    }

    #[test]
    fn partial_update_is_rejected_without_its_base() {
        let old = Checkpoint { delivered: at(5), ..Checkpoint::default() };
        let new = Checkpoint { published: at(6), ..old.clone() };
        let mut stored = None;
        assert!(!new.update_since(Some(&old)).apply(&mut stored) && stored.is_none());
        assert!(old.update_since(None).apply(&mut stored));
        assert!(new.update_since(Some(&old)).apply(&mut stored));
        let stored = stored.unwrap();
        assert_eq!((stored.delivered.get(7), stored.published.get(7)), (Some(5), Some(6)));
    }
}
