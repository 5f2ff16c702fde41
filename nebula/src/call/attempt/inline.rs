//! The fast path of local calls: the caller's future polls the handler, without a plan or a driver.
//!
//! 1. `run_inline` polls the handler once.
//! 2. If the handler is pending, an `InlineCall` keeps polling it for a short time.
//! 3. `report_reply` records the reply.
//!
//! A call that fails, must queue or runs for long takes the slow path: it continues as a
//! [`LocalAttempt`](super::local::LocalAttempt), which also enforces the deadline. So an `Err` in
//! this module is a `LocalStart`, the state from which that attempt resumes.

use std::hint::cold_path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use futures_util::FutureExt;
use macula::rpc::admission::Permit;
use macula::rpc::{Headers, RpcError};
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep_until};

use super::local::LocalStart;
use super::local_handler::{AdmittedHandler, DeadlineWatch, SHUTDOWN_WATCH_DELAY};
use super::round_trip::{needs_round_trip, round_trip_args, round_trip_reply};
use crate::call::plan::calling_node::{CallingNode, enter, is_in_runtime};
use crate::call::plan::spec::{CallSpec, CallTarget};
use crate::call::plan::start::CallStart;
use crate::call::plan::tracked::TrackedAttempt;
use crate::call::reply::NodeRef;
use crate::call::routing::health::Ticket;
use crate::call::routing::outcome::Outcome;
use crate::contract::context::trace::needs_server_span;
use crate::contract::context::{Context, HandlerScope};
use crate::contract::payload::values::CallPayload;
use crate::observe::running::Unit;
use crate::serve::execution::activity::record_error;
use crate::serve::execution::running::RunningCall;
use crate::serve::execution::running::in_place::{Callee, Unfinished, poll_in_place};
use crate::serve::served::ServedService;

/// Fast path: runs a local handler inline. Most calls need nothing else, so nothing is merged,
/// cloned, boxed or timed in advance.
///
/// # Errors
///
/// Returns the state from which the call resumes, or its error.
#[inline(always)]
pub(crate) fn run_inline(
    served: &Arc<ServedService>,
    method_index: u16,
    local_node: Option<&Arc<CallingNode>>,
    start: &CallStart,
    payload: &mut dyn CallPayload,
    task: &mut TaskContext<'_>,
) -> Result<Headers, LocalStart> {
    // The work of plugins and of the handler belongs to the client span of the call, if it has one.
    // A handler may also need a runtime, which only the slow path enters.
    let can_run_inline = || !needs_server_span(&start.headers) && is_in_runtime();
    let Some(values) = payload.values().filter(|_| can_run_inline()) else {
        cold_path();
        return Err(LocalStart::New(None));
    };

    let Some(permit) = served.gate(method_index).pass() else {
        cold_path();
        return Err(LocalStart::New(None));
    };
    if served.is_closed() {
        cold_path();
        // The service may have been closed as idle after the lookup, before this permit was taken.
        return Err(LocalStart::New(None));
    }

    // A round trip encodes and decodes the values, as a remote call would.
    let needs_round_trip = needs_round_trip(local_node.map(|node| &**node), served);
    if needs_round_trip {
        round_trip_args(values).map_err(LocalStart::Failed)?;
    }

    let CallStart { time_budget, headers, .. } = start;
    let scope = HandlerScope::new(*time_budget, None, headers.clone());
    let caller = || local_node.map(|node| Arc::clone(&node.caller));
    let cx = || Context::new(caller(), *time_budget, None, headers.clone());
    let callee = Callee { served, method_index, started: &start.started };
    let polled = poll_in_place(callee, cx, scope, values, task);

    if needs_round_trip && polled.is_ok() {
        round_trip_reply(values).map_err(LocalStart::Failed)?;
    }
    polled.map_err(|unfinished| match unfinished {
        Unfinished::Pending(call) => LocalStart::Running(call, permit.keep()),
        Unfinished::Failed(error) => LocalStart::Failed(error),
    })
}

/// A local call whose handler is pending, during its first [`SHUTDOWN_WATCH_DELAY`].
pub(crate) struct InlineCall<'a> {
    pub(crate) spec: CallSpec<'a>,
    pub(crate) start: CallStart,
    pub(crate) served: Arc<ServedService>,
    /// `None` once the handler has finished or moved to the slow path. The order of the tuple drops
    /// the handler before its permit.
    running: Option<(Box<RunningCall>, Permit)>,
    /// Fires when the call must move to the slow path, which watches the deadline and the shutdown.
    timer: Pin<Box<Sleep>>,
}

impl<'a> InlineCall<'a> {
    /// Whether a call needs no cancellation token, no task and no reports to its router.
    #[inline(always)]
    pub(crate) fn is_eligible(
        spec: &CallSpec<'_>,
        served: &ServedService,
        method_index: u16,
    ) -> bool {
        spec.client_state.handler_context.is_none()
            && !spec.spawns_local
            && !served.resyncs()
            && !is_local_suspect(spec)
            && !served.is_congested(method_index)
    }

    #[inline(always)]
    pub(crate) fn new(
        spec: CallSpec<'a>,
        start: CallStart,
        served: Arc<ServedService>,
        running: (Box<RunningCall>, Permit),
    ) -> Box<Self> {
        let due = start.time_budget.deadline().min(start.started + SHUTDOWN_WATCH_DELAY);
        let timer = Box::pin(sleep_until(due));
        Box::new(Self { spec, start, served, running: Some(running), timer })
    }

    /// Continues [`run_inline`], with the same results.
    #[inline(always)]
    pub(crate) fn poll(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &mut TaskContext<'_>,
    ) -> Poll<Result<Headers, LocalStart>> {
        let local_node = self.spec.client_state.backend.node().map(Arc::as_ref);
        let _entered = enter(local_node);
        let (Some((call, permit)), Some(values)) = (&mut self.running, payload.values()) else {
            return Poll::Ready(Err(LocalStart::Failed(RpcError::UnknownMethod.into())));
        };

        let Poll::Ready(result) = call.poll(values, task) else {
            // The timer must fire even if the handler has exhausted the task's coop budget.
            if unconstrained(&mut self.timer).poll_unpin(task).is_ready()
                && let Some((call, permit)) = self.running.take()
            {
                return Poll::Ready(Err(LocalStart::Running(call, permit)));
            }
            return Poll::Pending;
        };

        if result.is_ok() {
            permit.complete();
        }
        self.running = None;

        if result.is_ok() && needs_round_trip(local_node, &self.served) {
            round_trip_reply(values).map_err(LocalStart::Failed)?;
        }
        Poll::Ready(result.map_err(LocalStart::Failed))
    }

    /// Records the cancellation, and lets a [`DeadlineWatch`] drop or detach the handler.
    #[cold]
    fn abandon(&mut self) -> Option<()> {
        let Self { spec, start, served, running, .. } = self;
        let local_node = spec.node();
        let node = NodeRef::local(local_node.as_deref());
        spec.recorder(start.started, start.time_budget.deadline())
            .cancelled(Some((node.id, &node.name)));

        // The call's storage for the reply goes away with the caller.
        let method = served.info().at(spec.method.index_in(served)?)?;
        let values = served.dispatch().empty_values(method.position()).ok()?;
        let control = running.as_mut()?.0.control()?;
        let (call, permit) = running.take()?;

        let watch = DeadlineWatch {
            control,
            caller_cancellation: None,
            local_node,
            method: Some(method),
            began: start.started,
        };
        drop(watch.run(AdmittedHandler { call, values, permit }, served, None));
        Some(())
    }
}

impl Drop for InlineCall<'_> {
    fn drop(&mut self) {
        if self.running.is_some() {
            self.abandon();
        }
    }
}

/// Records a reply that needed no driver.
///
/// `untracked` is the service and the method's index if the handler replied in its first poll. No
/// `RunningCall` existed then, so a method error must still be recorded in the method's meter.
#[inline(always)]
pub(crate) fn report_reply(
    spec: &CallSpec<'_>,
    start: &CallStart,
    headers: Headers,
    payload: &mut dyn CallPayload,
    untracked: Option<(&ServedService, u16)>,
) {
    if let Some(history) = &spec.defaults().history {
        if payload.is_error() {
            report_error(spec, start, payload, untracked);
        } else {
            history.count_inline_success(start.started);
        }
    }

    if let Some(metadata) = spec.options.metadata() {
        metadata.put(NodeRef::local(spec.client_state.backend.node().map(Arc::as_ref)), headers);
    }
}

/// Reports a method error from a local call that completed inline.
#[cold]
#[inline(never)]
fn report_error(
    spec: &CallSpec<'_>,
    start: &CallStart,
    payload: &mut dyn CallPayload,
    untracked: Option<(&ServedService, u16)>,
) {
    if let Some(((served, method_index), values)) = untracked.zip(payload.values()) {
        let unit = Unit::new(start.started, start.headers.clone());
        let is_local = true;
        record_error(&served.meter(method_index), unit, values, is_local);
    }
    spec.recorder(start.started, start.time_budget.deadline()).failed_locally(payload);

    // The router needs the error to compare the local instance with the other providers.
    let (Some(local_node), Some(history)) =
        (spec.client_state.backend.node(), &spec.defaults().history)
    else {
        return;
    };
    let counts_for_error_rate = matches!(spec.target, CallTarget::Unset);
    let ticket = Ticket::local(start.started, counts_for_error_rate);
    let method = spec.method.wire_id();
    if let Some(mut tracked) = TrackedAttempt::local(local_node, &history.router, method, ticket) {
        tracked.set(Outcome::MethodError, Some(start.time_budget.deadline()));
    }
}

/// Whether the local instance may be unhealthy, so that the call must rank it with the others.
#[inline(always)]
pub(crate) fn is_local_suspect(spec: &CallSpec<'_>) -> bool {
    spec.defaults().history.as_ref().is_some_and(|history| history.router.is_local_suspect())
}
