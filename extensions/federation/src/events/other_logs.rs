//! Decides when a reader leaves a responsive exporter for another one.
//!
//! An exporter that is partitioned from its cluster, has lost a grant or has just started still
//! responds, but its log lacks events. The reader needs no cause: it changes to the log that has the
//! events of a gap, or that is further ahead.
//!
//! An exporter is a bridge of the remote cluster, and the source is the exporter being read. A run
//! is one publisher's sequence of events, numbered from 1. `source.rs` does the I/O: it uses
//! `KnownGaps` when the source skips events, and `LogEnds` to notice that the source gets no new
//! ones.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::ops::Range;

use nebula::extend::events::EventCursor;
use nebula::nodes::NodeId;

use super::contract::FeedState;
use super::log::LogOffset;

/// The gaps that the reader has found, or has already tried to fill. Maps an exporter and a run to
/// the sequence number before which reading that log again would yield nothing.
///
/// A [`FeedState`] shows only the ends of a log, so a gap inside it is found by reading.
#[derive(Debug, Default)]
pub(super) struct KnownGaps(BTreeMap<(NodeId, u64), u64>);

impl KnownGaps {
    /// Records that the log of `source` lacks the `missing` events of a run, and returns the log
    /// that may have the earliest of them.
    pub(super) fn find_filler(
        &mut self,
        source: NodeId,
        run: u64,
        missing: Range<u64>,
        feeds: &[(NodeId, FeedState)],
    ) -> Option<NodeId> {
        self.0.insert((source, run), missing.end);

        let candidates = feeds.iter().filter_map(|(node, feed)| {
            let known_gap_end = self.0.get(&(*node, run)).copied().unwrap_or(0);
            let first = feed.first.get(run)?.max(known_gap_end).max(missing.start);
            let end = feed.end.get(run)?.min(missing.end);
            (first < end).then_some((first, *node))
        });
        let (_, filler) = candidates.min()?;

        // Each log gets one try, or two logs with gaps in different runs would alternate forever.
        self.0.insert((filler, run), missing.end);
        Some(filler)
    }
}

/// The end of each exporter's log at its last poll: as an offset into the log, and as the next
/// sequence number of each run.
#[derive(Debug, Default)]
pub(super) struct LogEnds(BTreeMap<NodeId, (LogOffset, EventCursor)>);

impl LogEnds {
    /// The offset from which to poll the changes of a log.
    pub(super) fn offset(&self, node: NodeId) -> Option<LogOffset> {
        self.0.get(&node).map(|(offset, _)| *offset)
    }

    /// Applies the reply to a poll, which lists only the runs that have advanced since the last
    /// one. A log that has not replied (`None`) is forgotten.
    pub(super) fn update(&mut self, node: NodeId, reply: Option<(LogOffset, EventCursor)>) {
        let known = self.0.remove(&node);
        let Some((offset, changes)) = reply else { return };

        // A restarted exporter has a new log, to which the earlier replies do not apply.
        let known = known.filter(|(known, _)| known.is_in_same_log(offset));
        let mut end = known.map(|(_, end)| end).unwrap_or_default();
        end.merge(&changes);
        self.0.insert(node, (offset, end));
    }

    pub(super) fn retain(&mut self, is_listed: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_listed(*node));
    }

    /// The log with the most events that are neither before `position` nor in the log of `source`.
    pub(super) fn furthest_ahead(&self, source: NodeId, position: &EventCursor) -> Option<NodeId> {
        let source_end = self.0.get(&source).map(|(_, end)| end);
        let lead_in_run = |(run, end): (u64, u64)| {
            // Sequence numbers start at 1.
            let covered = position.get(run).max(source_end.and_then(|end| end.get(run)));
            end.saturating_sub(covered.unwrap_or(1))
        };

        let leads = self.0.iter().map(|(node, (_, end))| {
            (end.positions().into_iter().map(lead_in_run).fold(0, u64::saturating_add), *node)
        });
        leads.filter(|(lead, _)| *lead > 0).max().map(|(_, node)| node)
    }
}

#[cfg(test)]
mod tests {
    use super::super::log::Log;
    use super::*;

    fn nodes() -> [NodeId; 3] {
        [1, 2, 3].map(|id| NodeId::from_bytes([id; 32]))
    }

    /// A log that covers these numbers in the runs 7 and 8.
    fn feed(covered: Range<u64>) -> FeedState {
        let cursor = |next| EventCursor::from_iter([(7, next), (8, next)]);
        FeedState { first: cursor(covered.start), end: cursor(covered.end), ..FeedState::default() }
    }

    #[test]
    fn gap_is_filled_from_the_log_with_its_earliest_event() {
        let [a, b, c] = nodes();
        let find = |of_b, of_c| {
            KnownGaps::default().find_filler(a, 7, 10..20, &[(b, feed(of_b)), (c, feed(of_c))])
        };
        assert_eq!(find(15..30, 12..30), Some(c));
        assert_eq!(find(1..11, 20..30), Some(b));
        assert_eq!(find(1..10, 20..30), None);
    }

    #[test]
    fn gap_in_all_logs_is_skipped_in_the_one_that_resumes_first() {
        let [a, b, _] = nodes();
        let mut gaps = KnownGaps::default();
        assert_eq!(gaps.find_filler(a, 7, 10..20, &[(b, feed(1..30))]), Some(b));
        assert_eq!(gaps.find_filler(b, 7, 10..25, &[(a, feed(1..30))]), Some(a));
        assert_eq!(gaps.find_filler(a, 7, 10..20, &[(b, feed(1..30))]), None);
    }

    #[test]
    fn logs_with_gaps_in_different_runs_do_not_alternate() {
        let [a, b, _] = nodes();
        let mut gaps = KnownGaps::default();
        assert_eq!(gaps.find_filler(a, 7, 10..20, &[(b, feed(1..30))]), Some(b));
        assert_eq!(gaps.find_filler(b, 8, 10..20, &[(a, feed(1..30))]), Some(a));
        assert_eq!(gaps.find_filler(a, 7, 10..20, &[(b, feed(1..30))]), None);
    }

    #[test]
    fn log_is_ahead_only_of_both_the_reader_and_its_source() {
        let [a, b, _] = nodes();
        let reply = |log, run, end| Some((Log::new(log).end_offset(), vec![(run, end)].into()));
        let position = EventCursor::from_iter([(7, 5)]);
        let mut ends = LogEnds::default();

        ends.update(b, reply(2, 7, 9));
        assert_eq!(ends.furthest_ahead(a, &position), Some(b));
        ends.update(a, reply(1, 7, 9));
        assert_eq!(ends.furthest_ahead(a, &position), None);

        // A publisher that the source has never heard of.
        ends.update(b, reply(2, 8, 2));
        assert_eq!(ends.furthest_ahead(a, &position), Some(b));
        ends.update(b, reply(3, 7, 9));
        assert_eq!(ends.furthest_ahead(a, &position), None, "the restarted log lacks it");
    }
}
