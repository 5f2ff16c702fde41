//! Sends events to browsers, as server-sent events.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::{Query, Request, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use macula::sync::Mutex;
use nebula::diagnostics::WatchedEvent;
use nebula::pubsub::Pattern;
use nebula::{Node, Status};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, interval};

use crate::gateway::IdentifyCaller;
use crate::response::{CallFailure, unbuffered};

/// The header in which a browser that connects again names the last event that it has received.
const LAST_ID: &str = "last-event-id";
/// The time for which events are collected without a client, since the last one may connect again.
const KEPT: Duration = Duration::from_secs(60);
/// The number of events of other keys after which a client is told its position.
const SKIPPED: u64 = 256;

/// The events of one name. All clients share one watch.
pub(crate) struct EventFeed {
    node: Node,
    name: String,
    caller: Option<Arc<IdentifyCaller>>,
    running: Mutex<Option<Arc<RunningFeed>>>,
}

/// The events that are collected while there are clients.
struct RunningFeed {
    /// A random number, which tells its events from those of another gateway or an earlier run.
    run: u64,
    log: Mutex<EventLog<WatchedEvent>>,
    changes: watch::Receiver<()>,
}

#[derive(Deserialize)]
pub(crate) struct EventQuery {
    key: Option<String>,
}

impl EventFeed {
    pub(crate) fn new(node: Node, name: String, caller: Option<Arc<IdentifyCaller>>) -> Self {
        Self { node, name, caller, running: Mutex::default() }
    }

    /// Begins to collect events, unless that has begun.
    fn running(self: &Arc<Self>) -> Arc<RunningFeed> {
        let mut running = self.running.lock();
        let known = running.get_or_insert_with(|| {
            let (changed, changes) = watch::channel(());
            let run = RandomState::new().build_hasher().finish();
            let running = Arc::new(RunningFeed { run, log: Mutex::new(EventLog::new()), changes });
            tokio::spawn(Arc::clone(self).collect(Arc::clone(&running), changed));
            running
        });
        Arc::clone(known)
    }

    /// Collects events until the node stops or nobody has wanted them for some time.
    async fn collect(self: Arc<Self>, running: Arc<RunningFeed>, changed: watch::Sender<()>) {
        let mut events = self.node.cluster().watch_last_events(&*self.name);
        let (mut ticks, mut wanted) = (interval(KEPT / 4), Instant::now());
        loop {
            tokio::select! {
                event = events.next() => {
                    // Without an event, the node has stopped.
                    let Some(mut event) = event else { break };
                    // The text is sent, and the other form takes many times its space.
                    event.value = serde_json::Value::Null;
                    let (key, published) = (event.key.to_string(), event.published);
                    running.log.lock().push(&key, published, event.json.len(), event);
                    changed.send_replace(());
                }
                _ = ticks.tick() => {
                    let mut known = self.running.lock();
                    // This task and the feed have one each.
                    if Arc::strong_count(&running) > 2 {
                        wanted = Instant::now();
                    } else if wanted.elapsed() >= KEPT {
                        *known = None;
                        return;
                    }
                }
            }
        }
        *self.running.lock() = None;
    }
}

impl RunningFeed {
    /// The id of a client that has got all events before this number.
    fn id(&self, next: u64) -> String {
        format!("{:016x}-{next}", self.run)
    }

    /// The number of the next event of a client with this id, if it is one of this feed.
    fn position(&self, id: &str) -> Option<u64> {
        let (run, next) = id.split_once('-')?;
        (u64::from_str_radix(run, 16) == Ok(self.run)).then(|| next.parse().ok()).flatten()
    }
}

/// The events that a client of a feed has got, and those that it gets next.
struct FeedCursor {
    feed: Arc<RunningFeed>,
    changes: watch::Receiver<()>,
    key: Option<String>,
    /// The number of the next event.
    next: u64,
    /// The position that the client knows.
    told: u64,
    ready: VecDeque<Event>,
}

impl FeedCursor {
    /// A client that connects again goes on where it was. Others get the last event of each key, if the type keeps them.
    fn new(feed: Arc<RunningFeed>, key: Option<String>, last_id: Option<&str>) -> Self {
        let changes = feed.changes.clone();
        let log = feed.log.lock();
        let known = last_id.and_then(|id| feed.position(id)).filter(|next| *next <= log.next());
        let (next, last) = match known {
            Some(next) => (next, Vec::new()),
            None => (log.next(), log.last_events()),
        };
        drop(log);
        let mut progress = Self { feed, changes, key, next, told: next, ready: VecDeque::new() };
        if last_id.is_some() && known.is_none() && !cfg!(mutant = "gap_of_events_is_not_told") {
            progress.ready.push_back(missed("unknown"));
        }
        for event in last {
            if progress.wants(&event) {
                progress.ready.push_back(Event::default().data(&event.json));
            }
        }
        progress.tell_position();
        progress
    }

    fn wants(&self, event: &WatchedEvent) -> bool {
        self.key.as_ref().is_none_or(|key| event.has_key(key))
    }

    /// An id without data is no event for a browser, which remembers it.
    fn tell_position(&mut self) {
        self.told = self.next;
        self.ready.push_back(Event::default().id(self.feed.id(self.next)));
    }

    /// The next event. `None` when the node has stopped.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Some(event);
            }
            self.changes.mark_unchanged();
            let found = self.feed.log.lock().get(self.next);
            let Some((event, gone)) = found else {
                self.changes.changed().await.ok()?;
                continue;
            };
            self.next += gone + 1;
            if gone + event.missed > 0 {
                self.ready.push_back(missed(&(gone + event.missed).to_string()));
            }
            if self.wants(&event) {
                self.told = self.next;
                let id = self.feed.id(self.next);
                self.ready.push_back(Event::default().id(id).data(&event.json));
            } else if self.next - self.told > SKIPPED {
                self.tell_position();
            }
        }
    }
}

fn missed(count: &str) -> Event {
    Event::default().event("missed").data(count)
}

pub(crate) async fn handle(
    State(feed): State<Arc<EventFeed>>,
    Query(EventQuery { key }): Query<EventQuery>,
    request: Request,
) -> Response {
    let (request, _) = request.into_parts();
    let last_id = request.headers.get(LAST_ID).and_then(|id| id.to_str().ok()).map(str::to_owned);
    if let Some(identify) = &feed.caller
        && let Err(refused) = identify(request).await
    {
        return CallFailure::from(refused).into_response();
    }
    if let Some(Err(error)) = key.as_ref().map(|key| key.parse::<Pattern>()) {
        let refused = Status::parameter_invalid("key").with("reason", error);
        return CallFailure::from(refused).into_response();
    }
    let progress = FeedCursor::new(feed.running(), key, last_id.as_deref());
    let events = stream::unfold(progress, |mut progress| async move {
        let event = progress.next().await?;
        Some((Ok::<_, Infallible>(event), progress))
    });
    unbuffered(Sse::new(events).keep_alive(KeepAlive::default()).into_response())
}

// The events that clients of a gateway may still want: the recent ones, and the last one of each key if their type keeps
// it.
//
// Limits: [`MAX_EVENTS`] recent events and [`MAX_KEYS`] last ones, each with [`MAX_BYTES`].

/// The number of events that a client can get later: because it is slow, or connects again.
const MAX_EVENTS: usize = 1024;
/// The number of keys whose last event is kept.
const MAX_KEYS: usize = 16_384;
/// The size of the events in each of the two lists. There is always room for one.
const MAX_BYTES: usize = 16 << 20;

/// Events with numbers that increase by one.
#[derive(Debug)]
pub(crate) struct EventLog<T> {
    /// The events before `next`, without a gap.
    recent: VecDeque<LoggedEvent<T>>,
    recent_bytes: usize,
    next: u64,
    /// The last event of each key.
    last: BTreeMap<u64, LoggedEvent<T>>,
    last_bytes: usize,
    numbers: BTreeMap<String, u64>,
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
        let (key, event) = (Arc::clone(&self.key), Arc::clone(&self.event));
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
            last_bytes: 0,
            numbers: BTreeMap::new(),
        }
    }

    /// The number of the next event.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Adds an event of this size. With a time, it is kept as the last one of its key, unless a newer one is known.
    pub(crate) fn push(
        &mut self,
        key: &str,
        published: Option<SystemTime>,
        bytes: usize,
        event: T,
    ) {
        let entry = LoggedEvent { key: key.into(), published, bytes, event: Arc::new(event) };
        if published.is_some() {
            if let Some(&number) = self.numbers.get(key) {
                let known = self.last.get(&number).and_then(|known| known.published);
                if known >= published {
                    return;
                }
                self.forget(number);
            }
            self.numbers.insert(key.to_owned(), self.next);
            self.last_bytes += bytes;
            self.last.insert(self.next, entry.clone());
            while self.last.len() > 1 && (self.last.len() > MAX_KEYS || self.last_bytes > MAX_BYTES)
            {
                let Some((&oldest, entry)) = self.last.first_key_value() else { break };
                self.numbers.remove(&*entry.key);
                self.forget(oldest);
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

    fn forget(&mut self, number: u64) {
        let entry = self.last.remove(&number);
        self.last_bytes -= entry.map_or(0, |entry| entry.bytes);
    }

    /// The last event of each key whose type keeps them, in their order.
    pub(crate) fn last_events(&self) -> Vec<Arc<T>> {
        self.last.values().map(|entry| Arc::clone(&entry.event)).collect()
    }

    /// The event with this number. If it is not known any more, the oldest one after it, and how many are missing. `None`
    /// if there is none yet.
    pub(crate) fn get(&self, number: u64) -> Option<(Arc<T>, u64)> {
        let oldest = self.next - self.recent.len() as u64;
        let missed = oldest.saturating_sub(number);
        let at = usize::try_from((number + missed).checked_sub(oldest)?).ok()?;
        self.recent.get(at).map(|entry| (Arc::clone(&entry.event), missed))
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
    fn log_returns_events_by_their_numbers_and_counts_those_that_are_gone() {
        let mut log = EventLog::new();
        assert_eq!((log.next(), log.get(0), log.get(7)), (0, None, None));
        for event in 0..MAX_EVENTS as u64 + 10 {
            log.push("", None, 1, event);
        }
        let end = log.next();
        for (number, found) in [
            (0, Some((10, 10))),
            (9, Some((10, 1))),
            (10, Some((10, 0))),
            (500, Some((500, 0))),
            (end - 1, Some((end - 1, 0))),
            (end, None),
            (u64::MAX, None),
        ] {
            let got = log.get(number).map(|(event, missed)| (*event, missed));
            assert_eq!(got, found, "{number}");
        }
        assert!(last(&log).is_empty());
        log.push("", None, MAX_BYTES, 7);
        assert_eq!(log.get(0).map(|(event, missed)| (*event, missed)), Some((7, end)));
    }

    #[test]
    fn log_keeps_the_newest_event_of_each_key() {
        let mut log = EventLog::new();
        // Several publishers, whose events arrive in any order, and some of them again.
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
        for number in 0..2 * MAX_KEYS as u64 {
            log.push(&number.to_string(), time(9), 1, number);
        }
        assert_eq!((last(&log).len(), last(&log)[0]), (MAX_KEYS, MAX_KEYS as u64));
        assert_eq!((log.numbers.len(), log.last_bytes), (MAX_KEYS, MAX_KEYS));
        log.push("large", time(9), MAX_BYTES, 7);
        assert_eq!((last(&log), log.numbers.len(), log.last_bytes), (vec![7], 1, MAX_BYTES));
    }
}
