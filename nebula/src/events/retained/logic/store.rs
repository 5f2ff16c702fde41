//! The one store of a publisher's run: the last event of each key and, for leaves, the recent
//! history. Claims, members and hubs all read it, and every hub has a replica.
//!
//! A run is one process of the publisher. When an event leaves the history, it is *compacted*: it
//! either stays as the retained event of its key, or is recorded as the last *loss* of that key.
//!
//! Invariant, for leaves: each event is recent, or retained, or not later than the last loss of its
//! key, or not later than the last loss of an unknown key. So a reader at any position gets its
//! events, or learns that one of *its* keys has lost some.
//!
//! Limits: members get the newest [`MAX_KEYS`] or [`MAX_BYTES`], and the number of the other keys.
//! Only a store for leaves retains more. Beyond its limits, the oldest events are evicted.

use bytes::Bytes;
use nebula_util::event_store::{ByteSize, CompactedLog, RingLog};

use crate::events::wire::batch;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::key_bytes::SortedKey;
use crate::events::wire::leaf_protocol::{Loss, Millis};

const MAX_KEYS: usize = 1024;
const MAX_BYTES: usize = 1 << 20;
const MAX_EVICTED_KEYS: usize = 16_384;
/// Limits both the retained events, and the keys whose last loss is known.
pub(crate) const MAX_KEYS_FOR_LEAVES: usize = 1 << 17;
pub(crate) const MAX_BYTES_FOR_LEAVES: usize = 64 << 20;
const MAX_LOSS_BYTES: usize = 32 << 20;
/// The approximate memory that a table needs for an entry.
const ENTRY_BYTES: usize = 192;

impl ByteSize for EncodedEvent {
    fn bytes(&self) -> usize {
        self.len()
    }
}

/// The default is a store for members only, which has no history and ignores the times.
#[derive(Debug, Default)]
pub(crate) struct EventStore {
    is_for_leaves: bool,
    /// The history: the latest events without gaps, each with its time on the local clock.
    pub(crate) recent: RingLog<(Millis, EncodedEvent)>,
    /// The last event of each key, with its sequence number.
    pub(crate) retained: CompactedLog<SortedKey, RetainedEvent>,
    /// The last event of each key that the store no longer has. Without leaves, only evictions.
    pub(crate) losses: CompactedLog<SortedKey, Loss>,
    /// The number and the time of the last lost event whose key is unknown.
    pub(crate) unkeyed_loss: Option<(u64, Millis)>,
    pub(crate) last_event_at: Millis,
}

#[derive(Clone, Debug)]
pub(crate) struct RetainedEvent {
    /// The time on the local monotonic clock, as opposed to the publish time in the event.
    pub(crate) at: Millis,
    pub(crate) event: EncodedEvent,
    /// If another publisher retains an equal event, the later of their publish times. Members must
    /// get that time, or they would take the earlier event for replaced. Hubs compare the values.
    pub(crate) shared_time: Option<u64>,
    /// On a bridge: the key as feeds and taps get it, if that differs.
    annotated_key: Option<Bytes>,
}

impl RetainedEvent {
    /// The publish time for claims and members.
    pub(crate) fn time(&self) -> u64 {
        self.shared_time.or(self.event.time()).unwrap_or(0)
    }
}

impl EventStore {
    pub(crate) fn for_leaves() -> Self {
        let recent = RingLog::new(1);
        Self { is_for_leaves: true, recent, last_event_at: Millis::MIN, ..Self::default() }
    }

    /// The sequence number of the next event in the history.
    pub(crate) fn next(&self) -> u64 {
        self.recent.end()
    }

    pub(crate) fn get(&self, key: &SortedKey) -> Option<&RetainedEvent> {
        self.retained.get(key).map(|(_, retained)| retained)
    }

    /// Adds the next event, and retains it if it has a publish time.
    pub(crate) fn push(&mut self, seq: u64, at: Millis, event: EncodedEvent) {
        if self.is_for_leaves {
            self.last_event_at = self.last_event_at.max(at);
            self.recent.push((self.last_event_at, event.clone()));
        }
        if event.time().is_some() {
            self.retain(seq, at, event);
        }
        while let Some(evicted) = self.recent.pop_excess(batch::MAX_EVENTS, batch::MAX_BYTES) {
            self.compact(evicted);
        }
    }

    /// Makes an event the last one of its key, unless the store knows a later one.
    pub(crate) fn retain(&mut self, seq: u64, at: Millis, event: EncodedEvent) {
        self.last_event_at = self.last_event_at.max(at);
        let key = SortedKey(event.key());
        let (max_keys, max_bytes, bytes) = if self.is_for_leaves {
            (MAX_KEYS_FOR_LEAVES, MAX_BYTES_FOR_LEAVES, ENTRY_BYTES + event.len())
        } else {
            (MAX_KEYS, MAX_BYTES, event.len())
        };
        let retained = RetainedEvent { at, event, shared_time: None, annotated_key: None };

        if !self.is_for_leaves {
            // The key no longer counts as evicted.
            self.losses.remove(&key);
        } else if self.retained.get(&key).is_some_and(|(last, _)| last > seq)
            || self.losses.get(&key).is_some_and(|(last, _)| last >= seq)
        {
            // A replica gets `retained` and `losses` before the history that leads to them, so it
            // may already know a later state of this key.
            return self.release((seq, key, retained));
        }

        if let Some(replaced) = self.retained.insert(seq, key, retained, bytes)
            && replaced.0 != seq
        {
            self.release(replaced);
        }
        while let Some((seq, key, evicted)) = self.retained.pop_excess(max_keys, max_bytes) {
            self.record_loss(seq, &key.0, Loss { at: evicted.at, was_retained: true });
        }
    }

    /// Retains an imported event, whose key feeds and taps get in its annotated form.
    pub(crate) fn retain_imported(&mut self, seq: u64, event: EncodedEvent, annotated_key: &[u8]) {
        let key = SortedKey(event.key());
        self.retain(seq, 0, event);
        if let Some(retained) = self.retained.get_mut(&key).filter(|_| key.0 != annotated_key) {
            retained.annotated_key = Some(Bytes::copy_from_slice(annotated_key));
        }
    }

    /// Stops retaining a key, because another publisher has replaced its event.
    pub(crate) fn invalidate(&mut self, key: &SortedKey) {
        if let Some(removed) = self.retained.remove(key) {
            self.release(removed);
        }
    }

    /// The events that members get, if their key passes the filter, in publish order.
    pub(crate) fn matching(&self, matches: impl Fn(&[u8]) -> bool) -> Vec<(u64, EncodedEvent)> {
        let events = self.retained.since(self.first_for_members());
        let stamp = |(seq, _, RetainedEvent { event, shared_time, .. }): (u64, _, &_)| {
            let shared_time = shared_time.filter(|_| event.time().is_some());
            let shared = shared_time.map(|time| event.edit(|frame| frame.time = time));
            (seq, shared.unwrap_or_else(|| event.clone()))
        };
        events.filter(|(_, key, _)| matches(&key.0)).map(stamp).collect()
    }

    /// The events with which a feed or a tap starts.
    pub(crate) fn annotated(&self) -> Vec<(u64, EncodedEvent)> {
        let annotate = |event: EncodedEvent| {
            let key = self.get(&SortedKey(event.key())).and_then(|e| e.annotated_key.as_ref());
            key.map(|key| event.with_key(key)).unwrap_or(event)
        };
        self.matching(|_| true).into_iter().map(|(seq, event)| (seq, annotate(event))).collect()
    }

    /// How many keys that pass the filter have an event that members do not get.
    pub(crate) fn count_evicted(&self, matches: impl Fn(&[u8]) -> bool) -> u64 {
        let first = self.first_for_members();
        let older = self.retained.since(0).take_while(|(seq, ..)| *seq < first);
        let evicted =
            self.losses.since(0).filter(|(_, key, l)| l.was_retained && self.get(key).is_none());
        let keys = older.map(|(_, key, _)| key).chain(evicted.map(|(_, key, _)| key));
        keys.filter(|key| matches(&key.0)).count() as u64
    }

    /// The number of the oldest event that members get. They get the newest whatever its size.
    fn first_for_members(&self) -> u64 {
        let mut bytes = 0;
        let newest = self.retained.since(0).rev().take(MAX_KEYS).take_while(|(_, _, retained)| {
            let is_first = bytes == 0;
            bytes += retained.event.len();
            is_first || bytes <= MAX_BYTES
        });
        newest.last().map_or(0, |(seq, ..)| seq)
    }

    /// Compacts the events up to this time.
    pub(crate) fn expire(&mut self, until: Millis) {
        while self.recent.front().is_some_and(|(at, _)| *at <= until)
            && let Some(evicted) = self.recent.pop()
        {
            self.compact(evicted);
        }
    }

    /// Records an event that is no longer retained as lost, unless the history still has it.
    fn release(&mut self, (seq, key, RetainedEvent { at, .. }): (u64, SortedKey, RetainedEvent)) {
        if self.is_for_leaves && !(self.recent.start()..self.next()).contains(&seq) {
            self.record_loss(seq, &key.0, Loss { at, was_retained: false });
        }
    }

    /// Records an event that has left the history as lost, unless it is retained. An empty event is
    /// a placeholder from `segments`, whose loss was transferred separately.
    fn compact(&mut self, (seq, (at, event)): (u64, (Millis, EncodedEvent))) {
        let key = SortedKey(event.key());
        let is_retained = self.retained.get(&key).is_some_and(|(retained, _)| retained == seq);
        if !is_retained && event != EncodedEvent::default() {
            self.record_loss(seq, &key.0, Loss { at, was_retained: false });
        }
    }

    /// Records that the event `seq` of this key is gone, and drops a retained event that is not
    /// newer. If there are too many keys, the oldest losses merge into `unkeyed_loss`.
    pub(crate) fn record_loss(&mut self, seq: u64, key: &[u8], loss: Loss) {
        self.last_event_at = self.last_event_at.max(loss.at);
        let bytes = ENTRY_BYTES + key.len();
        // Copy the key, so that it does not keep the event's buffer alive.
        let key = SortedKey(Bytes::copy_from_slice(key));
        if self.retained.get(&key).is_some_and(|(retained, _)| retained <= seq) {
            self.retained.remove(&key);
        }
        if self.losses.get(&key).is_none_or(|(known, _)| known < seq) {
            self.losses.insert(seq, key, loss, bytes);
        }

        let max_keys = if self.is_for_leaves { MAX_KEYS_FOR_LEAVES } else { MAX_EVICTED_KEYS };
        while let Some((seq, _, loss)) = self.losses.pop_excess(max_keys, MAX_LOSS_BYTES) {
            self.unkeyed_loss = self.unkeyed_loss.max(Some((seq, loss.at)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use nebula_codec::Format;

    use super::*;

    /// Runs a test on both kinds of store, which must look the same to members.
    fn for_each_store(test: impl Fn(EventStore)) {
        [EventStore::default(), EventStore::for_leaves()].into_iter().for_each(test);
    }

    fn event(key: u64, bytes: usize) -> EncodedEvent {
        let key = |out: &mut Vec<u8>| out.write_all(&key.to_be_bytes());
        EncodedEvent::encode(Format::Cbor, None, 1, key, |out| out.write_all(&vec![0; bytes]))
            .unwrap()
    }

    fn numbers(store: &EventStore) -> Vec<u64> {
        store.matching(|_| true).into_iter().map(|(seq, _)| seq).collect()
    }

    #[test]
    fn last_events_keep_one_for_each_key() {
        for_each_store(|mut store| {
            for (seq, key) in [(1, 7), (2, 8), (3, 7), (4, 9)] {
                store.push(seq, 0, event(key, 10));
            }
            assert_eq!(numbers(&store), [2, 3, 4]);
            assert_eq!(store.matching(|key| key == 7_u64.to_be_bytes()).len(), 1);
            assert_eq!(store.count_evicted(|_| true), 0);
        });
    }

    #[test]
    fn members_do_not_get_the_oldest_events_beyond_the_limits() {
        let keys = MAX_KEYS as u64;
        for_each_store(|mut store| {
            for seq in 1..=3 * keys {
                store.push(seq, 0, event(seq, 1));
            }
            assert_eq!(numbers(&store), Vec::from_iter(2 * keys + 1..=3 * keys));
            assert_eq!(store.count_evicted(|_| true), 2 * keys);
            assert_eq!(store.count_evicted(|key| key == 7_u64.to_be_bytes()), 1);

            // The key is retained again, which evicts another key.
            store.push(3 * keys + 1, 0, event(7, 1));
            assert_eq!(store.count_evicted(|key| key == 7_u64.to_be_bytes()), 0);
            assert_eq!(store.count_evicted(|_| true), 2 * keys);

            store.push(3 * keys + 2, 0, event(0, MAX_BYTES));
            assert_eq!(numbers(&store), [3 * keys + 2]);
            assert_eq!(store.retained.since(0).count() == 1, !store.is_for_leaves);
        });
    }
}
