//! Queue group workers: each event goes to one worker of the group.
//!
//! A worker is a service, and an event is a call to it. Without a free [slot](super::slots), the
//! reply is `Busy`. Otherwise the call returns when the handler has finished, which acknowledges
//! the event.
//!
//! `Subscribe::group` and `JoinGroup::each` build a `WorkerService`, and awaiting `StartWorker`
//! serves it and announces it to the publishers. `EventWorker::handle` takes each call: it waits
//! for a slot, decodes the event, skips an imported duplicate, and runs the handler in a task.

use std::fmt;
use std::future::pending;
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use nebula_codec::Format;
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::discard::Discard as _;
use nebula_util::panics::panicked;
use nebula_util::sync::Mutex;
use nebula_util::task;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::slots::{WorkerSlot, WorkerSlots};
use crate::call::reply::NodeRef;
use crate::contract::context::Context;
use crate::contract::context::trace::parent_span;
use crate::contract::fields::{ImportedAs, ImportedFrom, QueuedFor, RelayedFrom};
use crate::contract::wire_keys::{CONCURRENCY_METADATA, FROM_LEAVES_METADATA, IDEMPOTENT_METADATA};
use crate::events::contract::{EventSourceClient, EventWorker, HandleReply};
use crate::events::error::SubscribeError;
use crate::events::event::{Event, EventInfo};
use crate::events::imports::logic::positions::AcceptedEvents;
use crate::events::leaves::receive::relayed_publisher;
use crate::events::leaves::session::start_keeper;
use crate::events::outcomes::metrics::group_meter;
use crate::events::publishing::logic::subscribing_nodes::group_service;
use crate::events::publishing::receivers::add_local_worker;
use crate::events::subscribing::announce::{PUBLISHER, broadcast_record};
use crate::events::subscribing::receiver::started_at_millis;
use crate::events::subscribing::subscribe::{ANNOUNCE_TIMEOUT, Subscribe};
use crate::events::subscribing::subscription::Received;
use crate::events::wire::event_set::EventSet;
use crate::events::wire::interest::FilterUpdate;
use crate::events::wire::key_bytes::key_bytes;
use crate::node::Node;
use crate::node::support::{StopHook, in_runtime, others_serving};
use crate::observe::WorkLog;
use crate::observe::guard::WorkStart;
use crate::observe::meter::WorkMeter;
use crate::serve::instance::{Service, ServiceError, ServiceHandle};
use crate::serve::unfinished::UnfinishedWork;

/// Delays the `Busy` reply to a hub whose directory record has not arrived, to pace its retries.
const UNKNOWN_HUB_DELAY: Duration = Duration::from_millis(50);

impl<'n, E: Event> Subscribe<'n, E> {
    /// Joins a queue group: each event goes to one worker of the group, on any node.
    ///
    /// Events avoid a worker that fails far more often than the others.
    ///
    /// Call this first. Groups do not support the other options, and the worker fails to start if
    /// any is set.
    pub fn group(self, name: impl Into<String>) -> JoinGroup<'n, E> {
        let (node, has_unsupported_options) = self.into_parts();
        let group = name.into();
        JoinGroup { node, group, has_unsupported_options, max_concurrent: 1, event: PhantomData }
    }
}

/// Builder for joining a queue group: see [`Subscribe::group`].
///
/// - An event is queued on the publishing node until a worker is free. When the last worker leaves,
///   the queue is kept for a minute in case another joins.
/// - A worker that is unresponsive gets no further events until it responds again.
/// - If a worker's node is lost, or its shutdown aborts the handler, only an `idempotent` event is
///   redelivered. It is given up once three workers were lost with it.
/// - If a worker's access policy denies the publisher, the event goes to another worker. If all
///   deny it, it waits for a minute. An event that a plugin denies fails.
/// - If a worker cannot decode an event, the other workers are tried.
/// - A worker that fails far more events than the others is ejected like the provider of a service:
///   events wait for the others until a probe succeeds. The comparison needs about eight events that
///   the others have finished in the last 30 s.
/// - Handlers have no timeout, but `nebula doctor` reports one that hangs. After 24 hours,
///   the publishing node logs that the event may have failed.
#[must_use = "no events are handled until `.each(..)` is awaited"]
pub struct JoinGroup<'n, E> {
    node: &'n Node,
    group: String,
    /// Whether options were set that groups do not support.
    has_unsupported_options: bool,
    max_concurrent: u32,
    event: PhantomData<fn() -> E>,
}

impl<'n, E: Event> JoinGroup<'n, E> {
    /// Sets how many events this worker handles concurrently. The default is one.
    pub fn concurrency(mut self, events: u32) -> Self {
        self.max_concurrent = events.max(1);
        self
    }

    /// Handles each event with `handle`, which returns nothing or a `Result<(), E>`. Awaiting the
    /// result starts the worker.
    ///
    /// A handler error is logged, and returned to a publisher that waits for the result
    /// ([`acknowledged`](crate::events::Publish::acknowledged)). The event is not
    /// redelivered to another worker.
    ///
    /// A handler that captures a variable must clone it for each event:
    /// `move |sold: Received<Sold>| { let db = db.clone(); async move { .. } }`.
    pub fn each<F, R>(self, handle: F) -> StartWorker<'n>
    where
        F: Fn(Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output: WorkerResult> + Send + 'static,
    {
        #[cfg(feature = "json")]
        crate::events::topic::schemas::register_type::<E>(self.node);

        let handle = Arc::new(handle);
        let admitted = self.node.server().admitted.clone();

        let worker = WorkerService {
            slots: WorkerSlots::new(self.max_concurrent),
            event: E::INFO,
            accepted: Mutex::default(),
            unfinished: self.node.server().unfinished.clone(),
            meter: group_meter(self.node, E::INFO.name, &self.group),
            log: Arc::clone(&self.node.server().work),
            handle: Box::new(move |body, publisher, cx| {
                let event = crate::contract::codec::decode_message::<E>(&body, Format::Cbor)?;
                let headers = cx.unrecorded_headers();
                let publisher = if headers.has_field::<RelayedFrom>() {
                    relayed_publisher(E::INFO, cx, &key_bytes(event.key()).unwrap_or_default())?
                } else {
                    publisher
                };
                let trace = cx.trace().map(Box::new);
                let cluster = headers.field().map(|ImportedFrom(cluster)| cluster.into());
                let (event, publisher) = (Arc::new(event), Arc::new(publisher));
                let event = Received { event, publisher, trace, cluster };
                let handle = Arc::clone(&handle);
                Ok(admitted.track(async move { handle(event).await.into_result() }).boxed())
            }),
        };
        let Self { node, group, has_unsupported_options, .. } = self;
        StartWorker { node, group, has_unsupported_options, worker }
    }
}

/// The return type of a worker's handler: `()` or a `Result<(), E>`.
pub trait WorkerResult {
    /// Converts to a result that carries the error message, if any.
    fn into_result(self) -> Result<(), String>;
}

impl WorkerResult for () {
    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl<E: fmt::Display> WorkerResult for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| error.to_string())
    }
}

/// A worker that has not started. Awaiting it starts the worker and returns the [`ServiceHandle`]
/// that pauses and stops it. Pausing or stopping lets in-flight events finish.
///
/// The future resolves once the publishers know of the group. Dropping the handle does not stop the
/// worker.
///
/// # Cancel safety
///
/// Once the future has been polled, the start continues even if the future is dropped, and
/// [`Node::local_services`](nebula::Node::local_services) lists the service.
#[must_use = "a worker does nothing until it is started: `.await`"]
pub struct StartWorker<'n> {
    node: &'n Node,
    group: String,
    has_unsupported_options: bool,
    worker: WorkerService,
}

impl<'n> IntoFuture for StartWorker<'n> {
    type Output = Result<ServiceHandle, SubscribeError>;
    type IntoFuture = BoxFuture<'n, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if self.has_unsupported_options {
                return Err(SubscribeError::GroupOptions);
            }
            if self.node.mesh().is_via_hub() {
                return Err(SubscribeError::Service("a leaf cannot join a queue group".into()));
            }
            if self.group.is_empty() || self.group.contains('@') {
                return Err(SubscribeError::GroupName(self.group));
            }

            let concurrency = self.worker.slots.count().to_string();
            // On stop, wait for the worker to finish its in-flight events.
            let stop = StopHook::new("FinishEvents", &self.worker.slots, |slots, _| async move {
                slots.drained().await;
                Ok(())
            });
            let event = self.worker.event;
            let name = group_service(&event.service(), &self.group);
            let mut service = Service::new(self.worker).name(name);
            if event.idempotent {
                service = service.metadata(IDEMPOTENT_METADATA, "1");
            }
            if event.from_leaves {
                start_keeper(self.node);
                service = service.metadata(FROM_LEAVES_METADATA, "1");
            }
            let service = service.metadata(CONCURRENCY_METADATA, concurrency).plugin(stop);

            let node = self.node.clone();
            let start = SpawnOnDrop::new(self.node.runtime(), async move {
                let worker = node.serve(service).await?;
                announce_worker(&node, &worker).await;
                Ok(worker)
            });

            in_runtime(self.node, start).await.map_err(|error| match error {
                ServiceError::NameTaken(_) => SubscribeError::InGroup(self.group),
                ServiceError::Name(_) => SubscribeError::GroupName(self.group),
                ServiceError::Denied(reason) => SubscribeError::Denied(reason),
                error => error.into(),
            })
        })
    }
}

impl fmt::Debug for StartWorker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartWorker").field("group", &self.group).finish_non_exhaustive()
    }
}

impl<E> fmt::Debug for JoinGroup<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinGroup").field("group", &self.group).finish_non_exhaustive()
    }
}

type HandlerFuture = BoxFuture<'static, Result<(), String>>;

/// Decodes an event, and returns a future that calls the handler when it is first polled. Fails if
/// the event cannot be decoded, or its leaf is rejected.
type WorkerHandlerFn =
    dyn Fn(Bytes, NodeRef, &Context) -> Result<HandlerFuture, String> + Send + Sync;

/// The service of a worker.
struct WorkerService {
    slots: Arc<WorkerSlots>,
    event: EventInfo,
    /// The events from other clusters that this worker has accepted from bridges.
    accepted: Mutex<AcceptedEvents>,
    /// Lets the node's shutdown abort the handlers that outlast it.
    unfinished: UnfinishedWork,
    meter: Arc<WorkMeter>,
    log: Arc<WorkLog>,
    handle: Box<WorkerHandlerFn>,
}

impl WorkerService {
    /// Wraps a handler so that it is metered as a unit of work in the publisher's trace, and so
    /// that a panic becomes an error.
    fn metered(&self, cx: &Context, arrived: Instant, handler: HandlerFuture) -> HandlerFuture {
        let parent = cx.trace();
        if let Some(span) = parent {
            self.log.link(span, parent_span(cx.headers()));
        }

        let queued = cx.unrecorded_headers().field().map_or(Duration::ZERO, |QueuedFor(time)| time);
        let queued = queued + arrived.elapsed();
        let work = self.meter.begin(WorkStart { parent, queued, ..WorkStart::default() });

        let run = async move {
            let result = AssertUnwindSafe(work.scope(handler)).catch_unwind().await;
            let result =
                result.unwrap_or_else(|panic| Err(format!("the handler {}", panicked(panic))));
            work.finish_with(&result);
            result
        };
        run.in_current_span().boxed()
    }

    /// Records the event as accepted if a bridge has imported it, and returns whether to run its
    /// handler. That is `false` only for a duplicate whose type is not idempotent.
    ///
    /// A duplicate arises if a bridge is wrongly taken for crashed: its successor replays the
    /// events that the old bridge has queued, and both send them.
    fn accept_event(&self, cx: &Context) -> bool {
        let Some(ImportedAs { run, seq }) = cx.unrecorded_headers().field() else { return true };

        let is_new = self.accepted.lock().insert(run, seq);
        is_new || self.event.idempotent
    }

    /// Runs a handler, and acknowledges its event if it returns.
    async fn run(&self, cx: &Context, slot: WorkerSlot, handler: HandlerFuture) -> HandleReply {
        // Spawned, so that the handler is not aborted if the publisher leaves.
        let task = task::spawn(self.unfinished.supervise(slot.run(handler)).boxed());

        match task.await.ok().flatten() {
            Some(Ok(())) => HandleReply::Done,
            Some(Err(error)) => {
                tracing::warn!(target: "nebula::pubsub::group_worker", event = self.event.name, ?error, "event handler failed");
                HandleReply::Failed(error)
            }
            // The handler was aborted. Any reply would be final, whereas an aborted call tells the
            // publisher that the worker is lost, so that it can redeliver an idempotent event.
            None => {
                cx.control().abort();
                pending().await
            }
        }
    }
}

impl EventWorker for WorkerService {
    async fn handle(&self, cx: &Context, event: Bytes) -> HandleReply {
        let Some(caller) = cx.caller() else { return HandleReply::Busy };
        // Only a hub may relay a leaf's event. A caller has no name until its directory record
        // arrives, which proves it to be a hub, so it has to try again.
        if caller.name.is_empty() && cx.unrecorded_headers().has_field::<RelayedFrom>() {
            sleep(UNKNOWN_HUB_DELAY).await;
            return HandleReply::Busy;
        }

        let arrived = Instant::now();
        let Some(slot) = self.slots.take(caller.id).await else {
            return HandleReply::Busy;
        };

        let publisher = NodeRef { id: caller.id, name: caller.name.as_ref().into() };
        match (self.handle)(event, publisher, cx) {
            Err(error) => HandleReply::Unreadable(error),
            Ok(handler) => {
                if !self.accept_event(cx) {
                    return HandleReply::Done;
                }
                self.run(cx, slot, self.metered(cx, arrived, handler)).await
            }
        }
    }

    async fn reserve(&self, cx: &Context) -> bool {
        let Some(caller) = cx.caller() else { return false };
        self.slots.reserve(caller.id).await
    }

    async fn accepted(&self, runs: Vec<u64>) -> (EventSet, EventSet, bool) {
        let (accepted, forgotten) = self.accepted.lock().with_runs(&runs);
        (accepted, forgotten, self.event.idempotent)
    }
}

/// Announces a new group worker. Returns once the publishers know of it, or after a short timeout.
async fn announce_worker(node: &Node, worker: &ServiceHandle) {
    add_local_worker(node, worker.name());
    broadcast_record(node).await;

    let client = EventSourceClient::new(node);
    let update = FilterUpdate { since: started_at_millis(worker), ..FilterUpdate::default() };
    // A publisher replies once it has this node's record.
    let notify = async |publisher: NodeRef| {
        let announcement =
            client.subscribe(worker.name().to_owned(), update.clone()).to(publisher.id);
        if let Err(error) = announcement.no_wait().await {
            tracing::debug!(
                target: "nebula::pubsub::announce",
                %error,
                "cannot announce worker to publisher"
            );
        }
    };

    let announcement = join_all(others_serving(node, PUBLISHER).into_iter().map(notify));
    timeout(ANNOUNCE_TIMEOUT, announcement).await.discard("the record announces it too");
}
