//! Executes a call in this process, for local and remote callers: its plugins, its handler, and the
//! scope in which both are polled.
//!
//! A call with a tracing span or a stream needs all its state before the first poll, which
//! `RunningCall::new` builds. Other calls take a fast path: `start_untracked` if the caller is
//! remote, and [`in_place`] if it is local.
//!
//! The `HandlerScope` makes the call the current one while its code runs, and catches panics.
//! `values` holds the arguments, and later the reply. A `Unit` is the call's record in the node's
//! work statistics.

pub(crate) mod in_place;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};
use std::thread;

use bytes::Bytes;
use macula::rpc::{CallControl, Headers, RpcError};
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::activity::TrackedCall;
use super::span::ServerSpan;
use crate::contract::context::trace::{needs_server_span, new_span};
use crate::contract::context::{Context, HandlerScope};
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::streams::output::HandlerOutput;
use crate::contract::payload::values::TypedPayload;
use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;
use crate::observe::running::Unit;
use crate::serve::admission::sequencer::Ticket;
use crate::serve::failure::Failure;
use crate::serve::input::ErasedHandlerFuture;
use crate::serve::plugin::Refusal;
use crate::serve::plugin::chain::{AfterHooksGuard, CallPayload, begin_with_plugins};
use crate::serve::served::ServedService;

/// The handler future of a call. There is none before the call has started, or if a plugin has
/// short-circuited it.
pub(crate) enum HandlerExecution {
    Handler(Pin<Box<dyn ErasedHandlerFuture>>),
    /// A handler whose completion is reported to `after` hooks. The hooks run after the handler has
    /// been dropped.
    WithAfterHooks(Pin<Box<dyn ErasedHandlerFuture>>, AfterHooksGuard),
}

/// Polls the handler future of a call. The reply is stored in `values`.
fn poll_execution(
    execution: &mut Option<HandlerExecution>,
    values: &mut dyn TypedPayload,
    task: &mut TaskContext<'_>,
) -> Poll<Result<(), Box<Failure>>> {
    match execution {
        None => Poll::Ready(Ok(())),
        Some(HandlerExecution::Handler(handler)) => handler.as_mut().poll(task, values),
        Some(HandlerExecution::WithAfterHooks(handler, after_hooks)) => {
            after_hooks.poll_handler(handler.as_mut(), values, task)
        }
    }
}

/// Decodes the arguments of a call of this method.
pub(crate) fn decode(
    served: &ServedService,
    method_index: u16,
    codec: CallCodec,
    args: &Bytes,
) -> Result<Box<dyn TypedPayload>, Box<Failure>> {
    let mut values = None;
    decode_into(&mut values, served, method_index, codec, args)?;
    values.ok_or_else(|| RpcError::UnknownMethod.into())
}

/// Like [`decode`], but reuses the `values` of an earlier call if there are any.
#[inline]
pub(crate) fn decode_into<'v>(
    values: &'v mut Option<Box<dyn TypedPayload>>,
    served: &ServedService,
    method_index: u16,
    codec: CallCodec,
    args: &Bytes,
) -> Result<&'v mut dyn TypedPayload, Box<Failure>> {
    let values = match values {
        Some(values) => &mut **values,
        None => &mut **values.insert(served.dispatch().empty_values(method_index)?),
    };
    codec.read_args(args, &mut *values).map_err(RpcError::Malformed)?;
    Ok(values)
}

/// A call with all the state that it needs to run. Dropping it before completion cancels it. The
/// default has no call.
#[derive(Default)]
pub(crate) struct RunningCall {
    /// The data for the first poll. `None` afterwards.
    start: Option<Box<UnstartedCall>>,
    execution: Option<HandlerExecution>,
    scope: HandlerScope,
    span: Option<Box<ServerSpan>>,
    /// Whether the first poll has just registered the current task's waker, so that the next poll
    /// can be skipped.
    is_waker_registered: bool,
    /// The call's entry in the work statistics. `None` once the call has finished.
    tracked: Option<TrackedCall>,
    /// Whether the call has not been entered there, and may never need to be.
    is_untracked: bool,
}

struct UnstartedCall {
    served: Arc<ServedService>,
    method_index: u16,
    cx: Context,
    local: bool,
    /// A keyed call's position among the calls to its actor. Released after the first poll, in
    /// which the call enters the actor's mailbox.
    ticket: Option<Ticket>,
}

impl UnstartedCall {
    fn begin(
        self,
        execution: &mut Option<HandlerExecution>,
        values: &mut dyn TypedPayload,
    ) -> Result<(), Box<Failure>> {
        let Self { served, method_index, cx, local, .. } = self;
        if served.info().is_keyed() && cx.remaining().is_zero() {
            // Aborting the method at its deadline would discard its actor.
            let executed = false;
            return Err(Failure::refused(Refusal::Expired, executed));
        }

        begin(execution, &served, method_index, cx, CallPayload { values, is_local: local })
    }
}

/// Runs the `before` hooks of the service, and starts the handler unless a plugin has
/// short-circuited the call.
#[inline(always)]
fn begin(
    execution: &mut Option<HandlerExecution>,
    served: &Arc<ServedService>,
    method_index: u16,
    cx: Context,
    payload: CallPayload<'_>,
) -> Result<(), Box<Failure>> {
    if !served.chain().has_no_call_hooks() {
        return begin_with_plugins(execution, served, method_index, cx, payload);
    }

    let handler = served.dispatch().start_handler(method_index, cx, payload.values)?;
    *execution = Some(HandlerExecution::Handler(handler));
    Ok(())
}

impl RunningCall {
    /// Creates a call for a `local` or remote caller. Nothing runs before the first poll.
    pub(crate) fn new(
        served: Arc<ServedService>,
        method_index: u16,
        mut cx: Context,
        local: bool,
    ) -> Self {
        let span = ServerSpan::new(&served, method_index, &mut cx);
        let meter = served.meter(method_index);

        // Without a span of its own, a call in a recorded trace still gets a span id.
        if span.is_none()
            && meter.is_reported()
            && needs_server_span(cx.headers())
            && let Some(parent) = cx.trace().filter(|parent| parent.is_recorded())
        {
            cx.set_span(new_span(Some(parent)));
        }

        let mut unit = Unit::new(Instant::now(), cx.headers().clone());
        if let Some(span) = &span {
            span.follow(&mut unit);
        }

        // Traced calls and streams get details, because the end of a unit with details is always
        // recorded, even after a success.
        if span.is_some() || cx.span().is_some() || meter.kind() == WorkKind::Stream {
            let details = unit.details.get_or_insert_default();
            details.span = cx.span().copied();
            details.item_error = cx
                .unrecorded_extension::<HandlerOutput>()
                .map(|output| Arc::clone(&output.first_error));
        }

        let mut scope = cx.scope();
        scope.set_service(served.info());
        unit.set_control(meter.kind(), &scope);
        let tracked = Some(TrackedCall::new(meter, unit, local));

        let ticket = served.ticket(&cx);
        let start = Some(Box::new(UnstartedCall { served, method_index, cx, local, ticket }));
        Self {
            start,
            execution: None,
            scope,
            span,
            is_waker_registered: false,
            tracked,
            is_untracked: false,
        }
    }

    /// Starts the next call of a remote caller in place of none, and polls it once. The work
    /// statistics learn of it only through [`track`](Self::track) or
    /// [`record_untracked`](Self::record_untracked).
    #[inline(always)]
    pub(crate) fn start_untracked(
        &mut self,
        served: &Arc<ServedService>,
        method_index: u16,
        cx: Context,
        values: &mut dyn TypedPayload,
        task: &mut TaskContext<'_>,
    ) -> Poll<Result<Headers, Box<Failure>>> {
        let Self { execution, scope, is_untracked, .. } = self;
        *is_untracked = true;
        *scope = cx.scope();
        scope.set_service(served.info());

        let polled = scope.enter(|| {
            begin(execution, served, method_index, cx, CallPayload { values, is_local: false })?;
            poll_execution(execution, values, task)
        });
        self.conclude(polled, values)
    }

    /// Enters a remote call into the work statistics, unless it is there already.
    pub(crate) fn track(&mut self, meter: &Arc<WorkMeter>) {
        if std::mem::take(&mut self.is_untracked) {
            let started = self.scope.existing_control().and_then(CallControl::started_at);
            let mut unit = Unit::new(started.unwrap_or_else(Instant::now), self.scope.headers());
            unit.set_control(meter.kind(), &self.scope);
            let is_local = false;
            self.tracked = Some(TrackedCall::new(Arc::clone(meter), unit, is_local));
        }
    }

    /// Records the `failure` or the method error of a call that has finished untracked.
    #[cold]
    pub(crate) fn record_untracked(
        &mut self,
        meter: &Arc<WorkMeter>,
        failure: Option<&Failure>,
        values: &mut dyn TypedPayload,
    ) {
        self.track(meter);
        if let Some(tracked) = self.tracked.take() {
            tracked.finish(failure, values, &self.scope);
        }
    }

    /// Drops what is left of a finished call.
    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.execution.is_some() || self.span.is_some() {
            *self = Self::default();
        }
        self.scope = HandlerScope::default();
        self.is_untracked = false;
    }

    #[inline]
    pub(crate) fn existing_control(&self) -> Option<&CallControl> {
        self.scope.existing_control()
    }

    /// The deadline and the cancellation of the call.
    pub(crate) fn control(&mut self) -> Option<CallControl> {
        self.scope.control()
    }

    /// Polls the call. The reply is stored in the values; the reply headers are returned.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        values: &mut dyn TypedPayload,
        task: &mut TaskContext<'_>,
    ) -> Poll<Result<Headers, Box<Failure>>> {
        if std::mem::take(&mut self.is_waker_registered) {
            return Poll::Pending;
        }

        // The span is taken out meanwhile, because `poll_in_scope` borrows all of `self`.
        match self.span.take() {
            None => self.poll_in_scope(values, task),
            Some(mut span) => {
                let polled = span.poll(|| self.poll_in_scope(values, task));
                self.span = Some(span);
                polled
            }
        }
    }

    /// Starts the call if this is its first poll, polls it, and records its end.
    fn poll_in_scope(
        &mut self,
        values: &mut dyn TypedPayload,
        task: &mut TaskContext<'_>,
    ) -> Poll<Result<Headers, Box<Failure>>> {
        let Self { start, execution, scope, .. } = self;

        // A keyed call starts only after the earlier calls to its actor, and holds its ticket until
        // the end of this poll.
        let mut _ticket = None;
        if let Some(UnstartedCall { ticket, .. }) = start.as_deref_mut() {
            if let Some(ticket) = ticket.as_ref() {
                ready!(ticket.poll_oldest(task));
            }
            _ticket = ticket.take();
        }

        let poll = || {
            if let Some(start) = start.take() {
                start.begin(execution, values)?;
            }
            poll_execution(execution, values, task)
        };
        let polled = scope.enter(poll);
        self.conclude(polled, values)
    }

    /// Records the end of the call, if this poll has ended it. The outer error is a panic.
    #[inline(always)]
    fn conclude(
        &mut self,
        polled: thread::Result<Poll<Result<(), Box<Failure>>>>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<Headers, Box<Failure>>> {
        let Self { execution, scope, tracked, .. } = self;
        let result = match polled {
            Ok(polled) => ready!(polled),
            Err(panic) => Err(Failure::panicked(panic)),
        };

        if let Some(tracked) = tracked.take() {
            tracked.finish(result.as_ref().err().map(Box::as_ref), values, scope);
        }

        // After a failure `execution` stays set, so that `drop` cancels the call's context.
        Poll::Ready(result.map(|()| {
            *execution = None;
            scope.end()
        }))
    }
}

impl Drop for RunningCall {
    /// If the handler is still present, the call was cancelled or failed, so its context is
    /// cancelled as well. The handler is application code, and its destructors may panic. Such a
    /// panic must not reach the caller.
    fn drop(&mut self) {
        if let Some(tracked) = self.tracked.take() {
            tracked.cancel(self.scope.existing_control());
        }

        if let Some(execution) = self.execution.take() {
            self.scope.cancel();
            self.scope.enter(|| drop(execution)).discard("the call has already failed");
        }
    }
}
