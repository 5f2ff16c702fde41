//! Streams events to browsers as server-sent events (SSE).

use std::collections::VecDeque;
use std::convert::Infallible;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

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

use crate::call::IdentifyCaller;
use crate::event_log::EventLog;
use crate::response::{CallFailure, unbuffered};

/// The header in which a reconnecting browser sends the id of the last event it received.
const LAST_EVENT_ID_HEADER: &str = "last-event-id";
/// How long a feed keeps buffering events after its last client disconnects, in case that client
/// reconnects.
const FEED_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many events have been filtered out by key, a client is sent its current position.
const MAX_SKIPPED_EVENTS: u64 = 256;

/// The feed of one event type, identified by name. All clients share one subscription.
pub(crate) struct EventFeed {
    node: Node,
    name: String,
    caller: Option<Arc<IdentifyCaller>>,
    running: Mutex<Option<Arc<RunningFeed>>>,
}

/// Buffers events while there are clients.
struct RunningFeed {
    /// A random id that distinguishes this feed's events from those of another gateway or an
    /// earlier run.
    run_id: u64,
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

    /// Returns the running feed, starting it if necessary.
    fn running(self: &Arc<Self>) -> Arc<RunningFeed> {
        let mut running = self.running.lock();
        let current = running.get_or_insert_with(|| {
            let (changed, changes) = watch::channel(());
            let run_id = RandomState::new().build_hasher().finish();
            let running =
                Arc::new(RunningFeed { run_id, log: Mutex::new(EventLog::new()), changes });
            tokio::spawn(Arc::clone(self).collect(Arc::clone(&running), changed));
            running
        });
        Arc::clone(current)
    }

    /// Buffers events until the node stops or the feed has had no client for `FEED_IDLE_TIMEOUT`.
    async fn collect(self: Arc<Self>, running: Arc<RunningFeed>, changed: watch::Sender<()>) {
        let mut events = self.node.cluster().watch_last_events(&*self.name);
        let mut ticks = interval(FEED_IDLE_TIMEOUT / 4);
        let mut last_used = Instant::now();
        loop {
            tokio::select! {
                event = events.next() => {
                    // The stream ends when the node stops.
                    let Some(mut event) = event else { break };
                    // Drop the parsed value: only the JSON string is sent, and the value takes many
                    // times as much memory.
                    event.value = serde_json::Value::Null;
                    let key = event.key.to_string();
                    let published = event.published;
                    running.log.lock().push(&key, published, event.json.len(), event);
                    changed.send_replace(());
                }
                _ = ticks.tick() => {
                    let mut current = self.running.lock();
                    // This task and the feed hold one reference each.
                    if Arc::strong_count(&running) > 2 {
                        last_used = Instant::now();
                    } else if last_used.elapsed() >= FEED_IDLE_TIMEOUT {
                        *current = None;
                        return;
                    }
                }
            }
        }
        *self.running.lock() = None;
    }
}

impl RunningFeed {
    /// The SSE id for a client that has received all events before `next`.
    fn id(&self, next: u64) -> String {
        format!("{:016x}-{next}", self.run_id)
    }

    /// The sequence number at which a client with this SSE id resumes, if the id belongs to this
    /// feed.
    fn position(&self, id: &str) -> Option<u64> {
        let (run_id, next) = id.split_once('-')?;
        (u64::from_str_radix(run_id, 16) == Ok(self.run_id)).then(|| next.parse().ok()).flatten()
    }
}

/// A client's position in a feed, and the events queued for it.
struct FeedCursor {
    feed: Arc<RunningFeed>,
    changes: watch::Receiver<()>,
    key: Option<String>,
    /// The sequence number of the next event.
    next: u64,
    /// The last position sent to the client.
    sent_position: u64,
    ready: VecDeque<Event>,
}

impl FeedCursor {
    /// A reconnecting client resumes where it left off. Other clients get the last event of each
    /// key, if the event type retains it.
    fn new(feed: Arc<RunningFeed>, key: Option<String>, last_id: Option<&str>) -> Self {
        let changes = feed.changes.clone();
        let log = feed.log.lock();
        let resume_at = last_id.and_then(|id| feed.position(id)).filter(|next| *next <= log.next());
        let (next, retained) = match resume_at {
            Some(next) => (next, Vec::new()),
            None => (log.next(), log.last_events()),
        };
        drop(log);
        let mut cursor =
            Self { feed, changes, key, next, sent_position: next, ready: VecDeque::new() };
        if last_id.is_some() && resume_at.is_none() {
            cursor.ready.push_back(missed("unknown"));
        }
        for event in retained {
            if cursor.matches_key(&event) {
                cursor.ready.push_back(Event::default().data(&event.json));
            }
        }
        cursor.send_position();
        cursor
    }

    fn matches_key(&self, event: &WatchedEvent) -> bool {
        self.key.as_ref().is_none_or(|key| event.has_key(key))
    }

    /// Sends an id without data, which a browser remembers without dispatching an event.
    fn send_position(&mut self) {
        self.sent_position = self.next;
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
            let Some((event, evicted)) = found else {
                self.changes.changed().await.ok()?;
                continue;
            };
            self.next += evicted + 1;
            if evicted + event.missed > 0 {
                self.ready.push_back(missed(&(evicted + event.missed).to_string()));
            }
            if self.matches_key(&event) {
                self.sent_position = self.next;
                let id = self.feed.id(self.next);
                self.ready.push_back(Event::default().id(id).data(&event.json));
            } else if self.next - self.sent_position > MAX_SKIPPED_EVENTS {
                self.send_position();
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
    let last_id = request
        .headers
        .get(LAST_EVENT_ID_HEADER)
        .and_then(|id| id.to_str().ok())
        .map(str::to_owned);
    if let Some(identify) = &feed.caller
        && let Err(rejection) = identify(request).await
    {
        return CallFailure::from(rejection).into_response();
    }
    if let Some(Err(error)) = key.as_ref().map(|key| key.parse::<Pattern>()) {
        let rejection = Status::parameter_invalid("key").with("reason", error);
        return CallFailure::from(rejection).into_response();
    }
    let cursor = FeedCursor::new(feed.running(), key, last_id.as_deref());
    let events = stream::unfold(cursor, |mut cursor| async move {
        let event = cursor.next().await?;
        Some((Ok::<_, Infallible>(event), cursor))
    });
    unbuffered(Sse::new(events).keep_alive(KeepAlive::default()).into_response())
}
