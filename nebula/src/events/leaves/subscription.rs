//! A leaf's task for one of its subscriptions, which follows the leaf from hub to hub.
//!
//! Each time the leaf attaches, the task sends the hub a `Subscribe` request with its position. The
//! hub then pushes *pages* of events to the [`Slots`] service, which passes each to its task. The
//! task delivers the events to the subscription's buffer. [`Follower`] tracks the position, and
//! decides which pages to accept.
//!
//! A subscription keeps one *slot* number, by which the hub replaces its earlier request. Each
//! request has a new random id, so that the pages of an earlier one are rejected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::admission::Gate;
use macula::rpc::{Handler, HandlerFuture, Incoming, Method, Service};
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::logic::follower::{Clocks, Follower, PageKind};
use super::{
    BACKOFF, LEAF_SERVICE, MAX_SUBSCRIBE_BYTES, PUSH, SUBSCRIBE, UNSUBSCRIBE, call, decode,
    permanent_error, reply,
};
use crate::call::reply::NodeRef;
use crate::events::error::SubscribeError;
use crate::events::outcomes::missed::{Missed, MissedReason};
use crate::events::topic::Topic;
use crate::events::topic::logic::outbox::Outbox;
use crate::events::topic::subscribers::{DeferredWork, DeliveredEvent, LocalSubscription};
use crate::events::wire::batch::MAX_BYTES;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::leaf_protocol::{MAX_SUBSCRIPTIONS_PER_LEAF, Page, PagePart, Subscribe};
use crate::node::Node;
use crate::node::support::spawn;

/// After this time, a subscription of an offline leaf starts in the background.
const START_TIMEOUT: Duration = Duration::from_secs(2);

type Pages = mpsc::Sender<Page>;

/// The subscriptions of this leaf, by slot. As a handler, it serves `push`, and replies whether the
/// subscription of the page still exists.
#[derive(Default)]
struct Slots(Mutex<BTreeMap<u8, Slot>>);

#[derive(Clone)]
struct Slot {
    /// Closed once the task has exited, which frees the slot.
    pages: Pages,
    /// The id of the latest request.
    id: u64,
}

impl Handler for Slots {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        let found = decode::<Page>(&call.body, 2 * MAX_BYTES).map(|page| {
            let slot = self.0.lock().values().find(|slot| slot.id == page.subscription).cloned();
            (slot, page)
        });
        async move {
            match found? {
                (Some(Slot { pages, .. }), page) => reply(&pages.send(page).await.is_ok()),
                (None, _) => reply(&false),
            }
        }
        .boxed()
    }

    fn is_internal(&self) -> bool {
        true
    }
}

/// Subscribes at the leaf's hub until the result is dropped.
pub(crate) async fn subscribe(
    node: &Node,
    topic: &Arc<Topic>,
    subscriber: &Arc<LocalSubscription>,
) -> Result<AbortOnDropHandle<()>, SubscribeError> {
    let denied = |reason: String| SubscribeError::Denied(reason.into());
    let name = topic.info.name;
    if !topic.info.to_leaves {
        return Err(denied(format!(
            "a leaf cannot subscribe to `{name}`; add `#[event(to_leaves)]`"
        )));
    }
    if subscriber.is_lossless {
        let reason = "a leaf cannot slow publishers down; remove `.lossless()`";
        return Err(SubscribeError::Service(reason.into()));
    }
    for key in &subscriber.key_selection.keys {
        topic.info.check_owner(node.name(), key).map_err(denied)?;
    }

    let slots = node.extensions().get_or_insert_with(Slots::default);
    let (sender, pages) = mpsc::channel(1);
    let slot = slots.take(node.mesh(), sender)?;

    let (started, start) = oneshot::channel();
    let task = SubscriptionTask {
        mesh: node.mesh().clone(),
        topic: Arc::clone(topic),
        subscriber: Arc::clone(subscriber),
        slots,
        slot,
        pages,
        started: Some(started),
        follower: Follower::new(read_clocks()),
    };

    let task = AbortOnDropHandle::new(spawn(node, task.run()));
    // Only a permanent error fails the call. After a timeout, the task keeps trying.
    match timeout(START_TIMEOUT, start).await {
        Ok(Ok(Err(reason))) => Err(denied(reason)),
        _ => Ok(task),
    }
}

impl Slots {
    /// Allocates a free slot. The first call also starts the service that receives pages.
    fn take(self: &Arc<Self>, mesh: &Mesh, pages: Pages) -> Result<u8, SubscribeError> {
        let mut slots = self.0.lock();
        let limit = MAX_SUBSCRIPTIONS_PER_LEAF;
        if slots.is_empty() {
            let push = Method::new("push", PUSH, [0; 8], Gate::new(2 * usize::from(limit), 0));
            let mut service = Service::new(LEAF_SERVICE, [push], self.clone());
            service.advertised = false;
            mesh.serve(service).map_err(|e| SubscribeError::Service(e.to_string().into()))?;
        }

        let free =
            (0..limit).find(|slot| slots.get(slot).is_none_or(|taken| taken.pages.is_closed()));
        let reason =
            format!("a leaf has at most {limit} subscriptions; combine them with `.keys(..)`");
        let slot = free.ok_or_else(|| SubscribeError::Service(reason.into()))?;
        slots.insert(slot, Slot { pages, id: rand::random() });
        Ok(slot)
    }
}

struct SubscriptionTask {
    mesh: Mesh,
    topic: Arc<Topic>,
    subscriber: Arc<LocalSubscription>,
    slots: Arc<Slots>,
    slot: u8,
    pages: mpsc::Receiver<Page>,
    /// Tells `subscribe` about the first page or a permanent error. `None` afterwards.
    started: Option<oneshot::Sender<Result<(), String>>>,
    follower: Follower,
}

fn read_clocks() -> Clocks {
    Clocks { monotonic: Instant::now(), wall: SystemTime::now() }
}

impl Drop for SubscriptionTask {
    fn drop(&mut self) {
        let id = self.slots.0.lock().get(&self.slot).map(|slot| slot.id);
        if let (Some(id), Some(hub), Ok(runtime)) = (id, self.mesh.hub(), Handle::try_current()) {
            let mesh = self.mesh.clone();
            let request = (self.slot, id);
            // If this fails, the reply to the hub's next page ends the subscription.
            runtime.spawn(async move { call::<bool>(&mesh, hub, UNSUBSCRIBE, &request).await });
        }
    }
}

impl SubscriptionTask {
    async fn run(mut self) {
        let mesh = self.mesh.clone();
        loop {
            let (hub, moved) = mesh.attachment().await;
            tokio::select! {
                biased;
                () = self.follow(hub) => return,
                () = moved => self.follower.on_detached(Instant::now()),
            }
        }
    }

    /// Subscribes at `hub`, and delivers its pages. Returns only if the subscription is over.
    async fn follow(&mut self, hub: NodeId) {
        let mut backoff = BACKOFF;
        loop {
            let request = self.next_request(hub);
            let Err(error) = call::<()>(&self.mesh, hub, SUBSCRIBE, &request).await else { break };

            // A permanent error is final only while `subscribe` still waits and can return it.
            let reason = permanent_error(&error);
            if let Some(reason) = &reason
                && self.started.take().is_some_and(|start| start.send(Err(reason.clone())).is_ok())
            {
                return;
            }
            let error = reason.unwrap_or_else(|| error.to_string());
            tracing::warn!(target: "nebula::pubsub::subscribe", event = self.topic.info.name, error, "cannot subscribe at hub; retrying");
            sleep(backoff.next_delay()).await;
        }

        self.follower.on_accepted(hub, Instant::now());
        while let Some(page) = self.pages.recv().await {
            // A page can be larger than the whole buffer. While the leaf catches up, the buffer is
            // made lossless for the delivery, so that it exceeds its limit instead of dropping
            // events.
            let may_exceed = self.wait_for_reader(&page).await;
            self.subscriber.with_buffer(|buffer| buffer.is_lossless = may_exceed);
            self.receive(hub, page);
            self.subscriber.with_buffer(|buffer| buffer.is_lossless = false);
        }
    }

    /// Applies backpressure while the leaf catches up: waits until the page fits into the buffer or
    /// the buffer is empty, and returns `true`. Returns `false` if the leaf is not catching up, or
    /// the wait has timed out.
    ///
    /// Cancel safe: the position has not advanced yet, so the next hub repeats an abandoned page.
    async fn wait_for_reader(&mut self, page: &Page) -> bool {
        let Self { topic, subscriber, follower, .. } = self;
        let events = page.parts.iter().map(|part| part.events.len()).sum();
        let bytes = page.bytes();
        let fits = || subscriber.with_buffer(|buffer| buffer.has_capacity(events, bytes));
        let Some(deadline) = follower.deadline(page, fits(), Instant::now()) else {
            return false;
        };

        // The hub's call waits for this page, and a shutdown would wait for that call.
        let is_empty = || subscriber.with_buffer(|buffer| buffer.len() == 0);
        let is_ready = |outbox: &Outbox| outbox.is_closed() || fits() || is_empty();
        timeout_at(deadline, topic.wait_until(is_ready)).await.is_ok()
    }

    /// Builds a request with a new id. From now on, the pages of earlier requests are rejected.
    fn next_request(&mut self, hub: NodeId) -> Subscribe {
        let id = rand::random();
        self.slots.0.lock().entry(self.slot).and_modify(|slot| slot.id = id);
        // A filter that is too large is omitted. `deliver` checks the keys in any case.
        let fits = |only: &Vec<_>| {
            postcard::to_vec(only).is_ok_and(|bytes| bytes.len() <= MAX_SUBSCRIBE_BYTES / 4)
        };

        let (resume, absence) = self.follower.request(hub, id, read_clocks());
        Subscribe {
            slot: self.slot,
            id,
            event: self.topic.versioned_name().to_owned(),
            key_type: self.topic.type_keys.key,
            only: self.subscriber.key_selection.interests().filter(fits),
            resume,
            absence,
        }
    }

    fn receive(&mut self, hub: NodeId, page: Page) {
        let Some(kind) = self.follower.on_page(&page, read_clocks()) else {
            return;
        };

        // The hub's logs do not cover the leaf's absence, so the number of lost events is unknown.
        if let Some(name) = page.continuity.and_then(|more| more.broken_at) {
            let part =
                PagePart { publisher: (hub, name), missed: 1, not_kept: 0, events: Vec::new() };
            self.deliver(&part, MissedReason::HistoryLost);
        }

        // Makes space for the retained events, and for a report of losses per publisher.
        if kind == PageKind::Initial {
            let entries = page.parts.iter().map(|part| part.events.len() + 1).sum();
            self.subscriber.with_buffer(|buffer| buffer.grow(entries));
        }

        let reason = match kind {
            PageKind::Initial | PageKind::Resumed => MissedReason::Disconnected,
            PageKind::Next => MissedReason::SlowConnection,
        };
        page.parts.iter().for_each(|part| self.deliver(part, reason));

        if let Some(started) = self.started.take() {
            started.send(Ok(())).discard("the caller may have stopped waiting");
        }
    }

    fn deliver(&mut self, part: &PagePart, reason: MissedReason) {
        let Self { topic, subscriber, follower, .. } = self;
        let publisher =
            &Arc::new(NodeRef { id: part.publisher.0, name: part.publisher.1.as_str().into() });
        let mut deferred = DeferredWork::default();
        let report = |count, reason, deferred: &mut DeferredWork| {
            if count > 0 {
                topic.metrics.missed(reason, count);
                subscriber.push_missed(Missed::new(publisher, count, reason), deferred);
            }
        };

        report(part.missed, reason, &mut deferred);
        report(part.not_kept, MissedReason::NotKept, &mut deferred);

        for frame in part.events.iter().map(EncodedEvent::frame) {
            match frame.and_then(|frame| Some((frame, topic.decode_with_key(frame.body)?))) {
                Some((frame, (event, key))) if subscriber.key_selection.matches(&key) => {
                    // Only retained events have a time. The previous hub may have sent a newer one.
                    let now = Instant::now();
                    if frame.time > 0
                        && !follower.accept_retained(&key, frame.time, publisher.id, now)
                    {
                        continue;
                    }
                    topic.metrics.received(1);
                    let event = DeliveredEvent::new(publisher, &frame, &key, &event);
                    subscriber.push([&event], &mut deferred);
                }
                Some(_) => {}
                None => report(1, MissedReason::Unreadable, &mut deferred),
            }
        }

        topic.metrics.missed(MissedReason::SlowSubscriber, deferred.run());
    }
}
