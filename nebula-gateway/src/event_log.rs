//! Replay buffer for the clients of a gateway: the recent events, and the last event of each key if
//! the event type retains it.
//!
//! Limits: [`MAX_EVENTS`] recent events and [`MAX_KEYS`] retained events, with up to [`MAX_BYTES`]
//! for each list.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::SystemTime;

/// Number of events buffered for clients that are slow or reconnect.
const MAX_EVENTS: usize = 1024;
/// Maximum number of keys whose last event is retained.
const MAX_KEYS: usize = 16_384;
/// Maximum total size of the events in each of the two lists. A list always keeps its newest event,
/// however large.
const MAX_BYTES: usize = 16 << 20;

/// Events with consecutive sequence numbers.
#[derive(Debug)]
pub(crate) struct EventLog<T> {
    /// The events before `next`, without a gap.
    recent: VecDeque<LoggedEvent<T>>,
    recent_bytes: usize,
    next: u64,
    /// The last event of each key.
    last: BTreeMap<u64, LoggedEvent<T>>,
    retained_bytes: usize,
    sequence_by_key: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct LoggedEvent<T> {
    key: Arc<str>,
    published: Option<SystemTime>,
    bytes: usize,
    event: Arc<T>,
}

impl<T> Clone for LoggedEvent<T> {
    fn clone(&self) -> Self {
        let key = Arc::clone(&self.key);
        let event = Arc::clone(&self.event);
        Self { key, event, ..*self }
    }
}

impl<T> EventLog<T> {
    pub(crate) fn new() -> Self {
        Self {
            recent: VecDeque::new(),
            recent_bytes: 0,
            next: 0,
            last: BTreeMap::new(),
            retained_bytes: 0,
            sequence_by_key: BTreeMap::new(),
        }
    }

    /// The sequence number of the next event.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Appends an event of size `bytes`. If `published` is set, the event is also retained as the
    /// last of its key, unless a newer event is known.
    pub(crate) fn push(
        &mut self,
        key: &str,
        published: Option<SystemTime>,
        bytes: usize,
        event: T,
    ) {
        let entry = LoggedEvent { key: key.into(), published, bytes, event: Arc::new(event) };
        if published.is_some() {
            if let Some(&sequence) = self.sequence_by_key.get(key) {
                let previous = self.last.get(&sequence).and_then(|previous| previous.published);
                if previous >= published {
                    return;
                }
                self.remove_retained(sequence);
            }
            self.sequence_by_key.insert(key.to_owned(), self.next);
            self.retained_bytes += bytes;
            self.last.insert(self.next, entry.clone());
            while self.last.len() > 1
                && (self.last.len() > MAX_KEYS || self.retained_bytes > MAX_BYTES)
            {
                let Some((&oldest, entry)) = self.last.first_key_value() else { break };
                self.sequence_by_key.remove(&*entry.key);
                self.remove_retained(oldest);
            }
        }
        self.recent_bytes += bytes;
        self.recent.push_back(entry);
        self.next += 1;
        while self.recent.len() > 1
            && (self.recent.len() > MAX_EVENTS || self.recent_bytes > MAX_BYTES)
        {
            let oldest = self.recent.pop_front();
            self.recent_bytes -= oldest.map_or(0, |entry| entry.bytes);
        }
    }

    fn remove_retained(&mut self, sequence: u64) {
        let entry = self.last.remove(&sequence);
        self.retained_bytes -= entry.map_or(0, |entry| entry.bytes);
    }

    /// The retained last event of each key, in log order.
    pub(crate) fn last_events(&self) -> Vec<Arc<T>> {
        self.last.values().map(|entry| Arc::clone(&entry.event)).collect()
    }

    /// Returns the event with this sequence number, or `None` if there is none yet. If the event
    /// was evicted, returns the oldest later event and the number of missed events.
    pub(crate) fn get(&self, sequence: u64) -> Option<(Arc<T>, u64)> {
        let oldest = self.next - self.recent.len() as u64;
        let missed = oldest.saturating_sub(sequence);
        let index = usize::try_from((sequence + missed).checked_sub(oldest)?).ok()?;
        self.recent.get(index).map(|entry| (Arc::clone(&entry.event), missed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn time(seconds: u64) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
    }

    fn last(log: &EventLog<u64>) -> Vec<u64> {
        log.last_events().iter().map(|event| **event).collect()
    }

    #[test]
    fn log_returns_events_by_sequence_number_and_counts_evicted_events() {
        let mut log = EventLog::new();
        assert_eq!((log.next(), log.get(0), log.get(7)), (0, None, None));
        for event in 0..MAX_EVENTS as u64 + 10 {
            log.push("", None, 1, event);
        }
        let end = log.next();
        for (sequence, found) in [
            (0, Some((10, 10))),
            (9, Some((10, 1))),
            (10, Some((10, 0))),
            (500, Some((500, 0))),
            (end - 1, Some((end - 1, 0))),
            (end, None),
            (u64::MAX, None),
        ] {
            let got = log.get(sequence).map(|(event, missed)| (*event, missed));
            assert_eq!(got, found, "{sequence}");
        }
        assert!(last(&log).is_empty());
        log.push("", None, MAX_BYTES, 7);
        assert_eq!(log.get(0).map(|(event, missed)| (*event, missed)), Some((7, end)));
    }

    #[test]
    fn log_keeps_the_newest_event_of_each_key() {
        let mut log = EventLog::new();
        // Events from several publishers arrive in any order, some of them duplicated.
        for (key, published, event) in [
            ("a", 5, 1),
            ("b", 2, 2),
            ("a", 3, 3),
            ("b", 4, 4),
            ("b", 4, 5),
            ("c", 1, 6),
            ("a", 6, 7),
        ] {
            log.push(key, time(published), 1, event);
        }
        assert_eq!((last(&log), log.next()), (vec![4, 6, 7], 5));
        for sequence in 0..2 * MAX_KEYS as u64 {
            log.push(&sequence.to_string(), time(9), 1, sequence);
        }
        assert_eq!((last(&log).len(), last(&log)[0]), (MAX_KEYS, MAX_KEYS as u64));
        assert_eq!((log.sequence_by_key.len(), log.retained_bytes), (MAX_KEYS, MAX_KEYS));
        log.push("large", time(9), MAX_BYTES, 7);
        assert_eq!(
            (last(&log), log.sequence_by_key.len(), log.retained_bytes),
            (vec![7], 1, MAX_BYTES)
        );
    }
}
