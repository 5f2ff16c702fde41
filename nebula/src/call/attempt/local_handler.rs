//! Runs a local handler and its streams until the handler or its call finishes.
//!
//! The parts are layers around one future, which `local_admission.rs` composes. From the inside:
//!
//! 1. `AdmittedHandler` polls the handler while it holds the permit of the admission gate.
//! 2. `LocalStreams`, for a method with streams, resolves as soon as the reply stream opens.
//! 3. `DeadlineWatch` drops the handler at the deadline, on cancellation or when the node stops.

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
use macula::rpc::{CallControl, Executed, Headers, Phase, RpcError, run_blocking_method};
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
#[derive(Clone)]
pub(super) struct DeadlineWatch {
    pub(super) control: CallControl,
    /// The cancellation token of the handler that makes this call. Fires when that handler's own
    /// caller is gone.
    pub(super) caller_cancellation: Option<CancellationToken>,
    pub(super) local_node: Option<Arc<CallingNode>>,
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

    /// Moves a handler to a task, which only the deadline and the node's shutdown can abort.
    #[cold]
    pub(super) fn detach(
        &self,
        handler: BoxFuture<'static, LocalOutcome>,
        executed: Executed,
    ) -> BoxFuture<'static, LocalOutcome> {
        let watch = Self { caller_cancellation: None, ..self.clone() };
        let (sender, outcome) = oneshot::channel();
        let task = async move { drop(sender.send(watch.watch(handler, || executed).await)) };
        match &self.local_node {
            Some(node) => node.background.run(task.in_current_span()),
            None => spawn(task.in_current_span().boxed()),
        }

        outcome.map(|received| received.unwrap_or_else(|_| LocalOutcome::aborted())).boxed()
    }

    /// Runs a handler until the call expires or is aborted. If the reply races with either, the
    /// reply wins. On an abort, `executed` is asked whether the method has run.
    pub(super) async fn watch(
        self,
        handler: impl Future<Output = LocalOutcome>,
        executed: impl Fn() -> Executed + Send,
    ) -> LocalOutcome {
        // A handler that exhausts the task's coop budget on every poll must not starve the
        // deadline. This is not a `select!`, which polls nothing once the budget is exhausted: a
        // handler that was polled inline skips its next poll, and that skip must be used up now.
        let mut handler = pin!(handler);
        let mut aborted = pin!(unconstrained(self.aborted()));
        poll_fn(move |cx| match handler.as_mut().poll(cx) {
            Poll::Pending => {
                let failure = ready!(aborted.as_mut().poll(cx));
                Poll::Ready(LocalOutcome::Failed(None, Box::new(failure(Phase::Run, executed()))))
            }
            result => result,
        })
        .await
    }
}

/// A handler with its values. The handler is dropped before its permit.
pub(super) struct AdmittedHandler {
    pub(super) call: Box<RunningCall>,
    pub(super) values: Box<dyn TypedPayload>,
    pub(super) permit: Permit,
}

impl AdmittedHandler {
    pub(super) async fn run(mut self) -> LocalOutcome {
        let result = poll_fn(|cx| self.call.poll(&mut *self.values, cx)).await;
        if result.is_ok() {
            self.permit.complete();
        }
        match result {
            Ok(headers) => LocalOutcome::Replied(self.values, headers),
            Err(failure) => LocalOutcome::Failed(Some(self.values), failure),
        }
    }

    /// Runs the handler in its own task, because it may block its thread and the caller must not
    /// wait past the deadline. The permit is held until the handler exits. The task clears
    /// `is_queued` when it starts.
    pub(super) async fn spawn(
        self,
        control: CallControl,
        is_queued: Arc<AtomicBool>,
    ) -> LocalOutcome {
        let method = self.call.method_id().unwrap_or_default();
        let run = async move {
            is_queued.store(false, Relaxed);
            self.run().await
        };
        let task = tokio::spawn(run_blocking_method(method, run).boxed());
        HandlerTaskGuard { task, control }.join().await
    }
}

/// Runs an attempt whether or not its caller polls it, as a remote node does. The first poll happens
/// here, which preserves the ordering of calls to an actor.
#[cold]
pub(super) fn spawn_if_pending(
    mut attempt: BoxFuture<'static, LocalOutcome>,
    control: CallControl,
) -> BoxFuture<'static, LocalOutcome> {
    if let Some(outcome) = attempt.as_mut().now_or_never() {
        return future::ready(outcome).boxed();
    }

    let task = tokio::spawn(attempt.in_current_span().boxed());
    // A caller that returns after the deadline must see the result, whatever its coop budget.
    unconstrained(HandlerTaskGuard { task, control }.join()).boxed()
}

/// Aborts a handler's task on drop.
struct HandlerTaskGuard {
    task: JoinHandle<LocalOutcome>,
    control: CallControl,
}

impl HandlerTaskGuard {
    async fn join(mut self) -> LocalOutcome {
        let result = (&mut self.task).await;
        // Joining fails only if the runtime shuts down.
        result.unwrap_or_else(|_| LocalOutcome::aborted())
    }
}

impl Drop for HandlerTaskGuard {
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
    /// Whether the handler moves to a task once it has opened its stream.
    spawns: bool,
    /// Whether it does so because its service has a `resync` hook. That hook waits for all earlier
    /// calls, so the grace period must end a stream even while its reader does not poll it.
    is_resynced: bool,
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
        let spawns = input.is_some();
        let opened = HandlerOutput::for_local_caller(cx, errors, spawns);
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
        let is_resynced = served.core().resync_phase().is_some();
        Self { opened, stop, upload: input.map(upload_timeouts), spawns, is_resynced }
    }

    /// Runs the handler until it returns or starts streaming.
    pub(super) async fn run(
        self,
        mut handler: BoxFuture<'static, LocalOutcome>,
        control: CallControl,
    ) -> LocalOutcome {
        let Self { opened, mut stop, mut upload, spawns, is_resynced } = self;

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
        if is_resynced || (spawns && input.as_ref().is_some_and(is_unfinished)) {
            let task = AbortOnDropHandle::new(tokio::spawn(call.in_current_span()));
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
