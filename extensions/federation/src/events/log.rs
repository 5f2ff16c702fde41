//! The bounded log of one exported event.
//!
//! A *run* is one start of one publisher, whose events have consecutive sequence numbers. The log
//! interleaves the items of all runs in the order of their arrival, and evicts the oldest. There
//! are two ways to name a place in it:
//!
//! - A `LogOffset` is the index of an entry, and is valid only in this log.
//! - An `EventCursor` has the next sequence number of each run, and is valid in the log of any
//!   bridge. `seek` translates a cursor into an offset.
//!
//! If the event type has `keep_last`, the newest event of each key is also *retained* separately,
//! so that a reader still gets it after its entry was evicted.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nebula::extend::events::OpaqueEvent;
use nebula::extend::events::{EventCursor, OpaqueBatch};
use nebula::extend::util::event_store::{ByteSize, CompactedLog, RingLog};
use nebula::extend::util::fnv::{FNV_OFFSET, fnv1a};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The capacity of the log, in entries and in bytes.
const MAX_ENTRIES: usize = 65_536;
const MAX_BYTES: usize = 16 << 20;
/// The maximum number of publisher runs. A reader's cursor must outlast them, or it would read
/// their events again.
const MAX_RUNS: usize = EventCursor::MAX_RUNS / 2;
/// The capacity for retained events, which is that of a publisher.
const MAX_RETAINED: usize = 1024;
const MAX_RETAINED_BYTES: usize = 1 << 20;
/// The number of evicted keys at which counting stops.
const MAX_EVICTED_KEYS: usize = 16_384;
/// The approximate encoded size of an item without its key and value.
const ITEM_OVERHEAD_BYTES: usize = 24;

/// An item of the log. The `u64` beside an event is its [time](OpaqueEvent::time).
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) enum Item {
    Event(OpaqueEvent, u64),
    /// The last event of its key, from before the current position.
    Retained(OpaqueEvent, u64),
    /// No event of this run with a number below `next` follows.
    Position {
        run: u64,
        next: u64,
    },
}

impl ByteSize for Item {
    /// The size of the key and the value.
    fn bytes(&self) -> usize {
        match self {
            Self::Event(event, _) | Self::Retained(event, _) => event.size(),
            Self::Position { .. } => 0,
        }
    }
}

impl Item {
    /// The run, and its next sequence number after this item.
    pub(super) fn position_after(&self) -> (u64, u64) {
        match self {
            Self::Event(event, _) | Self::Retained(event, _) => {
                (event.run, event.number.saturating_add(1))
            }
            Self::Position { run, next } => (*run, *next),
        }
    }
}

/// An offset in one particular log.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct LogOffset {
    /// The id of the log.
    log: u64,
    pub(super) index: u64,
}

impl LogOffset {
    pub(super) fn is_in_same_log(self, other: Self) -> bool {
        self.log == other.log
    }
}

/// Consecutive items, and the offset that follows them.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Page {
    pub(super) items: Vec<Item>,
    pub(super) next: LogOffset,
}

/// A part of a log, from which another bridge builds its own.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct LogChunk {
    /// Each item with its age. The head has the start of each run, and the older retained events.
    pub(super) items: Vec<(Duration, Item)>,
    pub(super) next: LogOffset,
    /// Whether the chunk ends where the log does.
    pub(super) is_last: bool,
    pub(super) evicted_keys: u64,
}

/// The range of sequence numbers that the log covers for one run.
#[derive(Clone, Copy, Debug)]
struct RunRange {
    first: u64,
    /// Exclusive.
    end: u64,
    /// The index of the run's last entry.
    last_index: u64,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    id: u64,
    /// Each item with the time at which it was appended.
    entries: RingLog<(Instant, Item)>,
    runs: BTreeMap<u64, RunRange>,
    /// The newest event of each key, if the event type has `keep_last`.
    retained: CompactedLog<Bytes, OpaqueEvent>,
    /// The hashes of the keys that were evicted from `retained`.
    evicted: BTreeSet<u64>,
    /// The keys that were evicted before they reached this log.
    evicted_earlier: u64,
}

impl Log {
    pub(super) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn has_publishers(&self) -> bool {
        !self.runs.is_empty()
    }

    pub(super) fn start_offset(&self) -> LogOffset {
        LogOffset { log: self.id, index: self.entries.start() }
    }

    pub(super) fn end_offset(&self) -> LogOffset {
        LogOffset { log: self.id, index: self.entries.end() }
    }

    /// Appends a batch from a publisher. Gaps before and after its live events become `Position`s.
    pub(super) fn append(&mut self, batch: &OpaqueBatch, now: Instant) {
        let OpaqueBatch { run, opened, ref events, end, .. } = *batch;
        let first_live = opened.or(events.first().map(|event| event.number)).unwrap_or(end);
        self.skip_to(run, first_live, now);
        for event in events {
            let item = if event.number < first_live { Item::Retained } else { Item::Event };
            self.add(item(event.clone(), event.time), now);
        }
        self.skip_to(run, end, now);
    }

    /// Appends an item, unless the log is already past it, as happens where the copy of another log
    /// overlaps with the live events. A retained event is always appended.
    fn add(&mut self, mut item: Item, time: Instant) {
        let (run, end) = item.position_after();
        let is_known = self.runs.get(&run).is_some_and(|range| range.end >= end);
        if is_known && !matches!(item, Item::Retained(..)) {
            return;
        }

        // `OpaqueEvent::time` is not serialized, so an item from another bridge has it only beside
        // the event.
        if let Item::Event(event, published_at) | Item::Retained(event, published_at) = &mut item {
            event.time = *published_at;
            self.retain(event);
        }
        self.push(item, time);
    }

    /// Reads a chunk for another bridge. Without an offset, it returns the *head*: the start of
    /// each run, and the retained events before that. If the offset was evicted, it continues with
    /// the oldest entry.
    pub(super) fn chunk(
        &self,
        from: Option<LogOffset>,
        max_bytes: usize,
        now: Instant,
    ) -> LogChunk {
        let evicted_keys = self.evicted_keys();
        let Some(from) = from else {
            let all_retained = false;
            let Page { items, .. } = self.seek(&EventCursor::default(), all_retained);
            let age = self.entries.front().map_or(Duration::ZERO, |(time, _)| now - *time);
            let items = items.into_iter().map(|item| (age, item)).collect();
            return LogChunk { items, next: self.start_offset(), is_last: false, evicted_keys };
        };

        let from = if self.contains(from) { from } else { self.start_offset() };
        let (entries, next) = self.entries_from(from, max_bytes);
        let items = entries.into_iter().map(|(time, item)| (now - *time, item.clone())).collect();
        LogChunk { items, next, is_last: next == self.end_offset(), evicted_keys }
    }

    /// Appends a chunk of another log.
    pub(super) fn extend(&mut self, chunk: LogChunk, now: Instant) {
        for (age, item) in chunk.items {
            self.add(item, now.checked_sub(age).unwrap_or(now));
        }
    }

    /// Puts the entries of `copy` before those of this log.
    pub(super) fn prepend(&mut self, copy: Self) {
        let mut live = std::mem::replace(self, copy);
        while let Some((_, (time, item))) = live.entries.pop() {
            self.add(item, time);
        }
    }

    /// The number of keys whose retained event the log lacks.
    pub(super) fn evicted_keys(&self) -> u64 {
        self.evicted_earlier.saturating_add(self.evicted.len() as u64)
    }

    /// Raises [`evicted_keys`](Self::evicted_keys) to a number that a publisher or a bridge reports.
    pub(super) fn raise_evicted_keys(&mut self, count: u64) {
        self.evicted_earlier += count.saturating_sub(self.evicted_keys());
    }

    /// Keeps the event as the last one of its key, if it is the newest and has `keep_last`.
    fn retain(&mut self, event: &OpaqueEvent) {
        let has_keep_last = event.time > 0;
        if !has_keep_last {
            return;
        }

        let key = event.without_annotation().key_bytes().clone();
        // Sequence numbers are comparable only within a run. Across runs, the publish time decides.
        let is_newest = self.retained.get(&key).is_none_or(|(_, last)| {
            if last.run == event.run {
                last.number <= event.number
            } else {
                last.time <= event.time
            }
        });
        if !is_newest {
            return;
        }

        self.evicted.remove(&fnv1a(FNV_OFFSET, &key));
        self.retained.push(key, event.clone(), event.size());
        while let Some((_, key, _)) = self.retained.pop_excess(MAX_RETAINED, MAX_RETAINED_BYTES) {
            if self.evicted.len() < MAX_EVICTED_KEYS {
                self.evicted.insert(fnv1a(FNV_OFFSET, &key));
            }
        }
    }

    /// Records that the run continues at `next`, unless the log has already reached that number.
    fn skip_to(&mut self, run: u64, next: u64, now: Instant) {
        if self.runs.get(&run).is_none_or(|range| range.end < next) {
            self.push(Item::Position { run, next }, now);
        }
    }

    /// Appends an entry, updates the range of its run, and evicts the runs and entries in excess.
    fn push(&mut self, item: Item, now: Instant) {
        let (run, end) = item.position_after();
        let last_index = self.end_offset().index;
        let range = self.runs.entry(run).or_insert(RunRange { first: end, end, last_index });
        range.end = range.end.max(end);
        range.last_index = last_index;

        if self.runs.len() > MAX_RUNS
            && let Some((&least_recent, _)) =
                self.runs.iter().min_by_key(|(_, range)| range.last_index)
        {
            self.runs.remove(&least_recent);
        }

        self.entries.push((now, item));
        while let Some((_, (_, oldest))) = self.entries.pop_excess(MAX_ENTRIES, MAX_BYTES) {
            let (run, end) = oldest.position_after();
            self.runs.entry(run).and_modify(|range| range.first = range.first.max(end));
        }
    }

    /// Whether an item belongs to a run that was not evicted since.
    fn is_in_tracked_run(&self, item: &Item) -> bool {
        let (run, end) = item.position_after();
        let is_covered = |range: &RunRange| match item {
            Item::Event(..) => end > range.first,
            Item::Retained(..) | Item::Position { .. } => true,
        };
        self.runs.get(&run).is_some_and(is_covered)
    }

    /// A cursor with the given position in each run. The runs are added from the least to the most
    /// recently active, which is the order in which a full cursor evicts them.
    fn cursor(&self, position: impl Fn(u64, &RunRange) -> u64) -> EventCursor {
        let mut runs = Vec::from_iter(&self.runs);
        runs.sort_by_key(|(_, range)| range.last_index);
        runs.into_iter().map(|(run, range)| (*run, position(*run, range))).collect()
    }

    pub(super) fn start_cursor(&self) -> EventCursor {
        self.cursor(|_, range| range.first)
    }

    pub(super) fn end_cursor(&self) -> EventCursor {
        self.cursor(|_, range| range.end)
    }

    /// The end of each run that has an entry at `offset` or later. Without an offset in this log,
    /// the end of all runs.
    pub(super) fn end_cursor_since(&self, offset: Option<LogOffset>) -> EventCursor {
        let since = offset.filter(|offset| offset.log == self.id).map_or(0, |offset| offset.index);
        let changed = self.runs.iter().filter(|(_, range)| range.last_index >= since);
        changed.map(|(run, range)| (*run, range.end)).collect()
    }

    /// The position before the first entry that was appended at `time` or later. `None` is earlier
    /// than any entry.
    pub(super) fn position_at(&self, time: Option<Instant>) -> EventCursor {
        // Going backwards, the last insertion for each run is its earliest entry since `time`.
        let mut starts = BTreeMap::new();
        for (_, item) in
            self.entries.iter().rev().take_while(|(appended_at, _)| Some(*appended_at) >= time)
        {
            match item {
                Item::Event(event, _) => starts.insert(event.run, event.number),
                Item::Position { run, next } => starts.insert(*run, *next),
                Item::Retained(..) => None,
            };
        }
        self.cursor(|run, range| {
            starts.get(&run).map_or(range.end, |start| range.first.max(*start))
        })
    }

    /// Returns the positions that a reader at `cursor` must skip to, the retained events before
    /// them, and the offset of its first unread entry. The retained events are those that the
    /// reader skips and, with `all_retained`, also those before `cursor`.
    pub(super) fn seek(&self, cursor: &EventCursor, all_retained: bool) -> Page {
        let skipped = self.start_cursor().ahead_of(cursor);
        let is_before = |cursor: &EventCursor, e: &OpaqueEvent| cursor.is_past(e.run, e.number);
        let retained = self.retained.since(0).map(|(.., event)| event).filter(|event| {
            if is_before(cursor, event) { all_retained } else { is_before(&skipped, event) }
        });
        let positions =
            skipped.positions().into_iter().map(|(run, next)| Item::Position { run, next });
        let items =
            positions.chain(retained.map(|event| Item::Retained(event.clone(), event.time)));

        let is_unread = |(_, item): &(Instant, Item)| {
            let (run, end) = item.position_after();
            cursor.get(run).is_none_or(|next| next < end)
        };
        let first_unread = self.entries.iter().position(is_unread).unwrap_or(self.entries.len());
        let next = LogOffset { log: self.id, index: self.entries.start() + first_unread as u64 };
        Page { items: items.collect(), next }
    }

    /// Reads from an offset until `max_bytes` are reached. Returns `None` if the offset was evicted
    /// or belongs to another log.
    pub(super) fn read(&self, from: LogOffset, max_bytes: usize) -> Option<Page> {
        let (entries, next) = self.contains(from).then(|| self.entries_from(from, max_bytes))?;
        Some(Page { items: entries.into_iter().map(|(_, item)| item.clone()).collect(), next })
    }

    fn contains(&self, offset: LogOffset) -> bool {
        offset.log == self.id && (self.entries.start()..=self.entries.end()).contains(&offset.index)
    }

    /// The entries from an offset until `max_bytes` are reached, and the offset that follows them.
    /// Entries of evicted runs are skipped.
    fn entries_from(
        &self,
        from: LogOffset,
        max_bytes: usize,
    ) -> (Vec<&(Instant, Item)>, LogOffset) {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        for entry in self.entries.since(from.index) {
            next.index += 1;
            if self.is_in_tracked_run(&entry.1) {
                entries.push(entry);
                bytes += ITEM_OVERHEAD_BYTES + entry.1.bytes();
                if bytes >= max_bytes {
                    break;
                }
            }
        }
        (entries, next)
    }
}
