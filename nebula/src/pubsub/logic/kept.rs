//! The last event of each key, for new subscribers.
//!
//! Limits: [`MAX_KEYS`] and [`MAX_BYTES`]. Beyond them, the events that were published first are
//! forgotten. New subscribers are told how many, up to [`MAX_FORGOTTEN`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::frames::EncodedEvent;
use crate::pubsub::publish::MAX_KEY;

/// The maximum number of keys whose last event is kept.
pub(crate) const MAX_KEYS: usize = 1024;
/// The maximum length of all kept events, in bytes.
pub(crate) const MAX_BYTES: usize = 1 << 20;

/// The maximum number of keys that are known to be forgotten.
pub(crate) const MAX_FORGOTTEN: usize = 16_384;

/// The last events by key.
#[derive(Debug, Default)]
pub(crate) struct LastEvents {
    numbers: BTreeMap<Bytes, u64>,
    events: BTreeMap<u64, EncodedEvent>,
    bytes: usize,
    /// The keys whose last event is not kept any more.
    forgotten: BTreeSet<Bytes>,
}

impl LastEvents {
    /// Keeps an event instead of the previous one of its key. Numbers must increase.
    pub(crate) fn insert(&mut self, number: u64, event: EncodedEvent) {
        if let Some(previous) = self.numbers.insert(event.key(), number) {
            self.remove(previous);
        }
        if !self.forgotten.is_empty() {
            self.forgotten.remove(&event.key());
        }
        self.bytes += event.len();
        self.events.insert(number, event);
        while self.events.len() > 1 && (self.events.len() > MAX_KEYS || self.bytes > MAX_BYTES) {
            let Some((&oldest, event)) = self.events.first_key_value() else { break };
            // A copy, so that the rest of the event is not kept.
            let key = Bytes::copy_from_slice(&event.key());
            self.numbers.remove(&key);
            if self.forgotten.len() < MAX_FORGOTTEN {
                self.forgotten.insert(key);
            }
            self.remove(oldest);
        }
    }

    /// The events whose key passes, in the order in which they were published.
    pub(crate) fn passing(&self, passes: impl Fn(&[u8]) -> bool) -> Vec<(u64, EncodedEvent)> {
        let passing = self.events.iter().filter(|(_, event)| passes(&event.key()));
        passing.map(|(number, event)| (*number, event.clone())).collect()
    }

    /// How many keys pass whose last event is not kept any more.
    pub(crate) fn count_forgotten(&self, passes: impl Fn(&[u8]) -> bool) -> u64 {
        self.forgotten.iter().filter(|key| passes(key)).count() as u64
    }

    fn remove(&mut self, number: u64) {
        if let Some(event) = self.events.remove(&number) {
            self.bytes -= event.len();
        }
    }
}

// When the newest event of each key was published, as far as this node knows. It tells which of the events that
// several nodes have kept is the last one.
//
// Limits: [`MAX_TIMED_KEYS`]. Beyond it, the keys with the oldest events are forgotten.

/// The maximum number of keys.
const MAX_TIMED_KEYS: usize = 16_384;

/// The times of the newest events, in nanoseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct NewestEventTimes {
    times: BTreeMap<Bytes, u64>,
    keys: BTreeSet<(u64, Bytes)>,
}

impl NewestEventTimes {
    /// Remembers the time of an event. Returns `false` if a newer one of its key is known.
    pub(crate) fn add(&mut self, key: &[u8], time: u64) -> bool {
        if key.len() > MAX_KEY {
            return true;
        }
        if let Some(known) = self.times.get_mut(key) {
            if time < *known {
                return cfg!(mutant = "kept_event_replaces_a_newer_one");
            }
            let Some((_, key)) = self.keys.take(&(*known, Bytes::copy_from_slice(key))) else {
                return true;
            };
            *known = time;
            self.keys.insert((time, key));
            return true;
        }
        let key = Bytes::copy_from_slice(key);
        self.keys.insert((time, key.clone()));
        self.times.insert(key, time);
        if self.times.len() > MAX_TIMED_KEYS
            && let Some((_, oldest)) = self.keys.pop_first()
        {
            self.times.remove(&oldest);
        }
        true
    }

    /// The time for an event that is published `now`: later than those that are known.
    pub(crate) fn next(&mut self, key: &[u8], now: u64) -> u64 {
        let time = self.times.get(key).map_or(now, |known| now.max(known.saturating_add(1)));
        self.add(key, time);
        time
    }
}

#[cfg(test)]
mod tests {
    use nebula_codec::Format;

    use super::super::frames::tests::encoded;
    use super::*;

    fn event(key: u64, bytes: usize) -> EncodedEvent {
        encoded(Format::Postcard, None, &key.to_be_bytes(), &vec![0; bytes])
    }

    fn numbers(events: &LastEvents) -> Vec<u64> {
        events.passing(|_| true).into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn last_events_keep_one_for_each_key() {
        let mut last = LastEvents::default();
        for (number, key) in [(1, 7), (2, 8), (3, 7), (4, 9)] {
            last.insert(number, event(key, 10));
        }
        assert_eq!(numbers(&last), [2, 3, 4]);
        assert_eq!(last.passing(|key| key == 7_u64.to_be_bytes()).len(), 1);
    }

    #[test]
    fn last_events_forget_the_oldest_when_there_are_too_many() {
        let mut last = LastEvents::default();
        for number in 0..3 * MAX_KEYS as u64 {
            last.insert(number, event(number, 1));
        }
        assert_eq!((numbers(&last).len(), numbers(&last)[0]), (MAX_KEYS, 2 * MAX_KEYS as u64));
        assert_eq!(last.numbers.len(), MAX_KEYS);
        assert_eq!(last.count_forgotten(|_| true), 2 * MAX_KEYS as u64);
        assert_eq!(last.count_forgotten(|key| key == 7_u64.to_be_bytes()), 1);
        // It is kept again, and another one is not.
        last.insert(9_999, event(7, 1));
        assert_eq!(last.count_forgotten(|key| key == 7_u64.to_be_bytes()), 0);
        assert_eq!(last.count_forgotten(|_| true), 2 * MAX_KEYS as u64);
        last.insert(10_000, event(0, MAX_BYTES));
        assert_eq!(numbers(&last), [10_000]);
        assert_eq!((last.numbers.len(), last.bytes), (1, event(0, MAX_BYTES).len()));
    }

    #[test]
    fn newest_event_of_each_key_is_known_whatever_the_order() {
        let mut newest = NewestEventTimes::default();
        assert!(newest.add(b"a", 5) && newest.add(b"b", 3) && newest.add(b"a", 7));
        assert!(!newest.add(b"a", 6) && newest.add(b"b", 4) && newest.add(b"a", 7));
        // A clock that is behind does not make an event older than those that the node has seen.
        assert_eq!(
            (newest.next(b"a", 2), newest.next(b"a", 100), newest.next(b"c", 1)),
            (8, 100, 1)
        );
        assert!(!newest.add(b"a", 99));
    }

    #[test]
    fn event_can_be_published_after_one_from_the_end_of_time() {
        let mut newest = NewestEventTimes::default();
        for time in [u64::MAX - 1, u64::MAX] {
            assert!(newest.add(b"a", time));
            assert_eq!((newest.next(b"a", 5), newest.next(b"a", 6)), (u64::MAX, u64::MAX));
        }
        assert_eq!(newest.next(b"b", 5), 5);
    }

    #[test]
    fn oldest_keys_are_forgotten_when_there_are_too_many() {
        let mut newest = NewestEventTimes::default();
        for time in 1..3 * MAX_TIMED_KEYS as u64 {
            newest.add(&(time / 2).to_be_bytes(), time);
        }
        assert_eq!((newest.times.len(), newest.keys.len()), (MAX_TIMED_KEYS, MAX_TIMED_KEYS));
        assert!(!newest.add(&(3 * MAX_TIMED_KEYS as u64 / 2 - 1).to_be_bytes(), 1));
    }
}
