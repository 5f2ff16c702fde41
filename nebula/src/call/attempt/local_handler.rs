//! Runs a local handler and its streams until the handler or its call finishes.
//!
//! The parts are layers around one future, which `DeadlineWatch::run` composes. From the inside:
//!
//! 1. `AdmittedHandler` polls the handler while it holds the permit of the admission gate.
//! 2. `LocalStreams`, for a method with streams, resolves as soon as the reply stream opens.
//! 3. `WatchedHandler` fails the call at its deadline, on cancellation or when the node stops.
//!
//! The caller polls that future. Only when the caller leaves does a handler that outlives it move
//! to a task. It keeps its permit, so a drain or a shutdown waits for it.

use std::future::{self, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::admission::Permit;
use macula::rpc::{
    CallControl, CallCounts, Executed, Headers, Phase, RpcError, run_blocking_method,
};
use nebula_util::task;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::call::candidates::cancelled;
use crate::call::plan::StreamOptions;
use crate::call::plan::calling_node::{CallingNode, spawn};
use crate::call::streams::source::OpenedItems;
use crate::contract::context::Context as CallContext;
use crate::contract::info::MethodInfo;
use crate::contract::payload::streams::input::InputSlot;
use crate::contract::payload::streams::item_errors::ItemErrors;
use crate::contract::payload::streams::output::{EncodeItems, HandlerOutput};
use crate::contract::payload::values::TypedPayload;
use crate::serve::execution::running::RunningCall;
use crate::serve::execution::stream_stop::{IdleTimer, StopWatcher};
use crate::serve::failure::Failure;
use crate::serve::served::ServedService;

/// Calls shorter than this do not watch for node shutdown, because they would all contend for the
/// lock of the node's cancellation token.
pub(super) const SHUTDOWN_WATCH_DELAY: Duration = Duration::from_millis(100);

/// The result of a local attempt.
pub(super) enum LocalOutcome {
    /// The handler has returned, and its reply is in the payload.
    Replied(Box<dyn TypedPayload>, Headers),
    /// The handler has started streaming, and keeps running while the items are read.
    Opened(Box<OpenedItems>, Headers),
    /// The payload is `None` if the handler was dropped.
    Failed(Option<Box<dyn TypedPayload>>, Box<Failure>),
}

impl LocalOutcome {
    /// The outcome of a handler whose task was dropped.
    fn aborted() -> Self {
        Self::Failed(None, RpcError::Aborted.into())
    }
}

/// Watches a call's deadline, caller and node, any of which can abort the call before its handler
/// returns.
pub(super) struct DeadlineWatch {
    pub(super) control: CallControl,
    /// Fires when the handler that makes this call `within` its context is stopped.
    pub(super) caller_cancellation: Option<CancellationToken>,
    pub(super) local_node: Option<Arc<CallingNode>>,
    /// `None` if the service lacks the method.
    pub(super) method: Option<&'static MethodInfo>,
    pub(super) began: Instant,
}

/// The failure of a call whose node has stopped.
fn stopped(_: Phase, executed: Executed) -> Failure {
    Failure::Rpc(if executed == Executed::No { RpcError::Draining } else { RpcError::Aborted })
}

impl DeadlineWatch {
    /// Resolves when the deadline has passed, the call was cancelled, or its node has stopped.
    /// Returns the constructor of the failure, because only the caller knows the call's phase and
    /// whether the method has run.
    pub(super) async fn aborted(&self) -> fn(Phase, Executed) -> Failure {
        let expired = async {
            sleep_until(self.control.deadline().min(self.began + SHUTDOWN_WATCH_DELAY)).await;
            tokio::select! {
                biased;
                () = self.control.expired() => Failure::TimedOut,
                () = cancelled(self.local_node.as_ref().map(|node| node.background.stopped())) => stopped,
            }
        };
        tokio::select! {
            biased;
            () = cancelled(self.caller_cancellation.as_ref()) => Failure::Cancelled,
            failure = expired => failure,
        }
    }

    /// Runs a handler, which may have been polled inline, until it returns, opens its stream or is
    /// aborted. Dropping the future, even before its first poll, means that the caller has left.
    pub(super) fn run(
        self,
        handler: AdmittedHandler,
        served: &ServedService,
        streams: Option<LocalStreams>,
    ) -> impl Future<Output = LocalOutcome> + use<> {
        let outlives_caller =
            self.method.is_some_and(|method| method.runs_to_completion(served.info()));
        let spawned = self.method.filter(|method| method.is_spawned());
        // A spawned handler may be waiting for a thread, and may start at any moment.
        let is_queued = Arc::new(AtomicBool::new(spawned.is_some()));

        let mut handler = if let Some(method) = spawned {
            let control = self.control.clone();
            let is_queued = Arc::clone(&is_queued);
            let run = async move {
                // In this order, a concurrent cancellation prevents the start or stops nothing.
                if outlives_caller {
                    control.outlive_caller();
                }
                if control.is_cancelled() {
                    return LocalOutcome::aborted();
                }
                is_queued.store(false, Relaxed);
                handler.run().await
            };
            let task = task::spawn(run_blocking_method(method.wire_id(), run).boxed());
            BlockingHandler { task, control: self.control.clone() }.join().boxed()
        } else {
            if outlives_caller {
                self.control.outlive_caller();
            }
            handler.run().boxed()
        };
        if let Some(streams) = streams {
            handler = streams.run(handler, self.control.clone()).boxed();
        }

        // The call may also be waiting in a wrapping plugin, or for its actor.
        let may_wait = served.chain().has_around_hooks() || served.info().is_keyed();
        let executed = move || {
            if may_wait || is_queued.load(Relaxed) { Executed::Unknown } else { Executed::Yes }
        };
        WatchedHandler { watch: self, handler: Some(handler) }.run(executed)
    }

    /// Moves a handler to a task, which only the deadline and the node's stop can abort.
    fn detach(&self, handler: BoxFuture<'static, LocalOutcome>) {
        let control = self.control.clone();
        let outcome = async move {
            tokio::select! {
                biased;
                () = control.expired() => LocalOutcome::aborted(),
                outcome = handler => outcome,
            }
        };
        let Some((node, method)) = self.local_node.as_ref().zip(self.method) else {
            return spawn(outcome.map(drop).boxed());
        };

        // The caller of a local call counts it as served, but this call has lost its caller.
        let work = Arc::clone(&node.work);
        let began = self.began;
        node.background.run(outcome.map(move |outcome| {
            let mut counts = CallCounts::default();
            counts.record(began.elapsed(), 1);
            match outcome {
                LocalOutcome::Replied(mut values, _) => counts.errors = values.is_error().into(),
                _ => counts.failed = 1,
            }
            work.calls.add_served(method.service_name(), method.method_name(), &counts);
        }));
    }
}

/// Drops a pending handler with its call, or detaches it if it outlives its caller.
struct WatchedHandler {
    watch: DeadlineWatch,
    /// `None` once the handler has returned or opened its stream.
    handler: Option<BoxFuture<'static, LocalOutcome>>,
}

impl WatchedHandler {
    /// If the reply races with an abort, the reply wins. On an abort, `executed` is asked whether
    /// the method has run.
    async fn run(mut self, executed: impl Fn() -> Executed + Send) -> LocalOutcome {
        // A handler that exhausts the task's coop budget on every poll must not starve the
        // deadline. This is not a `select!`, which polls nothing once the budget is exhausted: a
        // handler that was polled inline skips its next poll, and that skip must be used up now.
        let Self { watch, handler } = &mut self;
        let mut aborted = pin!(unconstrained(watch.aborted()));
        poll_fn(move |cx| {
            if let Some(Poll::Ready(outcome)) = handler.as_mut().map(|call| call.poll_unpin(cx)) {
                *handler = None;
                return Poll::Ready(outcome);
            }
            let failure = ready!(aborted.as_mut().poll(cx));
            Poll::Ready(LocalOutcome::Failed(None, Box::new(failure(Phase::Run, executed()))))
        })
        .await
    }
}

impl Drop for WatchedHandler {
    fn drop(&mut self) {
        let Some(handler) = self.handler.take() else { return };
        let DeadlineWatch { control, local_node, .. } = &self.watch;

        // A caller may also leave because of the deadline or the stop, which no handler outlives.
        let has_stopped = |node: &Arc<CallingNode>| node.background.stopped().is_cancelled();
        if control.expire() || local_node.as_ref().is_some_and(has_stopped) {
            return control.cancel();
        }

        control.abandon();
        if !control.is_stopped() {
            self.watch.detach(handler);
        }
    }
}

/// A handler with its values. The handler is dropped before its permit.
pub(super) struct AdmittedHandler {
    pub(super) call: Box<RunningCall>,
    pub(super) values: Box<dyn TypedPayload>,
    pub(super) permit: Permit,
}

impl AdmittedHandler {
    async fn run(mut self) -> LocalOutcome {
        let result = poll_fn(|cx| self.call.poll(&mut *self.values, cx)).await;
        if result.is_ok() {
            self.permit.complete();
        }
        match result {
            Ok(headers) => LocalOutcome::Replied(self.values, headers),
            Err(failure) => LocalOutcome::Failed(Some(self.values), failure),
        }
    }
}

/// Runs an attempt whether or not its caller polls it, as a remote node does. The first poll happens
/// here, which preserves the ordering of calls to an actor.
#[cold]
pub(super) fn spawn_if_pending(
    mut attempt: BoxFuture<'static, LocalOutcome>,
) -> BoxFuture<'static, LocalOutcome> {
    if let Some(outcome) = attempt.as_mut().now_or_never() {
        return future::ready(outcome).boxed();
    }

    let task = AbortOnDropHandle::new(task::spawn(attempt.in_current_span().boxed()));
    // A caller that returns after the deadline must see the result, whatever its coop budget.
    unconstrained(task).map(|joined| joined.unwrap_or_else(|_| LocalOutcome::aborted())).boxed()
}

/// The task of a handler that may block its thread, so that the caller need not wait past the
/// deadline. It holds the permit until the handler exits, and is aborted on drop.
struct BlockingHandler {
    task: JoinHandle<LocalOutcome>,
    control: CallControl,
}

impl BlockingHandler {
    async fn join(mut self) -> LocalOutcome {
        let result = (&mut self.task).await;
        // Joining fails only if the runtime shuts down.
        result.unwrap_or_else(|_| LocalOutcome::aborted())
    }
}

impl Drop for BlockingHandler {
    fn drop(&mut self) {
        if !self.task.is_finished() {
            // A blocked thread can observe cancellation only through its context.
            self.control.cancel();
            self.task.abort();
        }
    }
}

/// The streams of one attempt.
pub(super) struct LocalStreams {
    /// Resolves when the handler begins to send items.
    opened: oneshot::Receiver<Box<dyn EncodeItems>>,
    /// Tells when the handler must be stopped, for example because its streams are idle.
    stop: StopWatcher,
    /// `None` if the caller sends no stream.
    upload: Option<UploadTimeouts>,
}

/// Timeouts for a client-streaming call, until the method replies or opens its reply stream.
struct UploadTimeouts {
    input: Arc<dyn InputSlot>,
    idle_timer: IdleTimer,
    reply_timeout: Duration,
    /// The reply timer, started once the handler has read all of its input.
    reply_timer: Option<Pin<Box<Sleep>>>,
}

impl UploadTimeouts {
    /// Resolves if the input is idle for too long or, once it has finished, the reply is late.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Box<Failure>> {
        let progress = self.input.progress();
        let Some(finished_at) = progress.finished_at() else {
            return self.idle_timer.poll(progress.items(), cx).map(|()| RpcError::Idle.into());
        };

        let deadline = || Box::pin(sleep_until(finished_at + self.reply_timeout));
        ready!(unconstrained(self.reply_timer.get_or_insert_with(deadline)).poll_unpin(cx));
        Poll::Ready(Box::new(Failure::TimedOut(Phase::Run, Executed::Yes)))
    }
}

impl LocalStreams {
    /// Adds the sink for the handler's items to its context.
    pub(super) fn new(
        options: StreamOptions,
        served: &Arc<ServedService>,
        method_index: u16,
        cx: &mut CallContext,
        input: Option<Arc<dyn InputSlot>>,
        errors: ItemErrors,
    ) -> Self {
        let opened = HandlerOutput::for_local_caller(cx, errors, input.is_some());
        let stop = StopWatcher::new(served, method_index, cx, input.clone());

        let StreamOptions { idle_timeout, idle_replaces_timeout, reply_timeout, .. } = options;
        if let Some(input) = input.as_ref().filter(|_| idle_replaces_timeout) {
            input.progress().lift_deadline_on_wait();
        }
        let upload_timeouts = |input| UploadTimeouts {
            input,
            idle_timer: IdleTimer::new(idle_timeout),
            reply_timeout,
            reply_timer: None,
        };
        Self { opened, stop, upload: input.map(upload_timeouts) }
    }

    /// Runs the handler until it returns or starts streaming.
    async fn run(
        self,
        mut handler: BoxFuture<'static, LocalOutcome>,
        control: CallControl,
    ) -> LocalOutcome {
        let Self { opened, mut stop, mut upload } = self;

        // The handler may send its items and return with the last of the task's coop budget, and
        // the opened stream must still be noticed in that poll.
        let mut opened = unconstrained(opened).fuse();

        // Resolves to `Ok` with the items and the handler's last poll if the stream opens, or to
        // `Err` with the outcome, which may be a reply, if the call finishes without a stream.
        let opening = poll_fn(|cx| {
            let result = poll_handler(&mut handler, &stop, cx);
            if let Poll::Ready(Ok(items)) = opened.poll_unpin(cx) {
                return Poll::Ready(Ok((items, result)));
            }

            let failure = match (result, stop.poll_opening(cx), &mut upload) {
                (Poll::Ready(result), ..) => return Poll::Ready(Err(result)),
                (_, Poll::Ready(reason), _) => reason.into(),
                (.., Some(upload)) => ready!(upload.poll(cx)),
                (.., None) => return Poll::Pending,
            };
            Poll::Ready(Err(LocalOutcome::Failed(None, failure)))
        });
        let (items, result) = match opening.await {
            Ok(opened) => opened,
            Err(result) => return result,
        };

        // The stream is open, and its reader drives the handler from now on. A handler that has
        // already returned must not be polled again.
        if let Poll::Ready(result) = result {
            handler = future::ready(result).boxed();
        }
        let call = poll_fn(move |cx| match poll_handler(&mut handler, &stop, cx) {
            Poll::Ready(LocalOutcome::Failed(_, failure)) => Poll::Ready(Err(failure)),
            Poll::Ready(_) => Poll::Ready(Ok(())),
            Poll::Pending => stop.poll_aborted(cx).map(|reason| Err(reason.into())),
        });
        let mut call = call.boxed();

        let input = upload.map(|upload| upload.input);
        let is_unfinished = |input: &Arc<dyn InputSlot>| input.progress().finished_at().is_none();
        // The caller may write its input before it reads any item. Nothing would poll the handler
        // meanwhile, so the handler needs a task.
        if input.as_ref().is_some_and(is_unfinished) {
            let task = AbortOnDropHandle::new(task::spawn(call.in_current_span()));
            call =
                task.map(|joined| joined.unwrap_or_else(|_| Err(RpcError::Aborted.into()))).boxed();
        }

        let items = OpenedItems::Local { items, call, input };
        LocalOutcome::Opened(Box::new(items), control.reply_headers())
    }
}

/// Polls the handler. A failed input overrides its result, because the method may not have noticed.
fn poll_handler(
    handler: &mut BoxFuture<'static, LocalOutcome>,
    stop: &StopWatcher,
    cx: &mut Context<'_>,
) -> Poll<LocalOutcome> {
    let polled = handler.poll_unpin(cx);
    match stop.poll_input(cx) {
        Poll::Ready(reason) => Poll::Ready(LocalOutcome::Failed(None, reason.into())),
        Poll::Pending => polled,
    }
}
