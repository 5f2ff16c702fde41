//! Bounded storage for a feed: a replay log, and the last event of each key.

use std::sync::Arc;
use std::time::SystemTime;

use nebula::extend::util::event_store::{ByteSize, CompactedLog, RingLog};

use super::filter::EventKey;

/// The maximum size of a log, and of the retained events. The newest event always fits.
pub(super) const MAX_BYTES: usize = 16 << 20;
/// The maximum number of keys whose last event is retained.
const MAX_KEYS: usize = 16_384;
/// The memory that a log needs to refer to an entry.
pub(super) const ENTRY_REF_BYTES: usize = size_of::<(u64, Arc<Entry>)>();

/// What a client receives.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Message {
    /// An event as JSON.
    Event(Arc<str>),
    /// The number of lost events, if it is known.
    Missed(Option<u64>),
}

impl Message {
    /// The number of events that the message stands for. Capped, because it comes from a peer.
    pub(super) fn event_count(&self) -> u64 {
        match self {
            Self::Missed(Some(count)) => (*count).clamp(1, u32::MAX.into()),
            Self::Missed(None) | Self::Event(_) => 1,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The *position* after this entry: the number of events that the feed has had, of all keys.
    pub(super) position: u64,
    /// `None` for a loss that may concern any key.
    pub(super) key: Option<EventKey>,
    pub(super) message: Message,
}

impl ByteSize for Entry {
    fn bytes(&self) -> usize {
        let json = if let Message::Event(json) = &self.message { json.len() } else { 0 };
        size_of::<Self>() + json + self.key.as_ref().map_or(0, |key| key.as_str().len())
    }
}

/// The latest entries that passed one filter. An *offset* counts only the events of this log.
#[derive(Debug, Default)]
pub(super) struct ReplayLog {
    /// Each entry with the offset after it.
    entries: RingLog<(u64, Arc<Entry>)>,
    /// The offset and the position after the last evicted entry.
    start_offset: u64,
    start_position: u64,
}

impl ReplayLog {
    /// A copy with only some entries. All evicted events count as its own.
    pub(super) fn filtered(&self, matches: impl Fn(&Entry) -> bool) -> Self {
        let mut copy = Self { entries: RingLog::default(), ..*self };
        self.entries
            .iter()
            .filter(|(_, entry)| matches(entry))
            .for_each(|(_, entry)| copy.push(entry));
        copy
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn push(&mut self, entry: &Arc<Entry>) {
        let end = self.entries.back().map_or(self.start_offset, |(offset, _)| *offset);
        self.entries.push((end.saturating_add(entry.message.event_count()), Arc::clone(entry)));
    }

    /// Evicts the oldest entries beyond the limits. Returns the bytes that this has freed, which
    /// exclude entries that another log still holds.
    pub(super) fn trim(&mut self, max_entries: usize, max_bytes: usize) -> usize {
        let mut freed = 0;
        while let Some((_, (offset, entry))) = self.entries.pop_excess(max_entries, max_bytes) {
            self.start_offset = offset;
            self.start_position = entry.position;
            freed += ENTRY_REF_BYTES + Arc::into_inner(entry).map_or(0, |entry| entry.bytes());
        }
        freed
    }

    /// The offset of a reader that has everything up to `position`. If that part is evicted, the
    /// offset may be too low, so that a loss is never understated.
    pub(super) fn seek(&self, position: u64) -> u64 {
        let read = self.entries.partition_point(|(_, entry)| entry.position <= position);
        match read.checked_sub(1) {
            Some(last) => self.entries[last].0,
            None => self.start_offset.saturating_sub(self.start_position.saturating_sub(position)),
        }
    }

    /// Advances a reader. Returns its next message and the position after it.
    pub(super) fn read(&self, offset: &mut u64) -> Option<(Message, u64)> {
        if *offset < self.start_offset {
            let evicted = self.start_offset - std::mem::replace(offset, self.start_offset);
            return Some((Message::Missed(Some(evicted)), self.start_position));
        }
        let (end, entry) =
            self.entries.get(self.entries.partition_point(|(end, _)| end <= offset))?;
        *offset = *end;
        Some((entry.message.clone(), entry.position))
    }
}

/// The newest event of each key, for a type with `keep_last`.
#[derive(Debug, Default)]
pub(super) struct Retained(CompactedLog<Option<EventKey>, (SystemTime, Entry)>);

impl Retained {
    /// Returns `false` if this event or a newer one of its key is already retained.
    pub(super) fn insert(&mut self, entry: &Entry, published: SystemTime) -> bool {
        if self.0.get(&entry.key).is_some_and(|(_, (time, _))| *time >= published) {
            return false;
        }
        self.0.push(entry.key.clone(), (published, entry.clone()), entry.bytes());
        while self.0.pop_excess(MAX_KEYS, MAX_BYTES).is_some() {}
        true
    }

    /// Removes the event of a key whose later events were lost.
    pub(super) fn invalidate(&mut self, key: &Option<EventKey>) {
        self.0.remove(key);
    }

    /// The events in the order of their arrival.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.0.since(0).map(|(.., (_, entry))| entry)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn entry(position: u64, key: impl ToString, bytes: usize) -> Entry {
        let message = Message::Event("x".repeat(bytes).into());
        Entry { position, key: Some(EventKey::Text(key.to_string())), message }
    }

    #[test]
    fn reader_is_told_how_many_events_of_its_log_were_evicted() {
        let mut log = ReplayLog::default();
        (1..=5).for_each(|index| log.push(&Arc::new(entry(index * 10, "a", 1))));
        let mut offset = log.seek(15);
        log.trim(2, MAX_BYTES);
        assert_eq!(log.read(&mut offset), Some((Message::Missed(Some(2)), 30)));
        let rest = std::iter::from_fn(|| log.read(&mut offset)).map(|(_, position)| position);
        assert_eq!(Vec::from_iter(rest), [40, 50]);
        assert_eq!([0, 29, 30, 39, 40, u64::MAX].map(|it| log.seek(it)), [0, 2, 3, 3, 4, 5]);
    }

    #[test]
    fn newest_event_of_each_key_is_retained_within_the_limits() {
        let time = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let positions = |all: &Retained| Vec::from_iter(all.iter().map(|entry| entry.position));
        let mut retained = Retained::default();
        let events = [("a", 5), ("b", 2), ("a", 3), ("b", 4), ("b", 4), ("c", 1), ("a", 6)];
        for (position, (key, published)) in (1..).zip(events) {
            retained.insert(&entry(position, key, 1), time(published));
        }
        assert_eq!(positions(&retained), [4, 6, 7]);
        for position in 8..2 * MAX_KEYS as u64 {
            retained.insert(&entry(position, position, 1), time(9));
        }
        assert_eq!((retained.iter().count(), positions(&retained)[0]), (MAX_KEYS, MAX_KEYS as u64));
        retained.insert(&entry(99_999, "large", MAX_BYTES), time(9));
        assert_eq!((retained.iter().count(), positions(&retained)), (1, vec![99_999]));
    }
}
