//! The first poll of a local call. Many calls complete in it, so a [`RunningCall`] is built only if
//! the call is still pending.

use std::hint::cold_path;
use std::mem::forget;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::thread;

use macula::rpc::Headers;
use tokio::time::Instant;

use super::{HandlerExecution, RunningCall, poll_execution};
use crate::contract::context::{Context, HandlerScope};
use crate::contract::payload::values::TypedPayload;
use crate::observe::running::Unit;
use crate::serve::execution::activity::{TrackedCall, record_failure, with_queueing};
use crate::serve::failure::Failure;
use crate::serve::plugin::chain::{CallPayload, begin_with_plugins};
use crate::serve::served::ServedService;

/// The reason why a call was not complete after its first poll.
pub(crate) enum Unfinished {
    Pending(Box<RunningCall>),
    Failed(Box<Failure>),
}

/// The method that a call runs, and the start of the call.
#[derive(Clone, Copy)]
pub(crate) struct Callee<'a> {
    pub(crate) served: &'a Arc<ServedService>,
    pub(crate) method_index: u16,
    pub(crate) started: &'a Instant,
}

/// Starts a call and polls it once. The reply is stored in `values`; the reply headers are returned.
// Inlined into the caller: benchmarks count the instructions of this path.
#[inline(always)]
pub(crate) fn poll_in_place(
    callee: Callee<'_>,
    cx: impl FnOnce() -> Context,
    mut scope: HandlerScope,
    values: &mut dyn TypedPayload,
    task: &mut TaskContext<'_>,
) -> Result<Headers, Unfinished> {
    let Callee { served, method_index, .. } = callee;
    scope.set_service(served.info());
    if !served.chain().has_no_call_hooks() {
        cold_path();
        return poll_with_plugins(callee, cx, scope, values, task);
    }

    let mut handler = None;
    let polled = scope.enter(|| {
        let handler =
            handler.insert(served.dispatch().start_handler(method_index, cx(), values)?);
        handler.as_mut().poll(task, values)
    });
    if let Ok(Poll::Ready(Ok(()))) = polled {
        // The value contains nothing to drop, but the compiler cannot prove it.
        forget(polled);
        return Ok(scope.end());
    }

    cold_path();
    Err(unfinished(polled, handler.map(HandlerExecution::Handler), scope, callee))
}

/// Like `poll_in_place`, but with plugins.
#[inline(never)]
fn poll_with_plugins(
    callee: Callee<'_>,
    cx: impl FnOnce() -> Context,
    mut scope: HandlerScope,
    values: &mut dyn TypedPayload,
    task: &mut TaskContext<'_>,
) -> Result<Headers, Unfinished> {
    let mut execution = None;
    let polled = scope.enter(|| {
        let payload = CallPayload { values, is_local: true };
        begin_with_plugins(&mut execution, callee.served, callee.method_index, cx(), payload)?;
        poll_execution(&mut execution, values, task)
    });
    if let Ok(Poll::Ready(Ok(()))) = polled {
        forget(polled);
        return Ok(scope.end());
    }

    Err(unfinished(polled, execution, scope, callee))
}

/// Builds the state of a call that is pending after its first poll, or records its failure. The
/// outer error of `polled` is a panic.
#[inline(never)]
fn unfinished(
    polled: thread::Result<Poll<Result<(), Box<Failure>>>>,
    execution: Option<HandlerExecution>,
    scope: HandlerScope,
    callee: Callee<'_>,
) -> Unfinished {
    let meter = callee.served.meter(callee.method_index);
    let mut unit = Unit::new(*callee.started, scope.headers());
    unit.set_control(meter.kind(), &scope);

    // The caller polls the returned call immediately, with the waker that the first poll has just
    // registered. That second poll is redundant, so `is_waker_registered` skips it.
    let running_call = |tracked| RunningCall {
        start: None,
        execution,
        scope,
        span: None,
        is_waker_registered: true,
        tracked,
        is_untracked: false,
    };

    let failure = match polled {
        Ok(Poll::Ready(Err(error))) => error,
        Err(panic) => Failure::panicked(panic),
        Ok(_pending) => {
            let is_local = true;
            let tracked = TrackedCall::new(meter, unit, is_local);
            return Unfinished::Pending(Box::new(running_call(Some(tracked))));
        }
    };

    // Dropping the call drops the handler in its scope.
    let call = running_call(None);
    record_failure(&meter, with_queueing(unit, call.existing_control()), &failure);
    Unfinished::Failed(failure)
}
