//! The attempt on one target of a multicast call, as a future with a deadline.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::{CallControl, DeadlineExtension};
use tokio::time::Instant;

use super::AttemptReply;
use crate::call::attempt::RunningAttempt;
use crate::call::encoding::encoded_args::EncodedArgs;
use crate::call::error::CallError;
use crate::call::error::attempt::Outcome;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::plan::CallPlan;
use crate::contract::payload::values::CallPayload;

/// Creates the payload for a reply.
pub(super) type NewPayload = fn() -> Box<dyn CallPayload>;

/// The attempt on one target. Nothing is sent before the first poll.
pub(super) struct TargetAttempt {
    /// The size of the encoded arguments.
    pub(super) bytes: usize,
    pub(super) deadline: AttemptDeadline,
    pub(super) result: BoxFuture<'static, AttemptReply>,
}

/// An attempt, or the error that has prevented its start.
pub(super) type StartedAttempt = Result<TargetAttempt, CallError>;

impl TargetAttempt {
    pub(super) fn new(
        attempt: RunningAttempt,
        extension: DeadlineExtension,
        plan: Arc<CallPlan>,
        args: &EncodedArgs,
        payload: Box<dyn CallPayload>,
    ) -> Self {
        let deadline = match &attempt {
            RunningAttempt::Local(attempt) => AttemptDeadline::Local(attempt.control.clone()),
            RunningAttempt::Remote(_) => {
                AttemptDeadline::Remote(plan.time_budget.deadline(), extension)
            }
        };
        let result = PendingReply { attempt, payload: Some(payload), plan }.boxed();
        Self { bytes: args.retained_bytes(), deadline, result }
    }
}

/// The deadline of one attempt.
#[derive(Debug)]
pub(crate) enum AttemptDeadline {
    /// The deadline of a handler in this process.
    Local(CallControl),
    /// The initial deadline of a request to another node, and how far its handler has extended it.
    Remote(Instant, DeadlineExtension),
}

impl AttemptDeadline {
    pub(super) fn at(&self) -> Instant {
        match self {
            Self::Local(control) => control.deadline(),
            Self::Remote(initial, extension) => *initial + extension.by(),
        }
    }

    /// Whether the deadline has passed. If so, this call also marks a local handler as expired, so
    /// that it cannot extend the deadline afterwards.
    pub(super) fn is_expired(&self, now: Instant) -> bool {
        match self {
            Self::Local(control) => control.expire(),
            Self::Remote(..) => self.at() <= now,
        }
    }
}

/// Runs an attempt. An `async fn` would be twice as large.
struct PendingReply {
    attempt: RunningAttempt,
    /// Receives the reply. `None` once the attempt has finished.
    payload: Option<Box<dyn CallPayload>>,
    plan: Arc<CallPlan>,
}

impl Future for PendingReply {
    type Output = AttemptReply;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { attempt, payload, plan } = self.get_mut();
        let Some(mut reply) = payload.take() else { return Poll::Pending };
        let Poll::Ready(result) = attempt.poll(plan, &mut *reply, cx) else {
            *payload = Some(reply);
            return Poll::Pending;
        };

        Poll::Ready(result.map(|headers| (reply, headers)).map_err(|failed| {
            plan.recorder().inspect(|recorder| recorder.unanswered(&failed.attempt));
            let log = AttemptLog::default().proxied(plan.via.is_exclusive());
            failed.into_call_error(&plan.method, log)
        }))
    }
}

impl Drop for PendingReply {
    /// Counts an attempt that is dropped because its call has timed out.
    fn drop(&mut self) {
        if self.payload.is_some()
            && self.plan.remaining().is_zero()
            && let Some(recorder) = self.plan.recorder()
        {
            let mut attempt = self.attempt.cancelled_entry();
            attempt.outcome = Outcome::TimedOut;
            recorder.unanswered(&attempt);
        }
    }
}
