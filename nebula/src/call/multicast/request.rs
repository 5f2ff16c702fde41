//! What a multicast call sends, and its attempt on one target.
//!
//! A call normally has one [`Request`] for all targets. A scatter, whose arguments differ per node,
//! has one per target.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::{CompletionQueue, DeadlineBudget, Headers};
use tokio::time::Instant;

use super::AttemptReply;
use crate::call::attempt::RunningAttempt;
use crate::call::attempt::remote::request::SharedRequest;
use crate::call::attempt::remote::{AttemptOptions, RemoteAttempt};
use crate::call::encoding::encoded_args::{Arguments, EncodedArgs};
use crate::call::error::CallError;
use crate::call::error::attempt::Outcome;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::CallPlan;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::proxy::{Launch, ProxyRoute};
use crate::call::plan::start::DeadlineMargin;
use crate::call::reply::NodeRef;
use crate::contract::payload::values::CallPayload;

/// Creates the payload for a reply.
pub(super) type NewPayload = fn() -> Box<dyn CallPayload>;

/// An attempt, or the error that has prevented its start.
pub(super) type StartedAttempt = Result<TargetAttempt, CallError>;

pub(super) struct Request {
    pub(super) local_node: Option<Arc<CallingNode>>,
    pub(super) plan: Arc<CallPlan>,
    /// Keeps the deadline before that of the handler that makes the call, if there is one.
    pub(super) margin: Option<Box<DeadlineMargin>>,
    /// The typed arguments, until no further attempt can start.
    pub(super) payload: Option<Box<dyn CallPayload>>,
    /// The encoded arguments, which later targets and resends reuse.
    pub(super) args: EncodedArgs,
    pub(super) new_reply_payload: NewPayload,
}

/// The requests of a call. An `Err` becomes the result of the targets that it covers.
pub(super) enum Requests {
    Same(Result<Request, CallError>),
    PerTarget(Vec<Result<Request, CallError>>),
}

pub(super) struct TargetAttempt {
    pub(super) running: RunningAttempt,
    /// Replaces the request's plan for a target that has its own route or timeout.
    own_plan: Option<Arc<CallPlan>>,
}

impl Requests {
    /// The request to the target with this index.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Result<&Request, &CallError> {
        match self {
            Self::Same(request) => request.as_ref(),
            Self::PerTarget(requests) => requests[index].as_ref(),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> Result<&mut Request, &mut CallError> {
        match self {
            Self::Same(request) => request.as_mut(),
            Self::PerTarget(requests) => requests[index].as_mut(),
        }
    }

    /// The request, if all targets share one.
    #[inline]
    pub(super) fn shared(&self) -> Option<&Request> {
        match self {
            Self::Same(request) => request.as_ref().ok(),
            Self::PerTarget(requests) => {
                requests.first().filter(|_| requests.len() == 1)?.as_ref().ok()
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Request> {
        let requests = match self {
            Self::Same(request) => std::slice::from_ref(request),
            Self::PerTarget(requests) => requests,
        };
        requests.iter().flatten()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Request> {
        let requests = match self {
            Self::Same(request) => std::slice::from_mut(request),
            Self::PerTarget(requests) => requests,
        };
        requests.iter_mut().flatten()
    }
}

impl Request {
    /// Builds the request once for all `targets`. Returns `None` if each needs its own.
    pub(super) fn share(&mut self, targets: &[NodeRef], began: Instant) -> Option<SharedRequest> {
        let payload = self.payload.as_deref_mut()?;
        let mut args = Arguments { payload, encoded: &mut self.args, is_retained: true };
        SharedRequest::new(self.local_node.as_ref()?, &self.plan, targets, &mut args, began)
    }

    /// See [`RemoteAttempt::start_shared`].
    #[inline(always)]
    pub(super) fn start_shared(
        &self,
        node: &NodeRef,
        shared: &mut SharedRequest,
        queue: &Arc<CompletionQueue>,
        index: usize,
    ) -> Option<TargetAttempt> {
        let local_node = self.local_node.as_ref()?;
        let attempt =
            RemoteAttempt::start_shared(local_node, &self.plan, node, shared, queue, index)?;
        Some(TargetAttempt { running: RunningAttempt::Remote(attempt), own_plan: None })
    }

    /// Creates the attempt on `node`, which is reached by `route` if it has one of its own. Nothing
    /// is sent before the first poll.
    pub(super) fn start(
        &mut self,
        node: &NodeRef,
        route: Option<Arc<dyn ProxyRoute>>,
        launch: Launch,
    ) -> StartedAttempt {
        let began = Instant::now();
        let own_plan = (route.is_some() || launch == Launch::Rolling).then(|| {
            let mut plan = CallPlan::clone(&self.plan);
            plan.via.route = route.or(plan.via.route);
            if launch == Launch::Rolling {
                plan.time_budget = self.budget_from(began);
                plan.started = began;
            }
            Arc::new(plan)
        });

        let Self { local_node, plan, payload, args, new_reply_payload, .. } = self;
        let plan = own_plan.as_ref().unwrap_or(plan);
        if let Some(route) = &plan.via.route {
            route.check(plan, node, launch)?;
        }
        if began >= plan.time_budget.deadline() {
            return Err(CallError::Deadline(AttemptLog::default()));
        }
        if plan.cancellation.as_ref().is_some_and(|token| token.is_cancelled()) {
            return Err(CallError::Cancelled(AttemptLog::default()));
        }

        // An unresponsive node remains a target, so the call does not fail over.
        let options = AttemptOptions { began, has_alternative: false, task: None };
        let payload = &mut **payload.get_or_insert_with(*new_reply_payload);
        let mut args = Arguments { payload, encoded: args, is_retained: true };
        let running = RunningAttempt::start(local_node.as_ref(), plan, node, &mut args, options)
            .map_err(|reason| {
                CallError::Protocol(plan.unsent_log(local_node.as_deref(), reason))
            })?;
        Ok(TargetAttempt { running, own_plan })
    }

    /// The call's whole timeout, from `began` on.
    fn budget_from(&self, began: Instant) -> DeadlineBudget {
        let CallPlan { time_budget, started, .. } = *self.plan;
        let deadline = began + time_budget.deadline().saturating_duration_since(started);
        let full = DeadlineBudget::new(deadline, time_budget.room(), time_budget.extensions());
        self.margin.as_ref().map_or(full, |margin| margin.apply(full))
    }

    /// Lets an attempt run by itself, as those of a rolling call do.
    pub(super) fn run(&self, attempt: TargetAttempt) -> BoxFuture<'static, AttemptReply> {
        let request = Self {
            local_node: self.local_node.clone(),
            plan: Arc::clone(&self.plan),
            margin: None,
            payload: None,
            args: self.args.clone(),
            new_reply_payload: self.new_reply_payload,
        };
        let mut running = DropGuard::new((attempt, request), |(attempt, request)| {
            attempt.record_if_timed_out(&request);
        });

        let run = async move {
            let (attempt, request) = &mut *running;
            let mut payload = (request.new_reply_payload)();
            let result = poll_fn(|cx| attempt.poll(request, &mut *payload, cx)).await;
            DropGuard::dismiss(running);
            result.map(|headers| (payload, headers))
        };
        run.boxed()
    }
}

impl TargetAttempt {
    /// Polls the attempt, which decodes its reply into `payload`.
    pub(super) fn poll(
        &mut self,
        request: &mut Request,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Headers, CallError>> {
        let plan = self.own_plan.as_ref().unwrap_or(&request.plan);
        let mut args = Arguments { payload, encoded: &mut request.args, is_retained: true };
        let result = ready!(self.running.poll(request.local_node.as_ref(), plan, &mut args, cx));
        Poll::Ready(result.map_err(|failed| into_call_error(*failed, plan)))
    }

    /// Like [`poll`](Self::poll), if a plain reply to the shared request has arrived. Returns the
    /// duration of the attempt.
    #[inline]
    pub(super) fn take_reply(
        &mut self,
        request: &Request,
        payload: &mut dyn CallPayload,
    ) -> Option<Result<Duration, CallError>> {
        let RunningAttempt::Remote(attempt) = &mut self.running else { return None };
        let Request { local_node, plan, .. } = request;
        let local_node = local_node.as_ref()?;
        let (body, at) = attempt.take_plain_reply()?;
        let result = attempt.finish_plain(&body, at, local_node, plan, payload);
        Some(result.map_err(|failed| into_call_error(*failed, plan)))
    }

    /// Counts an attempt that is about to be dropped, if that is because its call has timed out.
    pub(super) fn record_if_timed_out(&self, request: &Request) {
        let plan = self.own_plan.as_ref().unwrap_or(&request.plan);
        if let Some(recorder) = plan.recorder().filter(|_| plan.remaining().is_zero()) {
            let mut attempt = self.running.cancelled_entry(request.local_node.as_deref());
            attempt.outcome = Outcome::TimedOut;
            recorder.unanswered(&attempt);
        }
    }
}

/// A target gets one attempt, so the failure of that is the target's error.
#[cold]
fn into_call_error(failed: FailedAttempt, plan: &CallPlan) -> CallError {
    plan.recorder().inspect(|recorder| recorder.unanswered(&failed.attempt));
    failed.into_call_error(&plan.method, AttemptLog::default().proxied(plan.via.is_exclusive()))
}
