//! An attempt on a remote node.
//!
//! `new` builds the request and sends it if possible, and `poll` awaits the response. If the node
//! has different types, the same attempt sends the request again in another encoding (`resend`).
//! The final response becomes the attempt's result (`response`).
//!
//! The method's router, which ranks nodes by load and health, issues a *ticket* when the attempt
//! begins. The ticket is returned with the outcome exactly once, at the latest on drop.
//!
//! The *lane* is the ordered stream that a connection's requests share. A request that still needs
//! a connection, or that needs a stream of its own, is not on the lane.

mod resend;
mod response;
pub(crate) mod shared;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::{
    self, DeadlineBudget, DeadlineExtension, Phase, Progress, ResponseFuture, SentFlag,
};
use nebula_util::discard::Discard as _;
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::AttemptResult;
use super::request::RemoteRequest;
use crate::call::encoding::NegotiatedEncoding;
use crate::call::encoding::encoded_args::{Arguments, EncodedArgs};
use crate::call::error::attempt::Outcome as Cause;
use crate::call::outcome::counters;
use crate::call::outcome::failed::{FailedAttempt, FailureContext};
use crate::call::plan::CallPlan;
use crate::call::plan::calling_node::{CallingNode, enter};
use crate::call::plan::history::MethodHistory;
use crate::call::plan::observe::record_attempt;
use crate::call::plan::tracked;
use crate::call::reply::NodeRef;
use crate::call::routing::health::Ticket;
use crate::call::routing::outcome::Outcome;
use crate::cluster::logic::snapshot::{Path, path_to};
use crate::contract::payload::values::CallPayload;
use crate::serve::failure::Failure;

pub(crate) struct RemoteAttempt {
    pub(super) request: RemoteRequest,
    pub(super) began: Instant,
    /// How many times the request was resent in another encoding.
    resends: u8,
    /// The encoded arguments, if the payload's arguments may have been consumed.
    args: Option<Box<EncodedArgs>>,
    /// The history of the method, if one is kept.
    history: Option<Arc<MethodHistory>>,
    /// `None` once the end of the attempt is reported, or if no router tracks the attempt.
    ticket: Option<Ticket>,
    response_future: ResponseFuture,
    /// Calls to an actor must arrive in order, but a request that is not on the lane could overtake
    /// earlier ones. This future delays such a request until those have arrived.
    barrier: Option<BoxFuture<'static, ()>>,
    /// Whether the polling task's waker is already registered, so that the next poll is a no-op.
    is_waker_registered: bool,
    /// Resolves when the call's cancellation token fires, if the call has one.
    cancellation: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

/// The options of an attempt.
pub(crate) struct AttemptOptions<'t, 'w> {
    pub(crate) began: Instant,

    /// Whether the call could go to another node.
    pub(crate) has_alternative: bool,
    /// Shares the deadline extension with other tasks.
    pub(crate) extension: Option<DeadlineExtension>,
    /// The polling task's context, needed to send the request immediately. If `None`, the request
    /// is sent on the first poll.
    pub(crate) task: Option<&'t Context<'w>>,
}

impl RemoteAttempt {
    /// Creates the call's request, and sends it immediately if possible.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline]
    pub(crate) fn new(
        local_node: &Arc<CallingNode>,
        plan: &CallPlan,
        target: &NodeRef,
        args: &mut Arguments<'_>,
        options: AttemptOptions<'_, '_>,
    ) -> Result<Box<Self>, String> {
        record_attempt(&target.name);
        let AttemptOptions { began, has_alternative, extension, task } = options;

        // The encoding that earlier calls have negotiated saves a resend.
        let history = plan.history.as_ref().filter(|_| plan.types_key.is_typed());
        let cached_encoding = history.and_then(|history| match plan.via.provider(&target.id) {
            Some(provider) => history.encoding_for_types(provider.types?, plan.types_key),
            None => history.encoding(&local_node.mesh, &target.id, plan.types_key),
        });

        // The node's load matters only to a call that could go elsewhere.
        let may_request_load =
            has_alternative && plan.gets_load_reports() && !plan.policy.is_pinned();
        let ticket = Ticket::remote(began, plan.counts_for_error_rate(), may_request_load);
        // If the proxy fans the call out, the attempt says nothing about its provider.
        let is_delegated = plan.via.route.as_ref().is_some_and(|route| route.fans_out());
        let ticket =
            plan.router().filter(|_| !is_delegated).map(|router| router.begin(&target.id, ticket));
        let requests_load = ticket.is_some_and(|ticket| ticket.requests_load);

        let mut request = RemoteRequest {
            local_node: Arc::clone(local_node),
            target: target.clone(),
            time_budget: plan.time_budget,
            key: plan.signature_key_for(local_node, &target.id),
            encoding: cached_encoding.unwrap_or(NegotiatedEncoding::initial(plan.types_key)),
            has_alternative,
            needs_same_types: false,
            requests_run_time: requests_load
                || (has_alternative
                    && history.is_some_and(|history| history.router.batcher.requests_run_time())),
            requests_load,
            extension,
            sent: plan.cancellation.is_some().then(SentFlag::default),
        };

        // The router must see the end of every attempt that has begun.
        let release_ticket = |_: &String| {
            if let Some((router, ticket)) = plan.router().zip(ticket) {
                let deadline = plan.time_budget.deadline();
                tracked::report(router, target, ticket, deadline, Outcome::Inconclusive);
            }
        };
        let send_immediately = task.map(|task| (began, task.waker()));
        let response_future =
            request.send(plan, args, send_immediately).inspect_err(release_ticket)?;

        let needs_barrier = plan.policy.is_pinned() && !response_future.is_sent();
        Ok(Box::new(Self {
            barrier: needs_barrier.then(|| request.barrier()),
            request,
            began,
            resends: 0,
            args: args.is_retained.then(|| Box::new(args.encoded.clone())),
            history: plan.history.clone(),
            ticket,
            is_waker_registered: response_future.is_sent(),
            response_future,
            cancellation: plan.cancellation.clone().map(|token| Box::pin(token.cancelled_owned())),
        }))
    }

    pub(super) fn poll(
        &mut self,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<AttemptResult> {
        // Opening a stream needs timers.
        let local_node = plan.streams.map(|_| Arc::clone(&self.request.local_node));
        let _entered = local_node.as_deref().and_then(|node| enter(Some(node)));

        // Each iteration polls one request. Only a resend in another encoding needs a second one.
        // A request that has just been sent with this task's waker is not polled now, because its
        // response will wake the task.
        while !std::mem::take(&mut self.is_waker_registered) {
            if self.barrier.as_mut().is_some_and(|barrier| barrier.poll_unpin(cx).is_pending()) {
                break;
            }
            self.barrier = None;

            let Poll::Ready(response) = Pin::new(&mut self.response_future).poll(cx) else {
                break;
            };
            let next = match self.next_encoding(&response, plan, payload) {
                Ok(Some(next)) => next,
                Ok(None) => return Poll::Ready(self.finish(response, plan, payload)),
                Err(error) => return Poll::Ready(Err(error)),
            };

            self.request.encoding = next;
            self.request.time_budget = response.term;
            if let Err(reason) = self.resend(plan, payload, cx) {
                return Poll::Ready(Err(self.failed_attempt(Failure::Unencodable(reason), plan)));
            }
        }

        // There is no response yet, so only a cancellation can finish the attempt now.
        let Some(cancelled) = &mut self.cancellation else { return Poll::Pending };
        ready!(cancelled.as_mut().poll(cx));
        let may_be_sent = self.request.sent.as_ref().is_none_or(SentFlag::yet);
        let failure = if may_be_sent {
            Failure::Cancelled(Phase::Run, rpc::Executed::Unknown)
        } else {
            Failure::Cancelled(Phase::Dial, rpc::Executed::No)
        };
        Poll::Ready(Err(self.failed_attempt(failure, plan)))
    }

    #[inline]
    pub(super) fn progress(&self) -> Progress {
        self.response_future.progress()
    }

    /// Whether the request is on the connection's lane, so that later requests cannot overtake it.
    pub(crate) fn is_on_lane(&self) -> bool {
        self.response_future.is_sent()
    }

    /// The time budget, with the extensions that the handler has made so far.
    pub(crate) fn time_budget(&self) -> DeadlineBudget {
        let mut time_budget = self.request.time_budget;
        if let Some(deadline) = self.response_future.deadline() {
            time_budget
                .extend(deadline.saturating_duration_since(time_budget.deadline()), self.began)
                .discard("the handler did not extend it");
        }
        time_budget
    }

    /// Reports an abandoned attempt as lost if its node is unresponsive.
    #[cold]
    pub(crate) fn report_if_unresponsive(&mut self, plan: &CallPlan) {
        if self.progress() == Progress::Unresponsive {
            self.report_outcome(Outcome::Lost);
            self.record_unanswered_latency();
            let failed = self.failed_attempt(Failure::Rpc(rpc::RpcError::Silent), plan);
            plan.recorder().inspect(|recorder| recorder.unanswered(&failed.attempt));
        }
    }

    /// The path of the current connection to the node.
    pub(crate) fn path(&self) -> Path {
        path_to(&self.request.local_node.mesh, &self.request.target.id)
    }

    /// Builds the error of the attempt and counts it. Also invalidates the proxy's cached route, if
    /// the failure suggests that it is stale.
    #[cold]
    fn failed_attempt(&self, failure: Failure, plan: &CallPlan) -> Box<FailedAttempt> {
        let context = FailureContext {
            node: self.request.target.clone(),
            path: self.path(),
            elapsed: self.began.elapsed(),
            time_budget: self.request.time_budget,
            key: self.request.key,
            waits_until_accepted: plan.waits_until_accepted(),
            // A request for samples runs no method.
            executed: matches!(self.request.encoding, NegotiatedEncoding::Samples(_))
                .then_some(rpc::Executed::No),
        };
        let failed = FailedAttempt::new(failure, &context);

        // Overload, a denial and a panic do not suggest that the proxy's route is stale.
        let keeps_route = matches!(
            failed.attempt.outcome,
            Cause::Overloaded | Cause::Denied(_) | Cause::Panicked
        );
        if !keeps_route && let Some(route) = &plan.via.route {
            route.invalidate();
        }

        counters::count_failed_attempt(&self.request.local_node.name, &failed.attempt.outcome);
        failed
    }

    /// Returns the ticket to the router with this outcome. Only the first report has an effect.
    fn report(&mut self, outcome: Outcome, deadline: Instant) {
        if let (Some(ticket), Some(history)) = (self.ticket.take(), &self.history) {
            tracked::report(&history.router, &self.request.target, ticket, deadline, outcome);
        }
    }

    fn report_outcome(&mut self, outcome: Outcome) {
        self.report(outcome, self.request.time_budget.deadline());
    }

    /// Tells the method's latency estimate how long the attempt ran without a result of the method.
    fn record_unanswered_latency(&self) {
        let Some(history) = &self.history else { return };
        let now = self.response_future.replied().unwrap_or_else(Instant::now);
        let elapsed = now.saturating_duration_since(self.began);
        history.latency.observe_unanswered(&self.request.target.id, elapsed);
    }
}

impl Drop for RemoteAttempt {
    fn drop(&mut self) {
        if self.ticket.is_some() {
            // The node may have extended the deadline.
            let deadline =
                self.response_future.deadline().unwrap_or(self.request.time_budget.deadline());
            self.report(Outcome::Dropped, deadline);
            self.record_unanswered_latency();
        }
    }
}
