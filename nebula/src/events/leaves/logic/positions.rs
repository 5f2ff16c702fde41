//! How far a subscribing node has received the events of each leaf.
//!
//! A leaf's events can arrive through several hubs, and twice if the leaf repeats an upload. So the
//! subscriber tracks the leaf's own sequence numbers, per *run* (one process of the leaf), to drop
//! duplicates and to count gaps.
//!
//! Events that are lost between a hub and this node show up twice: as a loss in the hub's session,
//! and later as a gap in a leaf's numbers. The first report is therefore deducted from the second.

use std::collections::BTreeMap;

use macula::identity::NodeId;
use nebula_util::event_store::CompactedLog;

use crate::events::wire::leaf_protocol::{LeafOrigin, Millis, UploadTimes};

/// At least this many of the most recently active leaves are remembered.
const GENERATION_SIZE: usize = 1 << 17;
const MAX_OTHER_RUNS: usize = 4096;
const MAX_HUB_RUNS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct LeafPositions {
    /// The position in each leaf's latest run. `older` is the previous generation of this map.
    recent: BTreeMap<NodeId, Position>,
    older: BTreeMap<NodeId, Position>,
    /// The positions of runs that another run of the same leaf id has interrupted. Usually the leaf
    /// has restarted, but clones share an id, and their runs alternate.
    other_runs: CompactedLog<(NodeId, u64), Position>,
    /// The number of events that were reported as lost for hubs, and not yet deducted from a gap.
    reported: u64,
    /// How many such reports there have been.
    hub_losses: u64,
    /// What converts the clock of each hub run to the local one, from its fastest batch.
    clock_offsets: BTreeMap<u64, Millis>,
    /// Whether a generation was dropped, so that a leaf without a position need not be new.
    has_forgotten: bool,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    run: u64,
    /// All events from `first` to `last` have arrived.
    first: u64,
    last: u64,
    /// The value of `hub_losses` at the last event.
    hub_losses: u64,
}

/// Why an event is not delivered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Discarded {
    Duplicate,
    /// A later event has arrived, and this one may never have.
    Overtaken,
}

impl LeafPositions {
    /// Records that `count` events of a hub's session were reported as missed.
    pub(crate) fn on_hub_loss(&mut self, count: u64) {
        self.reported = self.reported.saturating_add(count);
        self.hub_losses += u64::from(count > 0);
    }

    /// Whether this node should have received the upload before this one. `now` counts from the time
    /// at which all hubs knew of the subscription.
    pub(crate) fn expects_previous(
        &mut self,
        hub_run: u64,
        times: UploadTimes,
        now: Millis,
    ) -> bool {
        if self.clock_offsets.len() >= MAX_HUB_RUNS {
            self.clock_offsets.clear();
        }
        let offset = self.clock_offsets.entry(hub_run).or_insert(Millis::MAX);
        *offset = now.saturating_sub(times.this).min(*offset);
        !self.has_forgotten && times.previous.is_some_and(|at| at.saturating_add(*offset) > 0)
    }

    /// Records an event, and returns how many events before it must be reported as missed.
    ///
    /// For the first event of an unknown run, `expects_previous` says whether this node should have
    /// received all earlier ones. If not, only those that the leaf has dropped count.
    pub(crate) fn accept(
        &mut self,
        origin: &LeafOrigin<'_>,
        expects_previous: bool,
    ) -> Result<u64, Discarded> {
        let latest = self.recent.get(&origin.id).or_else(|| self.older.get(&origin.id)).copied();
        let interrupted = latest.filter(|known| known.run != origin.run);
        let resumed = interrupted.and_then(|_| self.other_runs.get(&(origin.id, origin.run)));
        let known = resumed.map(|(_, position)| *position).or(latest);
        let same_run = known.filter(|known| known.run == origin.run);

        let gap = match same_run {
            Some(known) if origin.seq < known.first => return Err(Discarded::Overtaken),
            Some(known) if origin.seq <= known.last => return Err(Discarded::Duplicate),
            Some(known) => origin.seq - known.last - 1,
            None if expects_previous => origin.seq.saturating_sub(1),
            None => origin.lost,
        };

        // A report from before the leaf's last event says nothing about this gap.
        let hub_losses = self.hub_losses;
        let credit =
            if known.is_some_and(|last| last.hub_losses == hub_losses) { 0 } else { self.reported };

        if let Some(position) = interrupted {
            self.other_runs.push((origin.id, position.run), position, 0);
            self.other_runs.pop_excess(MAX_OTHER_RUNS, usize::MAX);
        }

        // Two generations approximate an LRU cache: the older one is dropped as a whole.
        if self.recent.len() >= GENERATION_SIZE {
            self.has_forgotten |= !self.older.is_empty();
            self.older = std::mem::take(&mut self.recent);
        }

        let first = same_run.filter(|_| gap == 0).map_or(origin.seq, |known| known.first);
        let position = Position { run: origin.run, first, last: origin.seq, hub_losses };
        self.recent.insert(origin.id, position);

        // The events that the leaf itself has dropped cannot be among the losses of a hub.
        let reported = gap.saturating_sub(origin.lost).min(credit);
        self.reported -= reported;
        // The numbers come from the leaf, and must not overflow a subscriber's sums.
        Ok((gap - reported).min(u32::MAX.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::Discarded::{Duplicate, Overtaken};
    use super::*;

    #[test]
    fn duplicates_are_dropped_and_each_loss_is_counted_once() {
        let origin = |run, seq, lost| LeafOrigin {
            id: NodeId::from_bytes([1; 32]),
            name: "till",
            run,
            seq,
            lost,
            times: None,
        };
        let mut positions = LeafPositions::default();
        let accepted = [(5, 2), (5, 2), (4, 0), (6, 0), (5, 0), (9, 0), (7, 0)]
            .map(|(seq, lost)| positions.accept(&origin(1, seq, lost), false));
        assert_eq!(
            accepted,
            [Ok(2), Err(Duplicate), Err(Overtaken), Ok(0), Err(Duplicate), Ok(2), Err(Overtaken)]
        );
        positions.on_hub_loss(3);
        assert_eq!(positions.accept(&origin(1, 15, 1), false), Ok(2));
        assert_eq!(positions.accept(&origin(2, 1, 0), false), Ok(0));
        assert_eq!(positions.accept(&origin(3, 1, u64::MAX), false), Ok(u32::MAX.into()));
    }
}
