//! The history of one publisher's run, for leaves. The publisher and every hub have a replica.
//!
//! Invariant: each event is recent, or retained, or not later than the last loss of its key, or not
//! later than the last loss of an unknown key. So a reader at any position gets its events, or
//! learns that one of *its* keys has lost some.

use std::collections::BTreeMap;

use bytes::Bytes;
use nebula_util::event_store::{ByteSize, CompactedLog, RingLog};

use super::reader::{Reader, SortedKey};
use crate::features::pubsub::wire::batch::{BATCH_BYTES, MAX_BYTES, MAX_EVENTS};
use crate::features::pubsub::wire::frames::EncodedEvent;
use crate::features::pubsub::wire::leaf_protocol::{Loss, Millis, PagePart, Run, Segment, Tail};

/// The limits of retained events, and of the keys whose last loss is known.
const MAX_KEYS: usize = 1 << 17;
pub(crate) const MAX_RETAINED_BYTES: usize = 64 << 20;
const MAX_LOSS_BYTES: usize = 32 << 20;
/// The approximate memory that a table needs for an entry.
const ENTRY_BYTES: usize = 192;
/// The retained events that one subscription gets.
const MAX_REPLAY_BYTES: usize = 1 << 20;
const SEGMENT_BYTES: usize = 256 << 10;

impl ByteSize for EncodedEvent {
    fn bytes(&self) -> usize {
        self.len()
    }
}

#[derive(Debug)]
pub(crate) struct RunLog {
    pub(crate) run: Run,
    recent: RingLog<(Millis, EncodedEvent)>,
    retained: CompactedLog<SortedKey, (Millis, EncodedEvent)>,
    losses: CompactedLog<SortedKey, Loss>,
    /// The number and the time of the last lost event whose key is unknown.
    unkeyed_loss: Option<(u64, Millis)>,
    pub(crate) last_event_at: Millis,
}

impl RunLog {
    pub(crate) fn new(run: Run) -> Self {
        Self {
            run,
            recent: RingLog::new(1),
            retained: CompactedLog::default(),
            losses: CompactedLog::default(),
            unkeyed_loss: None,
            last_event_at: Millis::MIN,
        }
    }

    /// The sequence number of the next event.
    pub(crate) fn next(&self) -> u64 {
        self.recent.end()
    }

    pub(crate) fn has_recent_events(&self) -> bool {
        !self.recent.is_empty()
    }

    pub(crate) fn compacted_bytes(&self) -> usize {
        self.retained.bytes() + self.losses.bytes()
    }

    pub(crate) fn push(&mut self, event: EncodedEvent, at: Millis) {
        let seq = self.next();
        self.last_event_at = self.last_event_at.max(at);
        self.recent.push((self.last_event_at, event.clone()));
        if event.time().is_some() {
            self.retain(seq, at, event);
        }
        while let Some(evicted) = self.recent.pop_excess(MAX_EVENTS, MAX_BYTES) {
            self.compact(evicted);
        }
    }

    /// Compacts the events up to this time.
    pub(crate) fn expire(&mut self, until: Millis) {
        while self.recent.front().is_some_and(|(at, _)| *at <= until)
            && let Some(evicted) = self.recent.pop()
        {
            self.compact(evicted);
        }
    }

    /// Continues at `seq`, and returns whether that skips events. Those that are not in the tables
    /// must be covered by `unkeyed_loss`.
    pub(crate) fn skip_to(
        &mut self,
        seq: u64,
        at: Millis,
        unkeyed_loss: Option<(u64, Millis)>,
    ) -> bool {
        let skips = seq > self.next();
        if skips {
            self.unkeyed_loss =
                unkeyed_loss.filter(|it| it.0 >= self.next()).max(self.unkeyed_loss);
            self.last_event_at = self.last_event_at.max(at);
            self.expire(Millis::MAX);
            self.recent = RingLog::new(seq);
        }
        skips
    }

    pub(crate) fn retained(&self, key: &SortedKey) -> Option<&(Millis, EncodedEvent)> {
        self.retained.get(key).map(|(_, entry)| entry)
    }

    pub(crate) fn retain(&mut self, seq: u64, at: Millis, event: EncodedEvent) {
        self.last_event_at = self.last_event_at.max(at);
        let key = SortedKey(event.key());
        let last = self.retained.get(&key).map(|it| it.0).max(self.losses.get(&key).map(|it| it.0));
        if last > Some(seq) {
            return self.release((seq, key, (at, event)));
        }
        let bytes = ENTRY_BYTES + event.len();
        if let Some(replaced) = self.retained.insert(seq, key, (at, event), bytes)
            && replaced.0 != seq
        {
            self.release(replaced);
        }
        while let Some((seq, key, (at, _))) = self.retained.pop_excess(MAX_KEYS, MAX_RETAINED_BYTES)
        {
            self.record_loss(seq, &key.0, Loss { at, was_retained: true });
        }
    }

    /// Stops retaining a key, because it has a newer event elsewhere.
    pub(crate) fn invalidate(&mut self, key: &SortedKey) {
        if let Some(removed) = self.retained.remove(key) {
            self.release(removed);
        }
    }

    /// Accounts for an event that is no longer retained.
    fn release(&mut self, (seq, key, (at, _)): (u64, SortedKey, (Millis, EncodedEvent))) {
        if !(self.recent.start()..self.next()).contains(&seq) {
            self.record_loss(seq, &key.0, Loss { at, was_retained: false });
        }
    }

    /// Accounts for an event that is no longer recent.
    fn compact(&mut self, (seq, (at, event)): (u64, (Millis, EncodedEvent))) {
        let key = SortedKey(event.key());
        if self.retained.get(&key).is_none_or(|(retained, _)| retained != seq) {
            self.record_loss(seq, &key.0, Loss { at, was_retained: false });
        }
    }

    pub(crate) fn record_loss(&mut self, seq: u64, key: &[u8], loss: Loss) {
        self.last_event_at = self.last_event_at.max(loss.at);
        let bytes = ENTRY_BYTES + key.len();
        // Copy the key, so that it does not keep the event's buffer alive.
        let key = SortedKey(Bytes::copy_from_slice(key));
        if self.retained.get(&key).is_some_and(|(retained, _)| retained < seq) {
            self.retained.remove(&key);
        }
        if self.losses.get(&key).is_none_or(|(known, _)| known < seq) {
            self.losses.insert(seq, key, loss, bytes);
        }
        while let Some((seq, _, loss)) = self.losses.pop_excess(MAX_KEYS, MAX_LOSS_BYTES) {
            self.unkeyed_loss = self.unkeyed_loss.max(Some((seq, loss.at)));
        }
    }

    /// What a replica lacks whose next event is `from`. Only the last segment advances it, so an
    /// aborted transfer leaves no unexplained gap.
    pub(crate) fn segments(&self, from: u64) -> Vec<Segment> {
        let mut segments = Vec::new();
        let first = self.recent.start().max(from);
        if from < first {
            let losses =
                self.losses.since(from).map(|(seq, key, loss)| (seq, key.0.clone(), *loss));
            segments.extend(chunks(losses, |it| it.1.len()).map(Segment::Losses));
            let retained = self.retained.since(from).take_while(|it| it.0 < first);
            let retained = retained.map(|(seq, _, (at, event))| (seq, *at, event.clone()));
            segments.extend(chunks(retained, |it| it.2.len()).map(Segment::Retained));
        }
        if from < self.next() {
            let events = Vec::from_iter(self.recent.since(first).cloned());
            let at = events.first().map_or(self.last_event_at, |(at, _)| *at);
            segments.push(Segment::Tail(Tail {
                from,
                first,
                at,
                unkeyed_loss: self.unkeyed_loss,
                events,
            }));
        }
        segments
    }

    /// Returns what follows the reader's position, and its new position.
    pub(crate) fn read(&self, reader: &Reader, position: Option<u64>) -> (PagePart, u64) {
        let Run { publisher, source, .. } = &self.run;
        let publisher = (*publisher, source.name.clone());
        let mut part = PagePart { publisher, missed: 0, not_kept: 0, events: Vec::new() };
        // The start of a resumed subscription is an estimate, so a position overrides it.
        let is_due = |at: Millis| position.is_some() && reader.is_resumed || reader.existed_at(at);
        let from = position.unwrap_or(1);
        let first = self.recent.start();
        let mut next = from.max(first + self.recent.partition_point(|(at, _)| !is_due(*at)) as u64);
        if from < next {
            let retained = reader.select(source, &self.retained, from).filter(|it| it.0 < next);
            let retained = BTreeMap::from_iter(retained.map(|(seq, _, (_, event))| (seq, event)));
            let mut has_lost = self.unkeyed_loss.is_some_and(|(seq, at)| seq >= from && is_due(at));
            for (_, key, loss) in reader.select(source, &self.losses, from) {
                if is_due(loss.at) {
                    has_lost = true;
                    break;
                }
                part.not_kept += u64::from(loss.was_retained && self.retained(key).is_none());
            }
            if has_lost && from < first {
                part.missed = next - from - retained.len() as u64;
            }
            let newest = chunk(&mut retained.values().rev(), MAX_REPLAY_BYTES, |it| it.len());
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

/// Takes items until they have `limit` bytes.
fn chunk<T>(
    items: &mut impl Iterator<Item = T>,
    limit: usize,
    size: impl Fn(&T) -> usize,
) -> Vec<T> {
    let mut bytes = 0;
    let next = || (bytes < limit).then(|| items.next())?.inspect(|it| bytes += size(it));
    std::iter::from_fn(next).collect()
}

fn chunks<T>(
    mut items: impl Iterator<Item = T>,
    size: fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let next = move || chunk(&mut items, SEGMENT_BYTES, |it| size_of::<T>() + size(it));
    std::iter::repeat_with(next).take_while(|it| !it.is_empty())
}
