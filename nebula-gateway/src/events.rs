//! Sends events to browsers, as server-sent events.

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
