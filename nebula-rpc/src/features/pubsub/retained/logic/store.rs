//! Retained events: the last event of each key, for new subscribers.
//!
//! Limits: [`MAX_KEYS`] and [`MAX_BYTES`]. Beyond them, the oldest events are evicted. New
//! subscribers are told how many keys were evicted. That count is capped at [`MAX_EVICTED_KEYS`].

use std::collections::BTreeSet;

use bytes::Bytes;
use nebula_util::event_store::CompactedLog;

use crate::features::pubsub::wire::frames::EncodedEvent;

/// The maximum number of keys whose last event is retained.
pub(crate) const MAX_KEYS: usize = 1024;
/// The maximum total size of retained events, in bytes.
pub(crate) const MAX_BYTES: usize = 1 << 20;

/// The maximum number of evicted keys that are tracked.
pub(crate) const MAX_EVICTED_KEYS: usize = 16_384;

/// The last events by key.
#[derive(Debug, Default)]
pub(crate) struct RetainedEvents {
    /// Each event, and whether another publisher retains an equal one.
    events: CompactedLog<Bytes, (EncodedEvent, bool)>,
    /// The keys whose last event was evicted.
    evicted: BTreeSet<Bytes>,
}

impl RetainedEvents {
    /// Retains an event, replacing the previous event of its key. Numbers must increase.
    pub(crate) fn insert(&mut self, seq: u64, event: EncodedEvent) {
        let key = event.key();
        let bytes = event.len();
        self.evicted.remove(&key);
        self.events.insert(seq, key, (event, false), bytes);
        while let Some((_, key, _)) = self.events.pop_excess(MAX_KEYS, MAX_BYTES) {
            if self.evicted.len() < MAX_EVICTED_KEYS {
                // Copy the key, so that it does not keep the event's buffer alive.
                self.evicted.insert(Bytes::copy_from_slice(&key));
            }
        }
    }

    /// The events whose key passes the filter, in publish order.
    pub(crate) fn matching(&self, matches: impl Fn(&[u8]) -> bool) -> Vec<(u64, EncodedEvent)> {
        let matching = self.events.since(0).filter(|(_, key, _)| matches(key));
        matching.map(|(seq, _, (event, _))| (seq, event.clone())).collect()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&EncodedEvent> {
        self.events.get(key).map(|(_, (event, _))| event)
    }

    /// Each retained key with the time of its event.
    pub(crate) fn times(&self) -> impl Iterator<Item = (Bytes, u64)> {
        self.events.since(0).filter_map(|(_, key, (event, _))| Some((key.clone(), event.time()?)))
    }

    /// Whether this node retains an event of the key, and no other publisher an equal one.
    pub(crate) fn is_exclusive(&self, key: &[u8]) -> bool {
        self.events.get(key).is_some_and(|(_, (_, is_shared))| !is_shared)
    }

    /// Notes that another publisher retains an equal event. Both get the later `time`, or
    /// subscribers would take the earlier one for replaced.
    pub(crate) fn share(&mut self, key: &[u8], time: u64) {
        let Some((seq, (event, _))) = self.events.get(key) else { return };
        let event = event.with_time(time);
        self.events.insert(seq, event.key(), (event.clone(), true), event.len());
    }

    /// Removes the event of a key, which another publisher has replaced.
    pub(crate) fn invalidate(&mut self, key: &[u8]) {
        self.events.remove(key);
    }

    /// How many evicted keys pass the filter.
    pub(crate) fn count_evicted(&self, matches: impl Fn(&[u8]) -> bool) -> u64 {
        self.evicted.iter().filter(|key| matches(key)).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use nebula_codec::Format;

    use super::*;
    use crate::features::pubsub::wire::frames::tests::encoded;

    fn event(key: u64, bytes: usize) -> EncodedEvent {
        encoded(Format::Postcard, None, &key.to_be_bytes(), &vec![0; bytes])
    }

    fn numbers(events: &RetainedEvents) -> Vec<u64> {
        events.matching(|_| true).into_iter().map(|(seq, _)| seq).collect()
    }

    #[test]
    fn last_events_keep_one_for_each_key() {
        let mut last = RetainedEvents::default();
        for (seq, key) in [(1, 7), (2, 8), (3, 7), (4, 9)] {
            last.insert(seq, event(key, 10));
        }
        assert_eq!(numbers(&last), [2, 3, 4]);
        assert_eq!(last.matching(|key| key == 7_u64.to_be_bytes()).len(), 1);
    }

    #[test]
    fn oldest_retained_events_are_evicted_beyond_the_limits() {
        let mut last = RetainedEvents::default();
        for seq in 0..3 * MAX_KEYS as u64 {
            last.insert(seq, event(seq, 1));
        }
        assert_eq!((numbers(&last).len(), numbers(&last)[0]), (MAX_KEYS, 2 * MAX_KEYS as u64));
        assert_eq!(last.count_evicted(|_| true), 2 * MAX_KEYS as u64);
        assert_eq!(last.count_evicted(|key| key == 7_u64.to_be_bytes()), 1);
        // The key is retained again, which evicts another key.
        last.insert(9_999, event(7, 1));
        assert_eq!(last.count_evicted(|key| key == 7_u64.to_be_bytes()), 0);
        assert_eq!(last.count_evicted(|_| true), 2 * MAX_KEYS as u64);
        last.insert(10_000, event(0, MAX_BYTES));
        assert_eq!(numbers(&last), [10_000]);
        assert_eq!(last.events.bytes(), event(0, MAX_BYTES).len());
    }
}
