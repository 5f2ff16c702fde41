//! Fans the events of one type out to the clients of a gateway.
//!
//! Guarantee: clients with the same filter share a *channel*, which logs only the events that pass.
//! Events of other keys neither evict these nor wake the clients. A channel outlives its last
//! client, so that the client can resume.
//!
//! Limits: beyond [`MAX_TOTAL_BYTES`], the largest logs are trimmed first (max-min fairness).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nebula::extend::util::event_store::ByteSize as _;
use tokio::sync::watch;
use tokio::time::Instant;

use super::filter::{EventKey, Filter};
use super::log::{ENTRY_REF_BYTES, Entry, MAX_BYTES, Message, ReplayLog, Retained};

/// How long a channel is kept without a client.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of channels without a client that survive a [sweep](Fanout::sweep).
const MAX_IDLE_CHANNELS: usize = 16_384;
const MAX_CHANNEL_ENTRIES: usize = 16_384;
const MAX_RECENT_ENTRIES: usize = 1024;
/// The maximum size of all logs together.
const MAX_TOTAL_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Fanout {
    /// The [position](Entry::position) after the last entry.
    position: u64,
    /// The latest entries of all keys, for a client that resumes with another filter.
    recent: ReplayLog,
    retained: Retained,
    channels: BTreeMap<u64, Channel>,
    by_filter: BTreeMap<Filter, u64>,
    /// The channels by their filters' [prefixes](Filter::prefixes).
    by_prefix: HashMap<String, BTreeSet<u64>>,
    next_channel: u64,
    /// The size of all logs, with shared entries counted once.
    bytes: usize,
}

struct Channel {
    filter: Filter,
    log: ReplayLog,
    /// Each client holds a receiver.
    changed: watch::Sender<()>,
    idle_since: Option<Instant>,
}

/// A client's offset in its channel.
pub(super) struct Cursor {
    channel: u64,
    offset: u64,
    pub(super) changes: watch::Receiver<()>,
}

fn matches(filter: &Filter, entry: &Entry) -> bool {
    entry.key.as_ref().is_none_or(|key| filter.matches(key))
}

impl Fanout {
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Appends an event, and retains it if `published` is set. A replay of a retained event is
    /// skipped unless it is the newest of its key.
    pub(super) fn push_event(
        &mut self,
        key: EventKey,
        json: &str,
        published: Option<SystemTime>,
        is_replay: bool,
    ) {
        let entry = self.next_entry(Some(key), Message::Event(json.into()));
        let is_newest = published.is_none_or(|time| self.retained.insert(&entry, time));
        if is_newest || !is_replay {
            self.append(entry);
        }
    }

    /// Reports a loss to the clients of its key, or to all clients if the key is unknown.
    pub(super) fn push_missed(&mut self, key: Option<EventKey>, count: Option<u64>) {
        self.retained.invalidate(&key);
        self.append(self.next_entry(key, Message::Missed(count)));
    }

    fn next_entry(&self, key: Option<EventKey>, message: Message) -> Entry {
        Entry { position: self.position.saturating_add(message.event_count()), key, message }
    }

    fn append(&mut self, entry: Entry) {
        let entry = Arc::new(entry);
        self.position = entry.position;
        self.recent.push(&entry);
        self.bytes += entry.bytes() + ENTRY_REF_BYTES;
        self.bytes -= self.recent.trim(MAX_RECENT_ENTRIES, MAX_BYTES);

        for id in self.candidates(entry.key.as_ref()) {
            let channel =
                self.channels.get_mut(&id).filter(|channel| matches(&channel.filter, &entry));
            let Some(channel) = channel else { continue };
            channel.log.push(&entry);
            self.bytes += ENTRY_REF_BYTES;
            self.bytes -= channel.log.trim(MAX_CHANNEL_ENTRIES, MAX_BYTES);
            channel.changed.send_replace(());
        }
        drop(entry);
        self.enforce_memory_limit();
    }

    /// The channels whose filter may pass this key.
    fn candidates(&self, key: Option<&EventKey>) -> BTreeSet<u64> {
        let Some(key) = key.map(EventKey::as_str) else {
            return self.channels.keys().copied().collect();
        };
        let prefixes = (0..=key.len()).filter_map(|end| key.get(..end));
        prefixes.filter_map(|prefix| self.by_prefix.get(prefix)).flatten().copied().collect()
    }

    fn enforce_memory_limit(&mut self) {
        if self.bytes <= MAX_TOTAL_BYTES {
            return;
        }
        // Frees a quarter, so that the amortized cost per event is low.
        let mut max_bytes_per_log = MAX_BYTES;
        while self.bytes > MAX_TOTAL_BYTES / 4 * 3 && max_bytes_per_log > 0 {
            max_bytes_per_log /= 2;
            let max_entries = if max_bytes_per_log == 0 { 0 } else { MAX_CHANNEL_ENTRIES };
            let logs = self.channels.values_mut().map(|channel| &mut channel.log);
            self.bytes -= logs.map(|log| log.trim(max_entries, max_bytes_per_log)).sum::<usize>();
        }
    }

    pub(super) fn retained(&self, filter: &Filter) -> impl Iterator<Item = Message> {
        self.retained
            .iter()
            .filter(|entry| matches(filter, entry))
            .map(|entry| entry.message.clone())
    }

    /// Adds a client that has everything up to `position`.
    pub(super) fn join(&mut self, filter: Filter, position: u64) -> Cursor {
        self.enforce_memory_limit();
        let id = *self.by_filter.entry(filter.clone()).or_insert(self.next_channel);
        let channel = self.channels.entry(id).or_insert_with(|| {
            self.next_channel += 1;
            for prefix in filter.prefixes() {
                self.by_prefix.entry(prefix).or_default().insert(id);
            }
            let log = self.recent.filtered(|entry| matches(&filter, entry));
            self.bytes += log.len() * ENTRY_REF_BYTES;
            Channel { filter, log, changed: watch::Sender::new(()), idle_since: None }
        });

        channel.idle_since = None;
        let changes = channel.changed.subscribe();
        Cursor { channel: id, offset: channel.log.seek(position), changes }
    }

    /// A client's next message, and the position after it.
    pub(super) fn read(&self, cursor: &mut Cursor) -> Option<(Message, u64)> {
        cursor.changes.mark_unchanged();
        self.channels.get(&cursor.channel)?.log.read(&mut cursor.offset)
    }

    /// Removes the channels that have had no client for too long. Returns whether any remains.
    pub(super) fn sweep(&mut self, now: Instant) -> bool {
        let mut idle = 0;
        self.channels.retain(|id, channel| {
            if !channel.changed.is_closed() {
                return true;
            }
            if now - *channel.idle_since.get_or_insert(now) < IDLE_TIMEOUT
                && idle < MAX_IDLE_CHANNELS
            {
                idle += 1;
                return true;
            }

            self.bytes -= channel.log.trim(0, 0);
            self.by_filter.remove(&channel.filter);
            for prefix in channel.filter.prefixes() {
                self.by_prefix.entry(prefix).or_default().remove(id);
            }
            false
        });
        self.by_prefix.retain(|_, channels| !channels.is_empty());
        !self.channels.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::scope::Keys;

    #[test]
    fn lost_update_invalidates_the_retained_event_of_its_key() {
        let mut fanout = Fanout::default();
        for key in ["a", "b"] {
            fanout.push_event(EventKey::Text(key.into()), key, Some(SystemTime::UNIX_EPOCH), false);
        }
        fanout.push_missed(Some(EventKey::Text("a".into())), Some(1));
        let all = Filter::new(Keys::all(), None).unwrap();
        assert_eq!(Vec::from_iter(fanout.retained(&all)), [Message::Event("b".into())]);
    }

    #[test]
    fn memory_is_bounded_at_the_expense_of_the_largest_logs_and_is_released() {
        let mut fanout = Fanout::default();
        let filter = |key| Filter::new(Keys::one(key), None).unwrap();
        let mut cursors = Vec::from_iter((0..10).map(|key| fanout.join(filter(key), 0)));
        let large = "x".repeat(1 << 20);
        for key in (0..10).cycle().take(150) {
            let json = if key == 0 { "1" } else { &large };
            fanout.push_event(EventKey::from_json(key.to_string()), json, None, false);
            assert!(fanout.bytes <= MAX_TOTAL_BYTES);
        }
        let small = std::iter::from_fn(|| fanout.read(&mut cursors[0])).map(|(message, _)| message);
        assert_eq!(Vec::from_iter(small), vec![Message::Event("1".into()); 15]);
        assert_matches!(fanout.read(&mut cursors[1]), Some((Message::Missed(Some(_)), _)));

        drop(cursors);
        let now = Instant::now();
        assert!(fanout.sweep(now) && !fanout.sweep(now + IDLE_TIMEOUT));
        assert!(fanout.by_filter.is_empty() && fanout.by_prefix.is_empty());
        assert_eq!(fanout.recent.trim(0, 0), fanout.bytes);
    }
}
