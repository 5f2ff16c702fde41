//! The store of a publisher's run as a log: how hubs copy it, and how leaves read it.
//!
//! A run is one process of a publisher. Its [`EventStore`] has the `recent` events in full. Of
//! older events, two tables remain: the `retained` event of each key, and the last of its `losses`.
//! `segments` exports all three for a replica, and `read` turns them into a part of a leaf's page.
//!
//! Guarantee: replaying the history creates no retained event that the source lacks.

use std::collections::BTreeMap;

use nebula_util::event_store::RingLog;

use super::reader::Reader;
use crate::events::retained::logic::store::EventStore;
use crate::events::wire::batch::BATCH_BYTES;
use crate::events::wire::key_bytes::SortedKey;
use crate::events::wire::leaf_protocol::{Loss, Millis, PagePart, Run, Segment, Tail};

/// The retained events that one subscription gets.
const MAX_REPLAY_BYTES: usize = 1 << 20;
const SEGMENT_BYTES: usize = 256 << 10;

impl EventStore {
    /// Makes `seq` the next sequence number, and returns whether that skips events. If so, the
    /// recent events are compacted, because they must be contiguous.
    ///
    /// Skipped events that are in neither table must be covered by `loss`: the number and the time
    /// of the last lost event whose key is unknown.
    pub(crate) fn skip_to(&mut self, seq: u64, at: Millis, loss: Option<(u64, Millis)>) -> bool {
        if seq <= self.next() {
            return false;
        }

        self.unkeyed_loss = loss.filter(|loss| loss.0 >= self.next()).max(self.unkeyed_loss);
        self.last_event_at = self.last_event_at.max(at);
        self.expire(Millis::MAX);
        self.recent = RingLog::new(seq);
        true
    }

    /// The segments that update a replica whose next event is `from`: losses, retained events, and
    /// then the tail of recent events. Only the tail advances the replica, so an aborted transfer
    /// leaves no unexplained gap.
    pub(crate) fn segments(&self, from: u64) -> Vec<Segment> {
        let first = self.recent.start().max(from);
        let mut events = Vec::from_iter(self.recent.since(first).cloned());
        let losses = self.losses.since(from).map(|(seq, key, loss)| (seq, key.0.clone(), *loss));
        let mut losses = Vec::from_iter(losses);

        // A hub retains what it replays. So an event that another publisher has replaced
        // travels as a loss, and a placeholder keeps the numbers of the others.
        for (seq, (at, event)) in (first..self.next()).zip(&mut events) {
            if event.time().is_some() && self.get(&SortedKey(event.key())).is_none() {
                let loss = Loss { at: *at, was_retained: false };
                losses.push((seq, std::mem::take(event).key(), loss));
            }
        }

        let retained = self.retained.since(from).take_while(|entry| entry.0 < first);
        let retained = retained.map(|(seq, _, kept)| (seq, kept.at, kept.event.clone()));
        let at = events.first().map_or(self.last_event_at, |(at, _)| *at);
        let tail = Tail { from, first, at, unkeyed_loss: self.unkeyed_loss, events };

        let losses = chunks(losses.into_iter(), SEGMENT_BYTES, |l| size_of_val(l) + l.1.len());
        let retained = chunks(retained, SEGMENT_BYTES, |kept| size_of_val(kept) + kept.2.len());
        let tables = losses.map(Segment::Losses).chain(retained.map(Segment::Retained));
        tables.chain((from < self.next()).then_some(Segment::Tail(tail))).collect()
    }

    /// Returns what follows the reader's position, and its new position: first the losses and the
    /// retained events of the range that it cannot read in full, then about a batch of recent
    /// events.
    pub(crate) fn read(&self, run: &Run, reader: &Reader) -> (PagePart, u64) {
        let Run { publisher, source, .. } = run;
        let position = reader.positions.get(&run.id).copied();
        let publisher = (*publisher, source.name.clone());
        let mut part = PagePart { publisher, missed: 0, not_kept: 0, events: Vec::new() };

        // An event is due if the subscription existed at its time. The start of a resumed
        // subscription is only an estimate, so everything after its position is due.
        let is_due =
            |at: Millis| (position.is_some() && reader.is_resumed) || reader.existed_at(at);
        let from = position.unwrap_or(1);
        let first = self.recent.start();
        let mut next = from.max(first + self.recent.partition_point(|(at, _)| !is_due(*at)) as u64);

        // The events in `from..next` are compacted or not due. Only the retained ones are sent.
        if from < next {
            let retained =
                reader.select(source, &self.retained, from).filter(|(seq, ..)| *seq < next);
            let retained = BTreeMap::from_iter(retained.map(|(seq, _, kept)| (seq, &kept.event)));

            let mut has_lost = self.unkeyed_loss.is_some_and(|(seq, at)| seq >= from && is_due(at));
            for (_, key, loss) in reader.select(source, &self.losses, from) {
                if is_due(loss.at) {
                    has_lost = true;
                    break;
                }
                part.not_kept += u64::from(loss.was_retained && self.get(key).is_none());
            }
            // Only the last loss of each key is known, so this count is an upper bound.
            if has_lost && from < first {
                part.missed = next - from - retained.len() as u64;
            }

            // If the retained events exceed the limit, the newest are sent.
            let newest = chunks(retained.values().rev(), MAX_REPLAY_BYTES, |event| event.len())
                .next()
                .unwrap_or_default();
            part.not_kept += (retained.len() - newest.len()) as u64;
            part.events.extend(newest.into_iter().rev().copied().cloned());
        }

        let mut bytes = 0;
        for (_, event) in self.recent.since(next) {
            if bytes >= BATCH_BYTES {
                break;
            }
            if event.frame().is_some_and(|frame| reader.wants(source, frame.key)) {
                bytes += event.len();
                part.events.push(event.clone());
            }
            next += 1;
        }

        (part, next)
    }
}

/// Splits items into chunks, each of which is full once it has `limit` bytes.
pub(super) fn chunks<T>(
    mut items: impl Iterator<Item = T>,
    limit: usize,
    size: fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let chunk = move || {
        let mut bytes = 0;
        let next = || (bytes < limit).then(|| items.next())?.inspect(|item| bytes += size(item));
        Vec::from_iter(std::iter::from_fn(next))
    };
    std::iter::repeat_with(chunk).take_while(|chunk| !chunk.is_empty())
}
