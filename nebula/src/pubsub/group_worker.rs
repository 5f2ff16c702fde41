//! Workers of a group: each event goes to one of them.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use macula::sync::Mutex;
use nebula_codec::Format;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::announce::announce_worker;
use super::contract::{EventWorker, HandleReply};
use super::error::SubscribeError;
use super::event::Event;
use super::logic::subscribing_nodes::group_service;
use super::subscription::Received;
use crate::builtin::{StopHook, in_runtime};
use crate::client::reply::NodeRef;
use crate::codec;
use crate::context::Context;
use crate::context::trace::TraceContext;
use crate::node::Node;
use crate::service::instance::{Service, ServiceError, ServiceHandle};

/// The key in the metadata of a worker for the number of events that it handles at once. Workers of the release
/// 0.1.0-beta have none, and do not say at once that they are busy.
pub(super) const CONCURRENCY_METADATA: &str = "concurrency";
/// What is sent to a worker in place of an event, to ask whether it is free. It is no value in CBOR. So a worker of
/// 0.1.0-beta answers that it cannot read it, as soon as it has room for an event.
pub(super) const ARE_YOU_FREE: &[u8] = &[0xff];

/// How often a worker checks the time that is left for a running handler.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// Publishers of 0.1.0-beta give a handler this time, and let it extend it.
const SHORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The membership in a group of workers, before it begins: see
/// [`Subscribe::group`](super::Subscribe::group).
#[must_use = "nothing is handled until `.each(..)` is awaited"]
pub struct JoinGroup<'n, E> {
    node: &'n Node,
    group: String,
    /// Whether options were set that groups do not have.
    has_options: bool,
    at_once: u32,
    event: PhantomData<fn() -> E>,
}

impl<'n, E: Event> JoinGroup<'n, E> {
    pub(super) fn new(node: &'n Node, group: String, has_options: bool) -> Self {
        Self { node, group, has_options, at_once: 1, event: PhantomData }
    }

    /// Sets how many events this worker handles at the same time: one unless set.
    pub fn concurrency(mut self, events: u32) -> Self {
        self.at_once = events.max(1);
        self
    }

    /// Handles each event with `handle`, which returns nothing or a `Result<(), E>`. Awaiting the
    /// result starts the worker.
    ///
    /// An error goes to a publisher that waits for it
    /// ([`acknowledged`](super::Publish::acknowledged)), and is logged. The event is not given to
    /// another worker then.
    pub fn each<F, R>(self, handle: F) -> StartWorker<'n>
    where
        F: Fn(Received<E>) -> R + Send + Sync + 'static,
        R: Future<Output: WorkerResult> + Send + 'static,
    {
        #[cfg(feature = "json")]
        super::schemas::note_type::<E>(self.node);
        let handle = Arc::new(handle);
        let worker = WorkerService {
            slots: WorkerSlots::new(self.at_once),
            event: E::INFO.name,
            handle: Box::new(move |body, publisher, trace| {
                let event =
                    codec::decode::<E>(&body, Format::Cbor).map_err(|error| error.to_string())?;
                let event =
                    Received::new(Arc::new(event), Arc::new(publisher), trace.map(Box::new));
                let handle = Arc::clone(&handle);
                Ok(Box::pin(async move { handle(event).await.into_result() }))
            }),
        };
        let name = group_service(&E::INFO.service(), &self.group);
        StartWorker {
            node: self.node,
            group: self.group,
            has_options: self.has_options,
            name,
            worker,
        }
    }
}

/// What the handler of a worker may return: nothing, or a `Result<(), E>`.
pub trait WorkerResult {
    /// The text of the error, if there is one.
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

/// A worker before its start. Awaiting it starts the worker, and returns the
/// [`ServiceHandle`] by which it is paused and stopped. Events that it has begun are finished then.
#[must_use = "a worker does nothing until it is started: `.await`"]
pub struct StartWorker<'n> {
    node: &'n Node,
    group: String,
    has_options: bool,
    name: String,
    worker: WorkerService,
}

impl<'n> IntoFuture for StartWorker<'n> {
    type Output = Result<ServiceHandle, SubscribeError>;
    type IntoFuture = BoxFuture<'n, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if self.has_options {
                return Err(SubscribeError::GroupOptions);
            }
            if self.group.is_empty() || self.group.contains('@') {
                return Err(SubscribeError::GroupName(self.group));
            }
            let concurrency = self.worker.slots.count().to_string();
            // The worker finishes the events that it has begun.
            let stop = StopHook::new("FinishEvents", &self.worker.slots, |slots, _| async move {
                slots.all_free().await;
                Ok(())
            });
            let service = Service::new(self.worker).name(self.name);
            let service = service.metadata(CONCURRENCY_METADATA, concurrency).plugin(stop);
            let start = async {
                let worker = self.node.serve(service).await?;
                announce_worker(self.node, &worker).await;
                Ok(worker)
            };
            in_runtime(self.node, start).await.map_err(|error| match error {
                ServiceError::NameTaken(_) => SubscribeError::InGroup(self.group),
                ServiceError::Name(_) => SubscribeError::GroupName(self.group),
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

/// Decodes an event and begins to handle it. Fails if it cannot be decoded.
type WorkerHandlerFn = dyn Fn(
        Bytes,
        NodeRef,
        Option<TraceContext>,
    ) -> Result<BoxFuture<'static, Result<(), String>>, String>
    + Send
    + Sync;

/// The service of a worker.
struct WorkerService {
    slots: Arc<WorkerSlots>,
    event: &'static str,
    handle: Box<WorkerHandlerFn>,
}

impl WorkerService {
    async fn run(&self, cx: &Context, body: Bytes) -> HandleReply {
        let publisher = match cx.caller() {
            Some(caller) => NodeRef { id: caller.id, name: caller.name.as_ref().into() },
            None => return HandleReply::Busy,
        };
        if *body == *ARE_YOU_FREE {
            return match self.slots.keep(publisher.id).await {
                true => HandleReply::Unreadable("no event".to_owned()),
                false => HandleReply::Busy,
            };
        }
        let is_older = cx.remaining() <= SHORT_TIMEOUT;
        let Some(slot) = self.slots.take(publisher.id, is_older).await else {
            return HandleReply::Busy;
        };
        let handled = match (self.handle)(body, publisher, cx.trace()) {
            Ok(handled) => handled,
            Err(error) => return HandleReply::Unreadable(error),
        };
        // A task, so that the handler is not cut off if the publisher leaves.
        let mut handled = tokio::spawn(slot.run(handled).boxed());
        let result = loop {
            tokio::select! {
                result = &mut handled => break result,
                () = sleep(CHECK_EVERY) => {
                    if cx.remaining() <= SHORT_TIMEOUT {
                        // After the last extension the call ends at its deadline.
                        let _ = cx.extend(SHORT_TIMEOUT);
                    }
                }
            }
        };
        match result.unwrap_or_else(|error| Err(format!("the handler has panicked: {error}"))) {
            Ok(()) => HandleReply::Done,
            Err(error) => {
                tracing::warn!(
                    target: "nebula::pubsub::group_worker",
                    event = self.event,
                    error = ?error,
                    "a worker failed"
                );
                HandleReply::Failed(error)
            }
        }
    }
}

impl EventWorker for WorkerService {
    async fn handle(&self, cx: &Context, event: Bytes) -> HandleReply {
        self.run(cx, event).await
    }

    async fn handle_idempotent(&self, cx: &Context, event: Bytes) -> HandleReply {
        self.run(cx, event).await
    }
}

// The slots of a worker: an event takes one while it is handled.
//
// Events wait for a slot as long as others begin and end. If none has for [`BUSY_AFTER`], the worker is busy, and the
// publishers give their events to others. A publisher may also ask for a slot before it sends an event.

/// A worker is busy if no event has begun or ended for this time.
const BUSY_AFTER: Duration = Duration::from_millis(20);
/// How much longer events wait whose publishers give them to the same worker again every 20 ms.
const WAIT_LONGER: Duration = Duration::from_millis(30);
/// The longest time that an event waits.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// The same for a question. It is long, since a publisher that is far away would lose its turn by asking again.
const MAX_QUESTION_WAIT: Duration = Duration::from_secs(4);
/// How long a slot is kept for a node that has asked for it. Without that, a node nearby could take each slot first.
const KEPT_FOR: Duration = Duration::from_millis(250);

/// The slots of a worker.
pub(super) struct WorkerSlots {
    count: u32,
    free: Arc<Semaphore>,
    /// When an event has begun or ended last.
    changed: Mutex<Instant>,
    /// Notified when none has for some time.
    stalled: Notify,
    /// Those that are kept for nodes that have asked for one, each until some time.
    kept: Mutex<BTreeMap<NodeId, (Instant, OwnedSemaphorePermit)>>,
}

/// The slot of an event until this is dropped.
pub(super) struct WorkerSlot {
    slots: Arc<WorkerSlots>,
    _permit: OwnedSemaphorePermit,
}

impl WorkerSlots {
    pub(super) fn new(count: u32) -> Arc<Self> {
        Arc::new(Self {
            count,
            free: Arc::new(Semaphore::new(count as usize)),
            changed: Mutex::new(Instant::now()),
            stalled: Notify::new(),
            kept: Mutex::default(),
        })
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    /// Waits for a slot for an event of this node. `None` if the worker is busy.
    pub(super) async fn take(
        self: &Arc<Self>,
        publisher: NodeId,
        waits_longer: bool,
    ) -> Option<WorkerSlot> {
        let kept = self.kept.lock().remove(&publisher);
        let permit = match kept {
            Some((_, permit)) => permit,
            None => self.wait(waits_longer).await?,
        };
        self.note_change();
        Some(WorkerSlot { slots: Arc::clone(self), _permit: permit })
    }

    async fn wait(&self, waits_longer: bool) -> Option<OwnedSemaphorePermit> {
        let mut permit = pin!(Arc::clone(&self.free).acquire_owned());
        let mut stalled = pin!(self.stalled.notified());
        stalled.as_mut().enable();
        let is_busy = async {
            if !self.is_stalled() {
                stalled.await;
            }
        };
        tokio::select! {
            biased;
            permit = &mut permit => return permit.ok(),
            () = is_busy => {}
            () = sleep(MAX_WAIT) => return None,
        }
        let longer = if waits_longer { WAIT_LONGER } else { Duration::ZERO };
        timeout(longer, permit).await.ok()?.ok()
    }

    /// Waits for a slot, and keeps it for this node for a short time. Returns `false` if the worker is busy.
    pub(super) async fn keep(self: &Arc<Self>, publisher: NodeId) -> bool {
        let permit = timeout(MAX_QUESTION_WAIT, Arc::clone(&self.free).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return false };
        let (slots, until) = (Arc::clone(self), Instant::now() + KEPT_FOR);
        slots.kept.lock().insert(publisher, (until, permit));
        tokio::spawn(
            async move {
                slots.watch().await;
                sleep_until(until).await;
                slots.kept.lock().retain(|_, (until, _)| *until > Instant::now());
            }
            .boxed(),
        );
        true
    }

    /// Waits until all events that have begun have ended.
    pub(super) async fn all_free(&self) {
        // The semaphore is never closed.
        let _ = self.free.acquire_many(self.count).await;
    }

    fn note_change(&self) {
        *self.changed.lock() = Instant::now();
    }

    fn is_stalled(&self) -> bool {
        *self.changed.lock() + BUSY_AFTER <= Instant::now()
    }

    /// Called whenever a slot is taken: tells the events that wait if nothing happens afterwards. So they need not
    /// look at the time themselves.
    async fn watch(&self) {
        sleep(BUSY_AFTER).await;
        // After a pause of the whole process, others that have ended meanwhile go first.
        yield_now().await;
        if self.is_stalled() {
            self.stalled.notify_waiters();
        }
    }
}

impl WorkerSlot {
    /// Handles an event here.
    pub(super) async fn run<T>(self, mut handled: BoxFuture<'static, T>) -> T {
        tokio::select! {
            biased;
            result = &mut handled => return result,
            () = self.slots.watch() => {}
        }
        handled.await
    }
}

impl Drop for WorkerSlot {
    fn drop(&mut self) {
        self.slots.note_change();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    /// An event that takes so long. Returns when it began, or when the worker was found to be busy.
    async fn handle(
        slots: &Arc<WorkerSlots>,
        from: u8,
        time: Duration,
    ) -> Result<Duration, Duration> {
        let arrived = Instant::now();
        let slot = slots.take(node(from), false).await.ok_or_else(|| arrived.elapsed())?;
        let waited = arrived.elapsed();
        slot.run(sleep(time).boxed()).await;
        Ok(waited)
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_events_wake_only_for_their_places() {
        for (count, time) in [(1, 7), (2, 15), (8, 19)] {
            let (slots, polls) = (WorkerSlots::new(count), AtomicUsize::new(0));
            let events = (0..50).map(async |_| {
                let mut slot = Box::pin(slots.take(node(1), false));
                let slot = poll_fn(|task| {
                    polls.fetch_add(1, Ordering::Relaxed);
                    slot.as_mut().poll(task)
                });
                slot.await.unwrap().run(sleep(time * MS).boxed()).await;
            });
            join_all(events).await;
            let polls = polls.into_inner();
            assert!(polls <= 3 * 50, "{polls}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn worker_is_busy_when_events_neither_begin_nor_end() {
        let slots = WorkerSlots::new(2);
        let hour = 3600 * 1000 * MS;
        let later = async {
            sleep(MS).await;
            join_all((0..3).map(|_| handle(&slots, 1, hour))).await
        };
        let longer = async {
            sleep(MS).await;
            let arrived = Instant::now();
            assert!(slots.take(node(1), true).await.is_none());
            arrived.elapsed()
        };
        let all = async {
            tokio::join!(handle(&slots, 1, hour), handle(&slots, 1, 10 * MS), later, longer)
        };
        let (_, _, later, longer) = all.await;
        assert_eq!(later, [Ok(9 * MS), Err(29 * MS), Err(29 * MS)]);
        assert_eq!(longer, 59 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn event_does_not_wait_for_ever() {
        let slots = WorkerSlots::new(1);
        let waited = join_all((0..100).map(|_| handle(&slots, 1, 10 * MS))).await;
        let handled = waited.iter().filter(|waited| waited.is_ok()).count();
        assert!((49..=51).contains(&handled), "{handled}");
        assert!(waited.contains(&Err(MAX_WAIT)));
    }

    #[tokio::test(start_paused = true)]
    async fn place_is_kept_for_the_node_that_has_asked() {
        let slots = WorkerSlots::new(1);
        assert!(slots.keep(node(2)).await);
        assert_eq!(handle(&slots, 1, MS).await, Err(BUSY_AFTER));
        assert_eq!(handle(&slots, 2, MS).await, Ok(Duration::ZERO));
        assert!(slots.keep(node(2)).await);
        sleep(KEPT_FOR + MS).await;
        assert_eq!(handle(&slots, 1, MS).await, Ok(Duration::ZERO));
    }
}
