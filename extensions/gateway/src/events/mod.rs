//! Streams events to browsers as server-sent events (SSE).
//!
//! The first client of an event type starts one subscription for all clients. `fanout.rs` appends
//! each event to the replay logs (`log.rs`) of the clients whose filter (`filter.rs`) it passes.
//!
//! That shared subscription is the feed. Each SSE id has the form `FEED-POSITION`. A reconnecting
//! browser sends its last id, and resumes from that position if the same feed is still running.
//! Otherwise it gets a `missed` event, and starts like a new client.

mod fanout;
mod filter;
mod log;
pub(crate) mod multiplex;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Query, State};
use axum::http::header::ACCEPT;
use axum::http::request::Parts;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use nebula::extend::NodeExt as _;
use nebula::extend::events::{FeedItem, event_feed};
use nebula::extend::util::{Discard as _, Mutex};
use nebula::trust::access::Permission;
use nebula::{Node, Status};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, interval};

use self::fanout::{Cursor, Fanout, IDLE_TIMEOUT};
use self::filter::{EventKey, Filter};
use self::log::Message;
use crate::access::AccessControl;
use crate::recording::recorded_as;
use crate::response::{CallFailure, disable_proxy_buffering};
use crate::scope::Scope;
use crate::server::OpeningFrames;
use crate::wire_keys::LAST_EVENT_ID_HEADER;

/// An SSE id that belongs to no feed, so that a client that reconnects with it gets `missed`.
const UNRESUMABLE_ID: &str = "none";

/// The route of one event type, identified by name.
pub(crate) struct ExposedEvents {
    node: Node,
    name: String,
    access: Arc<AccessControl>,
    /// `None` until a client connects, and again once the feed has stopped.
    running: Mutex<Option<Arc<RunningFeed>>>,
}

/// Buffers events while there are clients.
struct RunningFeed {
    /// A random id that distinguishes this feed's events from those of another gateway or an
    /// earlier run.
    run_id: u64,
    fanout: Mutex<Fanout>,
    /// Whether the publishers know of the feed. Closed when the node stops.
    is_subscribed: watch::Receiver<bool>,
}

/// What one client receives of one event type.
struct Subscription {
    /// The retained events, and a notice if the client cannot resume.
    initial: Vec<Message>,
    /// The SSE id with which the client resumes after those.
    id: String,
    /// The later messages with their ids, until the feed stops.
    updates: BoxStream<'static, (Message, String)>,
}

#[derive(Deserialize)]
pub(crate) struct EventQuery {
    key: Option<String>,
}

/// Handles `GET /events/NAME`.
pub(crate) async fn handle(
    State(route): State<Arc<ExposedEvents>>,
    Query(EventQuery { key }): Query<EventQuery>,
    request: Parts,
) -> Result<Response, CallFailure> {
    let scope = match route.access.authorize_request(&request).await {
        Ok((_, scope)) => scope,
        Err(failure) => return Ok(retry_if_transient(failure.into_response(), &request)),
    };

    let filter = route.authorize(&scope, key.as_deref())?;
    let Subscription { initial, id, updates } = route.subscribe(filter, last_id(&request)).await;
    let initial = initial.into_iter().map(|message| with_message(Event::default(), message));
    let updates = updates.map(|(message, id)| with_message(Event::default().id(id), message));
    Ok(respond(initial.collect(), &id, updates, scope))
}

fn last_id(request: &Parts) -> Option<&str> {
    request.headers.get(LAST_EVENT_ID_HEADER)?.to_str().ok()
}

/// Streams the `initial` events, then the `id` that resumes after them, and then the `updates`
/// until the client's scope is revoked.
fn respond(
    mut initial: Vec<Event>,
    id: &str,
    updates: impl Stream<Item = Event> + Send + 'static,
    scope: Scope,
) -> Response {
    let mut revoked = scope.into_revoked();
    if (&mut revoked).now_or_never().is_some() {
        // The client gets no event, so its next connection must not resume after those.
        let id = if initial.is_empty() { id } else { UNRESUMABLE_ID };
        return event_stream(vec![Event::default().id(id)], stream::empty());
    }

    // A browser remembers an id without data, but dispatches no event.
    initial.push(Event::default().id(id));
    event_stream(initial, updates.take_until(revoked))
}

/// A shutdown may cut off the `updates`, but not the `opening` events. Without their id, a browser
/// would reconnect as a new client, and not learn of its gap.
fn event_stream(
    opening: Vec<Event>,
    updates: impl Stream<Item = Event> + Send + 'static,
) -> Response {
    let opening_frames = OpeningFrames(opening.len());
    let events = Sse::new(stream::iter(opening).chain(updates).map(Ok::<_, Infallible>));
    let response = (Extension(opening_frames), events.keep_alive(KeepAlive::default()));
    disable_proxy_buffering(response.into_response())
}

fn forbidden() -> Status {
    Status::forbidden("this client may not read these events")
}

/// Replaces a transient error by an empty stream, if the client is an `EventSource`. That reconnects
/// when a stream ends, but gives up after any status other than 200.
fn retry_if_transient(error: Response, request: &Parts) -> Response {
    let status = error.status();
    let is_transient = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
    let is_event_source =
        request.headers.get(ACCEPT).is_some_and(|accept| accept == "text/event-stream");
    if !is_transient || !is_event_source {
        return error;
    }

    let mut comment = Event::default().comment(status.to_string());
    // The page believes that it is subscribed from now on, but gets no events until it reconnects.
    // This id makes that next connection report the gap.
    if last_id(request).is_none() {
        comment = comment.id(UNRESUMABLE_ID);
    }
    recorded_as(error, event_stream(vec![comment], stream::empty()))
}

impl ExposedEvents {
    pub(crate) fn new(node: Node, name: String, access: Arc<AccessControl>) -> Self {
        Self { node, name, access, running: Mutex::default() }
    }

    fn authorize(&self, scope: &Scope, key: Option<&str>) -> Result<Filter, Status> {
        let filter = Filter::new(scope.event_keys(&self.name).ok_or_else(forbidden)?, key)?;
        if !self.may_subscribe() {
            return Err(Status::forbidden("the gateway may not subscribe to these events"));
        }
        Ok(filter)
    }

    async fn subscribe(self: &Arc<Self>, filter: Filter, last_id: Option<&str>) -> Subscription {
        let feed = self.get_or_start_feed();
        // The wait fails if the node has stopped. The client then gets an empty stream instead of
        // an error, after which a browser would not reconnect.
        feed.is_subscribed
            .clone()
            .wait_for(|is_subscribed| *is_subscribed)
            .await
            .discard("a stopped node has no events");
        feed.join(filter, last_id)
    }

    /// Whether the cluster's access policy lets the gateway's node subscribe to these events.
    fn may_subscribe(&self) -> bool {
        self.node.access().authorize(self.node.id(), Permission::Subscribe(&self.name)).is_ok()
    }

    /// Returns the running feed, starting it if necessary.
    fn get_or_start_feed(self: &Arc<Self>) -> Arc<RunningFeed> {
        let mut running = self.running.lock();
        let current = running.get_or_insert_with(|| {
            let (subscribed, is_subscribed) = watch::channel(false);
            let run_id = rand::random();
            let running = Arc::new(RunningFeed { run_id, fanout: Mutex::default(), is_subscribed });
            tokio::spawn(Arc::clone(self).run_feed(Arc::clone(&running), subscribed));
            running
        });
        Arc::clone(current)
    }

    /// Buffers events until the node stops or loses its grant, or no client can resume any more.
    async fn run_feed(self: Arc<Self>, running: Arc<RunningFeed>, subscribed: watch::Sender<bool>) {
        let mut feed = event_feed(&self.node, &self.name);
        let mut sweeps = interval(IDLE_TIMEOUT / 4);
        loop {
            tokio::select! {
                items = feed.recv() => {
                    let Some(items) = items else { break };
                    for item in items {
                        running.push(item, &subscribed);
                        // Lets the clients keep up with a large batch.
                        tokio::task::coop::consume_budget().await;
                    }
                }
                _ = sweeps.tick() => {
                    if !self.may_subscribe() {
                        break;
                    }

                    let mut current = self.running.lock();
                    // This task and the route hold one reference each.
                    let has_clients = Arc::strong_count(&running) > 2;
                    // The log of a client that has left is kept for a while, so that it can resume.
                    let has_replay_logs = running.fanout.lock().sweep(Instant::now());
                    if !has_replay_logs && !has_clients {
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
    fn push(&self, item: FeedItem, subscribed: &watch::Sender<bool>) {
        match item {
            FeedItem::Subscribed => subscribed.send_modify(|is_subscribed| *is_subscribed = true),
            FeedItem::Event { key, json, published, is_replay } => {
                let key = EventKey::from_json(key.unwrap_or_default());
                self.fanout.lock().push_event(key, &json, published, is_replay);
            }
            // Clients join only once the feed is subscribed, so an earlier loss affects none.
            FeedItem::Missed { .. } if !*subscribed.borrow() => {}
            FeedItem::Missed { key, count } => {
                self.fanout.lock().push_missed(key.map(EventKey::from_json), count);
            }
        }
    }

    /// A reconnecting client resumes where it left off. Other clients get the last event of each
    /// key, if the event type retains it.
    fn join(self: Arc<Self>, filter: Filter, last_id: Option<&str>) -> Subscription {
        let mut fanout = self.fanout.lock();
        let resume_at = last_id.and_then(|id| self.parse_position(id));
        let resume_at = resume_at.filter(|position| *position <= fanout.position());
        let mut initial_events = Vec::new();
        if resume_at.is_none() {
            // A client whose id cannot be resumed learns that it has missed events.
            initial_events.extend(last_id.map(|_| Message::Missed(None)));
            initial_events.extend(fanout.retained(&filter));
        }

        let position = resume_at.unwrap_or(fanout.position());
        let cursor = fanout.join(filter, position);
        drop(fanout);

        let id = self.id_at(position);
        let updates = stream::unfold((self, cursor), |(feed, mut cursor)| async move {
            Some((feed.next(&mut cursor).await?, (feed, cursor)))
        });
        Subscription { initial: initial_events, id, updates: updates.boxed() }
    }

    /// A client's next message, with its id. `None` when the node has stopped.
    async fn next(&self, cursor: &mut Cursor) -> Option<(Message, String)> {
        loop {
            let found = self.fanout.lock().read(cursor);
            if let Some((message, position)) = found {
                return Some((message, self.id_at(position)));
            }

            let mut until_closed = self.is_subscribed.clone();
            tokio::select! {
                biased;
                changed = cursor.changes.changed() => changed.ok()?,
                // Resolves only when the feed's task has ended, and dropped the sender.
                _ = until_closed.wait_for(|_| false) => return None,
            }
        }
    }

    /// The SSE id that lets a client resume at this position.
    fn id_at(&self, position: u64) -> String {
        format!("{:016x}-{position}", self.run_id)
    }

    /// The position in an SSE id, if the id belongs to this feed.
    fn parse_position(&self, id: &str) -> Option<u64> {
        let (run_id, position) = id.split_once('-')?;
        position.parse().ok().filter(|_| u64::from_str_radix(run_id, 16) == Ok(self.run_id))
    }
}

fn with_message(event: Event, message: Message) -> Event {
    match message {
        Message::Event(json) => event.data(json),
        Message::Missed(Some(count)) => event.event("missed").data(count.to_string()),
        Message::Missed(None) => event.event("missed").data("unknown"),
    }
}
