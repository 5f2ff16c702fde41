//! End-to-end positions in the events that bridges import.
//!
//! A bridge *imports* events by republishing them from another cluster. Each event keeps its
//! *origin*: the run (the id of one start) of its first publisher, and its sequence number in that
//! run. A *position* is the next sequence number of a run, and an `EventCursor` has one per run.
//!
//! The session between a bridge and a receiver counts only the losses of that bridge. If bridge A
//! delivers the events 1 to 7 and its successor B begins at 11, neither session has a gap.
//! Receivers therefore also count by origin, and find 3 events missing. To reveal a gap that no
//! event follows, a bridge appends its positions to a batch after each loss and each takeover.
//!
//! `Imports` is the state of a bridge, `ImportPosition` and `SenderLosses` that of a subscribing
//! node, and `AcceptedEvents` that of a queue group's worker.
//!
//! Limits: with more runs than an [`EventCursor`] holds, a receiver notices the gap of a handover
//! only between two events of a run that it remembers.

use std::collections::{BTreeMap, BTreeSet};

use nebula_codec::Format;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};

use crate::contract::codec;
use crate::events::wire::cursor::EventCursor;
use crate::events::wire::event_set::EventSet;
use crate::events::wire::frames::EventFrame;

/// The maximum number of clusters whose positions a receiver remembers.
const MAX_CLUSTERS: usize = 16_384;
/// How many ranges of imported events a worker remembers at least. They should reach back to the
/// last checkpoint of a bridge, or its successor counts the forgotten events as lost.
const MAX_RANGES: usize = 16_384;

/// The imports of one event type that a bridge reads, by cluster.
#[derive(Debug, Default)]
pub(crate) struct Imports(pub(crate) BTreeMap<String, Import>);

#[derive(Debug)]
pub(crate) struct Import {
    /// The events before this cursor were queued for the receivers, or reported as missed.
    pub(crate) position: EventCursor,
    /// The keys whose retained event the other cluster had evicted when the import began.
    pub(crate) evicted_keys: u64,
}

impl Imports {
    /// Moves the position of `run` forward to `next`, if an import of that cluster has begun.
    pub(crate) fn advance(&mut self, cluster: Option<&str>, run: u64, next: u64) {
        if let Some(import) = cluster.and_then(|cluster| self.0.get_mut(cluster)) {
            import.position.advance(run, next);
        }
    }

    pub(crate) fn evicted_keys(&self) -> u64 {
        // Capped, because other clusters send the counts, and subscribers add them up.
        self.0.values().map(|import| import.evicted_keys.min(u32::MAX.into())).sum()
    }

    /// Encodes the positions, unless there are none, or more than a receiver can remember.
    pub(crate) fn encode_positions(&self) -> Option<bytes::Bytes> {
        let runs: usize = self.0.values().map(|import| import.position.run_count().max(1)).sum();
        if !(1..=EventCursor::MAX_RUNS).contains(&runs) {
            return None;
        }
        let positions = self.0.iter().map(|(name, i)| (name.clone(), i.position.positions()));
        codec::encode(&Vec::from_iter(positions), Format::Postcard).ok()
    }
}

/// A receiver's position in the imported events of one type.
#[derive(Debug, Default)]
pub(crate) struct ImportPosition {
    /// The events before this cursor are duplicates if they arrive now.
    received: EventCursor,
    /// The events before this cursor were received, or reported as missed. It can be ahead of
    /// `received`, because the retained events of a gap follow its report.
    counted: EventCursor,
    /// The hashes of the clusters whose positions have arrived. Those list all runs of a cluster,
    /// so a run that appears afterwards is new, and is expected from its first event.
    clusters: BTreeSet<u64>,
}

/// Keeps a loss from being counted twice: once by a sender's session, and once as a gap in the
/// origins. Holds the session's losses that no such gap has matched yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SenderLosses {
    /// The losses that the receiver has already reported to its subscriptions.
    reported: u64,
    /// The events that a bridge has skipped between its sessions. They are not reported yet,
    /// because its next positions will show whether another bridge has delivered them.
    unconfirmed: u64,
    /// Whether the sender has ever sent positions, which shows that it is a bridge.
    sends_positions: bool,
}

impl ImportPosition {
    /// Records an event as received, and returns `false` if it is a duplicate. Duplicates occur
    /// because a bridge that takes over replays the events in flight.
    pub(crate) fn is_new(&mut self, frame: &EventFrame<'_>) -> bool {
        frame.origin.is_none_or(|from| self.received.advance(from.run, from.seq.saturating_add(1)))
    }

    /// Advances past a batch, and returns how many events to report as missed before it.
    ///
    /// `skipped` is the gap between the sender's previous session and this batch. `lost` is the
    /// loss that the batch's header declares, which the caller reports separately.
    pub(crate) fn count_missed(
        &mut self,
        frames: &[EventFrame<'_>],
        positions: Option<&[u8]>,
        mut skipped: u64,
        lost: u64,
        sender: &mut SenderLosses,
    ) -> u64 {
        // Another bridge may have delivered what this one has skipped, so only positions can tell.
        sender.sends_positions |= positions.is_some();
        if sender.sends_positions && !self.counted.may_have_evicted() {
            sender.unconfirmed = sender.unconfirmed.saturating_add(std::mem::take(&mut skipped));
        }

        // Match the gaps in the origins against the losses that the session reports. The excess of
        // gaps is reported now, and an excess of losses is kept for later gaps.
        let known_clusters = self.clusters.len();
        let missing = self.count_gaps(frames, positions);
        let reported = sender.reported.saturating_add(skipped).saturating_add(lost);
        let unreported = missing.saturating_sub(reported);
        sender.reported = reported.saturating_sub(missing);
        sender.unconfirmed = sender.unconfirmed.saturating_sub(unreported);

        // Positions reveal all earlier gaps, so nothing is left to match. The exception is a
        // cluster that they name for the first time: its start is unknown, so the unconfirmed
        // events count as missed.
        if positions.is_some() {
            let SenderLosses { unconfirmed, .. } = *sender;
            (sender.reported, sender.unconfirmed) = (0, 0);
            if self.clusters.len() > known_clusters {
                skipped = skipped.saturating_add(unconfirmed);
            }
        }
        skipped.saturating_add(unreported)
    }

    /// Advances past the frames and positions of a batch, and returns how many events they skip.
    fn count_gaps(&mut self, frames: &[EventFrame<'_>], positions: Option<&[u8]>) -> u64 {
        let mut missing = 0_u64;
        for frame in frames {
            if let Some(origin) = frame.origin.filter(|origin| !origin.is_retained) {
                let cluster = frame.cluster.unwrap_or_default();
                missing = missing.saturating_add(self.gap(cluster, origin.run, origin.seq));
                self.counted.advance(origin.run, origin.seq.saturating_add(1));
            }
        }

        let decode = |b| codec::decode::<Vec<(String, EventCursor)>>(b, Format::Postcard).ok();
        for (cluster, position) in positions.and_then(decode).unwrap_or_default() {
            for (run, next) in position.positions() {
                missing = missing.saturating_add(self.gap(&cluster, run, next));
                self.counted.advance(run, next);
            }
            if self.clusters.len() < MAX_CLUSTERS {
                self.clusters.insert(fnv1a(FNV_OFFSET, cluster.as_bytes()));
            }
        }
        missing
    }

    /// How many events of `run` before `next` are not counted yet.
    ///
    /// An unknown run is expected from sequence number 1 if it must be new: its cluster is known,
    /// and the cursor has evicted no run. Otherwise its start is unknown, and it has no gap.
    fn gap(&self, cluster: &str, run: u64, next: u64) -> u64 {
        let first = || {
            let is_known = self.clusters.contains(&fnv1a(FNV_OFFSET, cluster.as_bytes()));
            (is_known && !self.counted.may_have_evicted()).then_some(1)
        };
        self.counted.get(run).or_else(first).map_or(0, |expected| next.saturating_sub(expected))
    }
}

/// The imported events that a worker has accepted. A bridge that replaces a crashed one asks for
/// them, and replays the others.
#[derive(Debug, Default)]
pub(crate) struct AcceptedEvents {
    /// Two generations, of which the older is forgotten when the recent one is full.
    recent: EventSet,
    older: EventSet,
    /// Any event before this cursor may have been accepted.
    forgotten: EventCursor,
}

impl AcceptedEvents {
    /// Returns `false` if the event is known to have been accepted before.
    pub(crate) fn insert(&mut self, run: u64, seq: u64) -> bool {
        if self.recent.contains(run, seq) || self.older.contains(run, seq) {
            return false;
        }
        if self.recent.ranges().len() >= MAX_RANGES {
            for (run, range) in self.older.ranges() {
                self.forgotten.advance(run, range.end);
            }
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(run, seq..seq.saturating_add(1));
        true
    }

    /// The events of these runs that were accepted, and those that may have been.
    pub(crate) fn with_runs(&self, runs: &[u64]) -> (EventSet, EventSet) {
        let runs = Vec::from_iter(BTreeSet::from_iter(runs.iter().copied()));
        let mut accepted = self.older.with_runs(&runs);
        accepted.merge(&self.recent.with_runs(&runs));
        let mut forgotten = EventSet::default();
        runs.iter().for_each(|&run| forgotten.insert(run, 0..self.forgotten.get(run).unwrap_or(0)));
        (accepted, forgotten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::wire::frames::Origin;

    fn event(run: u64, seq: u64) -> EventFrame<'static> {
        EventFrame {
            seq: 0,
            format: Format::Cbor,
            origin: Some(Origin { run, seq, is_retained: false }),
            cluster: Some("hq"),
            trace: None,
            time: 0,
            key: &[],
            body: &[],
        }
    }

    fn encode(cluster: &str, positions: &[(u64, u64)]) -> bytes::Bytes {
        let import = Import { position: positions.iter().copied().collect(), evicted_keys: 0 };
        Imports([(cluster.to_owned(), import)].into()).encode_positions().unwrap()
    }

    #[test]
    fn positions_keep_their_format() {
        let sample = b"\0\0\0\0\0\0\0\0\x80\x01\x02hq\x01\x07\x05";
        let (frames, positions) = crate::events::wire::frames::read_with_positions(sample).unwrap();
        assert_eq!((frames.len(), positions), (0, Some(&encode("hq", &[(7, 5)])[..])));
    }

    #[test]
    fn only_runs_that_began_after_the_first_positions_count_from_their_start() {
        let mut position = ImportPosition::default();
        let mut count =
            |cluster, positions: &[_]| position.count_gaps(&[], Some(&encode(cluster, positions)));
        assert_eq!(count("hq", &[(1, 50)]), 0);
        assert_eq!(count("lab", &[(2, 70)]), 0);
        assert_eq!(count("hq", &[(1, 53), (3, 5)]), 3 + 4);
    }

    #[test]
    fn loss_that_the_session_has_reported_is_not_counted_again() {
        let mut position = ImportPosition::default();
        let mut sender = SenderLosses::default();
        let mut count = |frames: &[_], positions, lost| {
            position.count_missed(frames, positions, 0, lost, &mut sender)
        };
        let positions = encode("hq", &[(1, 6), (2, 4)]);
        assert_eq!(count(&[event(1, 1), event(2, 1)], None, 0), 0);
        assert_eq!(count(&[event(1, 5)], None, 9), 0);
        assert_eq!(count(&[], Some(&positions), 0), 0);
        assert_eq!(count(&[event(2, 6)], None, 0), 2);
    }

    #[test]
    fn gap_between_the_sessions_of_a_bridge_counts_only_what_no_other_has_delivered() {
        let after_gap_of_ten = |cluster, next| {
            let mut position = ImportPosition::default();
            let mut bridge = SenderLosses::default();
            position.count_missed(&[], Some(&encode("hq", &[(1, 1)])), 0, 0, &mut bridge);
            let of_sibling = Vec::from_iter((1..=7).map(|seq| event(1, seq)));
            position.count_missed(&of_sibling, None, 0, 0, &mut SenderLosses::default());

            let positions = encode(cluster, &[(1, next)]);
            position.count_missed(&[], Some(&positions), 10, 0, &mut bridge)
        };
        assert_eq!(after_gap_of_ten("hq", 8), 0);
        assert_eq!(after_gap_of_ten("hq", 11), 3);
        assert_eq!(after_gap_of_ten("lab", 8), 10, "the start of a new import is unknown");
    }

    #[test]
    fn evicted_run_is_not_taken_for_a_new_one() {
        let mut position = ImportPosition::default();
        position.count_gaps(&[], Some(&encode("hq", &[(0, 900)])));
        let events = Vec::from_iter((1..=EventCursor::MAX_RUNS as u64).map(|run| event(run, 1)));
        position.count_gaps(&events, None);
        assert_eq!(position.count_gaps(&[event(0, 900)], None), 0);
    }

    #[test]
    fn worker_remembers_recent_gaps_within_a_bound() {
        let mut worker = AcceptedEvents::default();
        (0..10 * MAX_RANGES as u64).for_each(|number| assert!(worker.insert(7, 2 * number)));
        let (mut accepted, mut forgotten) = worker.with_runs(&[7]);
        assert_eq!(accepted.ranges().len(), 2 * MAX_RANGES);
        let find = |seq| (accepted.remove(7, seq..seq + 1), forgotten.remove(7, seq..seq + 1));
        assert_eq!([1, 20 * MAX_RANGES as u64 - 3].map(find), [(0, 1), (0, 0)]);
    }

    #[test]
    fn overtaken_event_does_not_count_as_accepted() {
        let mut worker = AcceptedEvents::default();
        (1..100_000).filter(|seq| *seq != 5).for_each(|seq| assert!(worker.insert(7, seq)));
        let accepted = EventSet::from(vec![(7, 1, 5), (7, 6, 100_000)]);
        assert_eq!(worker.with_runs(&[7]), (accepted, EventSet::default()));
    }
}
