//! The latest publish time that this node has seen for each key. When several nodes have retained
//! an event with the same key, the latest timestamp wins.
//!
//! Limits: [`MAX_KEYS`]. Beyond it, the keys with the oldest events are evicted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::events::wire::key_bytes::MAX_KEY_BYTES;

/// The maximum number of keys.
const MAX_KEYS: usize = 16_384;

/// The times of the newest events, in nanoseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct NewestEventTimes {
    times: BTreeMap<Bytes, u64>,
    keys_by_time: BTreeSet<(u64, Bytes)>,
}

impl NewestEventTimes {
    /// Records the time of an event. Returns `false` if a newer event with this key is known.
    pub(crate) fn add(&mut self, key: &[u8], time: u64) -> bool {
        if key.len() > MAX_KEY_BYTES {
            return true;
        }
        let known = self.times.get_key_value(key);
        if known.is_some_and(|(_, known)| time < *known) {
            return false;
        }

        let replaced =
            known.and_then(|(key, known)| self.keys_by_time.take(&(*known, key.clone())));
        let key = replaced.map_or_else(|| Bytes::copy_from_slice(key), |(_, key)| key);
        self.keys_by_time.insert((time, key.clone()));
        self.times.insert(key, time);
        if self.times.len() > MAX_KEYS
            && let Some((_, oldest)) = self.keys_by_time.pop_first()
        {
            self.times.remove(&oldest);
        }
        true
    }

    /// Whether an event with this key and time, or a newer one, is known.
    pub(crate) fn has_same_or_newer(&self, key: &[u8], time: u64) -> bool {
        self.times.get(key).is_some_and(|known| *known >= time)
    }

    /// Each key with its newest time.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Bytes, u64)> {
        self.times.iter().map(|(key, time)| (key.clone(), *time))
    }

    /// The timestamp for an event published `now`: later than any timestamp seen for its key.
    pub(crate) fn next(&mut self, key: &[u8], now: u64) -> u64 {
        let time = self.times.get(key).map_or(now, |known| now.max(known.saturating_add(1)));
        self.add(key, time);
        time
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn newest_event_of_each_key_is_known_whatever_the_order() {
        let mut newest = NewestEventTimes::default();
        assert!(newest.add(b"a", 5) && newest.add(b"b", 3) && newest.add(b"a", 7));
        assert!(!newest.add(b"a", 6) && newest.add(b"b", 4) && newest.add(b"a", 7));
        // A lagging clock does not make a new event older than the events that the node has seen.
        assert_eq!(
            (newest.next(b"a", 2), newest.next(b"a", 100), newest.next(b"c", 1)),
            (8, 100, 1)
        );
        assert!(!newest.add(b"a", 99));
    }

    #[test]
    fn event_can_be_published_after_the_maximum_timestamp() {
        let mut newest = NewestEventTimes::default();
        for time in [u64::MAX - 1, u64::MAX] {
            assert!(newest.add(b"a", time));
            assert_eq!((newest.next(b"a", 5), newest.next(b"a", 6)), (u64::MAX, u64::MAX));
        }
        assert_eq!(newest.next(b"b", 5), 5);
    }

    #[test]
    fn oldest_keys_are_evicted_when_there_are_too_many() {
        let mut newest = NewestEventTimes::default();
        for time in 1..3 * MAX_KEYS as u64 {
            newest.add(&(time / 2).to_be_bytes(), time);
        }
        assert_eq!((newest.times.len(), newest.keys_by_time.len()), (MAX_KEYS, MAX_KEYS));
        assert!(!newest.add(&(3 * MAX_KEYS as u64 / 2 - 1).to_be_bytes(), 1));
    }
}
