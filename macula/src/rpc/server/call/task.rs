//! The part of an incoming call that runs in a task.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::{IncomingCall, record_completion};
use crate::rpc::admission::Permit;
use crate::rpc::logic::call_counters::is_nearly_expired;
use crate::rpc::server::polls::PollTimer;
use crate::rpc::service::panic_error;
use crate::rpc::{Answer, CallControl, HandlerError, HandlerFuture, Method};
use crate::wire::ReplyStatus;

/// A call that has a task. It is stored in that task, and needs no allocation of its own.
pub(in crate::rpc::server) struct TaskCall {
    /// Waits for a slot, or makes the first poll. Resolves with a handler that is still pending.
    pub(super) starting: Option<BoxFuture<'static, Option<RunningHandler>>>,
    pub(super) running: Option<RunningHandler>,
    pub(super) timer: PollTimer,
    pub(in crate::rpc::server) control: CallControl,
}

/// A handler that is pending after its first poll. It is dropped before its permit and its reply.
pub(super) struct RunningHandler {
    /// `None` once it has ended.
    future: Option<HandlerFuture>,
    permit: Permit,
    call: IncomingCall,
    started_at: Instant,
    /// False if the handler enforces the deadline itself.
    may_expire: bool,
    cancellation: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

enum HandlerOutcome {
    Returned(Result<Answer, HandlerError>),
    Cancelled,
    Expired,
}

impl TaskCall {
    /// Also returns whether the poll was slow. The task must poll the call at its cancellation and
    /// at its deadline.
    pub(in crate::rpc::server) fn poll(&mut self, cx: &mut Context<'_>) -> (Poll<()>, bool) {
        let Self { starting, running, timer, control } = self;
        let (polled, ended_at, is_slow) = timer.poll(control.has_streams(), cx, |cx| {
            if let Some(future) = starting {
                *running = ready!(future.poll_unpin(cx));
                *starting = None;
            }
            running.as_mut().map_or(Poll::Ready(None), |handler| handler.poll(cx).map(Some))
        });
        let finish = |outcome: Option<HandlerOutcome>| {
            if let (Some(outcome), Some(handler)) = (outcome, running.take()) {
                handler.finish(outcome, timer.method(), ended_at);
            }
        };
        (polled.map(finish), is_slow)
    }
}

impl RunningHandler {
    #[inline]
    pub(super) fn new(
        call: IncomingCall,
        permit: Permit,
        future: HandlerFuture,
        started_at: Instant,
        may_expire: bool,
    ) -> Self {
        Self { future: Some(future), permit, call, started_at, may_expire, cancellation: None }
    }

    /// Resolves when the handler returns or the caller stops waiting, and drops the handler.
    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<HandlerOutcome> {
        let control = &self.call.control;
        // Checked first, because a handler that sees the cancellation may end its stream as if it
        // were complete.
        let outcome = match self.future.as_mut().filter(|_| !control.is_aborted()) {
            None => HandlerOutcome::Cancelled,
            Some(future) => match catch_unwind(AssertUnwindSafe(|| future.poll_unpin(cx))) {
                Ok(Poll::Ready(result)) => HandlerOutcome::Returned(result),
                // A panic of the handler fails only its own call.
                Err(panic) => HandlerOutcome::Returned(Err(panic_error(&*panic))),
                _ if control.poll_cancelled(&mut self.cancellation, cx).is_ready() => {
                    HandlerOutcome::Cancelled
                }
                _ if self.may_expire && control.expire() => HandlerOutcome::Expired,
                _ => return Poll::Pending,
            },
        };
        self.future = None;
        Poll::Ready(outcome)
    }

    /// Replies, and counts the call unless it was cancelled well before its deadline.
    #[inline]
    fn finish(self, outcome: HandlerOutcome, method: Option<&Method>, now: Instant) {
        let Self { call, permit, started_at, .. } = self;
        let status = match outcome {
            HandlerOutcome::Returned(result) => call.finish(result, permit, now),
            HandlerOutcome::Cancelled if call.control.is_aborted() => {
                // Dropping the call sends the reply.
                drop((permit, call));
                ReplyStatus::Aborted
            }
            HandlerOutcome::Cancelled => {
                let is_timed_out = is_nearly_expired(started_at, call.control.deadline(), now)
                    && !call.control.has_no_deadline();
                call.finish_without_reply();
                if !is_timed_out {
                    return;
                }
                ReplyStatus::Overran
            }
            HandlerOutcome::Expired => {
                call.control.cancel();
                call.channel.record_unanswered(call.control.deadline());
                call.finish_without_reply();
                ReplyStatus::Overran
            }
        };
        method.inspect(|method| record_completion(&method.counters, now - started_at, status));
    }
}
