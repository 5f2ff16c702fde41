//! An attempt on a remote node, for unicast and multicast calls alike.
//!
//! `start` builds the request and sends it if possible, and `poll` awaits the response. If the node
//! has different types, the same attempt sends the request again in another encoding (`resend`).
//! The final response becomes the attempt's result (`response`).
//!
//! The method's router, which ranks nodes by load and health, issues a *ticket* when the attempt
//! begins. The ticket is returned with the outcome exactly once, at the latest on drop.
//!
//! The *lane* is the ordered stream that a connection's requests share. A request that still needs
//! a connection, or that needs a stream of its own, is not on the lane.

pub(crate) mod request;
mod resend;
mod response;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::{
    self, CompletionQueue, DeadlineBudget, DeadlineExtension, Phase, Progress, ResponseFuture,
    SentFlag,
};
use nebula_util::discard::Discard as _;
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use self::request::SharedRequest;
use super::AttemptResult;
use crate::call::encoding::NegotiatedEncoding;
use crate::call::encoding::encoded_args::Arguments;
use crate::call::error::attempt::Outcome as Cause;
use crate::call::outcome::failed::{FailedAttempt, FailureContext};
use crate::call::plan::calling_node::{CallingNode, enter};
use crate::call::plan::history::MethodHistory;
use crate::call::plan::outgoing::{CastStep, OutgoingCall};
use crate::call::plan::proxy::{ProxyRoute, RouteRef};
use crate::call::plan::tracked;
use crate::call::reply::NodeRef;
use crate::call::routing::health::Ticket;
use crate::call::routing::outcome::Outcome;
use crate::call::routing::slow_nodes::Workload;
use crate::cluster::logic::snapshot::path_to;
use crate::contract::fields::WantsReport;
use crate::serve::failure::Failure;

pub(crate) struct RemoteAttempt {
    pub(super) target: NodeRef,
    pub(super) began: Instant,
    terms: RequestTerms,
    response: ResponseFuture,
    /// The route to the target. The call may have found another one since.
    route: Option<Arc<dyn ProxyRoute>>,
    /// The history of the method, if one is kept.
    history: Option<Arc<MethodHistory>>,
    /// `None` once the end of the attempt is reported, or if no router tracks the attempt.
    ticket: Option<Ticket>,
    /// Set if the router wants the latency of a success.
    workload: Option<Workload>,
    watch: Option<Box<Watch>>,
    /// How many times the request was resent in another encoding.
    resends: u8,
    /// Whether the polling task's waker is already registered, so that the next poll is a no-op.
    is_waker_registered: bool,
}

/// The parts of a request other than the call's arguments and options.
#[derive(Clone, Copy)]
struct RequestTerms {
    time_budget: DeadlineBudget,
    /// The method's signature key on the target node, as the trait declares it.
    key: [u8; 8],
    encoding: NegotiatedEncoding,
    /// Whether the call could go to another node.
    has_alternative: bool,
    /// Asks the target proxy for a node that has the caller's types. Set once the replies of
    /// another node behind that proxy have proved unreadable.
    needs_same_types: bool,
    /// Asks the node to report the method's load and, if the method did not wait, its run time.
    requests_run_time: bool,
}

/// What few attempts must follow besides their response.
#[derive(Default)]
struct Watch {
    /// The deadline's extension, for a multicast call. A proxy's batch has no slot that tells it.
    extension: Option<DeadlineExtension>,
    /// Whether the request was sent, and the wait for the call's cancellation token.
    sent: Option<SentFlag>,
    cancellation: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// Calls to an actor must arrive in order, but a request that is not on the lane could overtake
    /// earlier ones. This future delays such a request until those have arrived.
    barrier: Option<BoxFuture<'static, ()>>,
}

/// The options of an attempt.
pub(crate) struct AttemptOptions<'t, 'w> {
    pub(crate) began: Instant,
    pub(crate) route: RouteRef<'t>,
    /// Whether the call could go to another node.
    pub(crate) has_alternative: bool,
    /// See [`Route::workload`](crate::call::routing::route::Route::workload).
    pub(crate) workload: Option<Workload>,
    /// The polling task's context, needed to send the request immediately. If `None`, the request
    /// is sent on the first poll.
    pub(crate) task: Option<&'t Context<'w>>,
}

impl RequestTerms {
    #[inline]
    fn new(call: &OutgoingCall, key: [u8; 8]) -> Self {
        Self {
            time_budget: call.time_budget,
            key,
            encoding: NegotiatedEncoding::initial(call.types_key),
            has_alternative: false,
            needs_same_types: false,
            requests_run_time: false,
        }
    }
}

impl RemoteAttempt {
    #[inline(always)]
    fn new(
        call: &OutgoingCall,
        target: &NodeRef,
        terms: RequestTerms,
        began: Instant,
        ticket: Option<Ticket>,
        response: ResponseFuture,
    ) -> Self {
        if call.cast != Some(CastStep::Ask) {
            call.recorder().attempt_started(target);
        }

        Self {
            ticket,
            target: target.clone(),
            began,
            terms,
            response,
            route: None,
            history: call.attempt_history().cloned(),
            workload: None,
            watch: None,
            resends: 0,
            is_waker_registered: false,
        }
    }

    /// Creates the call's request, and sends it immediately if possible.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline(always)]
    pub(super) fn start(
        local_node: &Arc<CallingNode>,
        call: &OutgoingCall,
        target: &NodeRef,
        args: &mut Arguments<'_>,
        options: AttemptOptions<'_, '_>,
    ) -> Result<Self, String> {
        let AttemptOptions { began, route, has_alternative, workload, task } = options;
        let mut terms =
            RequestTerms::new(call, call.signature_key_for(local_node, &target.id, route));
        terms.has_alternative = has_alternative;

        // The encoding that earlier calls have negotiated saves a resend.
        let history = call.attempt_history().filter(|_| call.types_key.is_typed());
        let provider = route.and_then(|route| route.provider(&target.id));
        let negotiated = history.and_then(|history| match provider {
            Some(provider) => history.encoding_for_types(provider.types?, call.types_key),
            None => history.encoding(&local_node.mesh, &target.id, call.types_key),
        });
        terms.encoding = negotiated.unwrap_or(terms.encoding);

        // The node's load matters only to a call that could go elsewhere.
        // A proxy would report that of a node behind it, and a report that the caller of a
        // forwarded call has asked for belongs to that caller.
        let may_request_load = has_alternative
            && call.streams.is_none()
            && !call.policy.is_pinned()
            && !route.is_some_and(|route| route.chooses_provider())
            && (!call.is_forwarded()
                || (call.counts_for_error_rate && !call.headers.has_field::<WantsReport>()));
        let ticket = Ticket::remote(began, call.counts_for_error_rate, may_request_load);

        // If the proxy fans the call out, the attempt says nothing about its provider.
        let is_delegated = route.is_some_and(|route| route.fans_out());
        let tracked = call.attempt_history().filter(|_| !is_delegated);
        let ticket = tracked.map(|history| history.router.begin(&target.id, ticket));

        let mut attempt = Self::new(call, target, terms, began, ticket, ResponseFuture::default());
        attempt.route = route.cloned();
        attempt.workload = workload;
        let is_sampled =
            || history.is_some_and(|history| history.router.batcher.requests_run_time());
        attempt.terms.requests_run_time =
            attempt.requests_load() || (has_alternative && is_sampled());
        if call.cancellation.is_some() || call.is_multicast() {
            let cancellation =
                call.cancellation.clone().map(|token| Box::pin(token.cancelled_owned()));
            attempt.watch = Some(Box::new(Watch {
                extension: call.is_multicast().then(DeadlineExtension::default),
                sent: cancellation.is_some().then(SentFlag::default),
                cancellation,
                barrier: None,
            }));
        }

        if let Err(reason) =
            attempt.send(local_node, call, args, task.map(|task| (began, task.waker())))
        {
            attempt.report_outcome(Outcome::Inconclusive);
            return Err(reason);
        }
        if call.policy.is_pinned() && !attempt.is_on_lane() {
            attempt.watch.get_or_insert_default().barrier = Some(attempt.barrier(local_node));
        }
        Ok(attempt)
    }

    /// Starts an attempt with the request of a multicast call. Its completion puts `index` into the
    /// `queue`. Returns `None` if nothing was sent, because the target needs a request of its own.
    #[inline(always)]
    pub(crate) fn start_shared(
        call: &OutgoingCall,
        target: &NodeRef,
        request: &mut SharedRequest,
        queue: &Arc<CompletionQueue>,
        index: usize,
    ) -> Option<Self> {
        let local_node = call.local_node.as_deref()?;
        if !request.suits(local_node, call, target) {
            return None;
        }
        let response =
            local_node.mesh.send_queued(&target.id, &mut request.template, queue, index)?;
        let ticket = call.router().map(|router| router.begin_multicast(&target.id, request.ticket));
        Some(Self::new(call, target, request.terms, request.ticket.began, ticket, response))
    }

    #[inline]
    pub(super) fn poll(
        &mut self,
        local_node: &Arc<CallingNode>,
        call: &OutgoingCall,
        args: &mut Arguments<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<AttemptResult> {
        match self.take_plain_reply() {
            Some((body, at)) => {
                let finished = self.finish_plain(&body, at, local_node, call, args.payload);
                Poll::Ready(finished.map(|_| rpc::Headers::new()))
            }
            None => self.poll_response(local_node, call, args, cx),
        }
    }

    /// Handles every response but a plain reply, and the wait for one.
    #[inline(never)]
    fn poll_response(
        &mut self,
        local_node: &Arc<CallingNode>,
        call: &OutgoingCall,
        args: &mut Arguments<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<AttemptResult> {
        // Opening a stream needs timers.
        let _entered = call.streams.as_ref().and_then(|_| enter(Some(local_node)));

        // Each iteration polls one request. Only a resend in another encoding needs a second one.
        // A request that has just been sent with this task's waker is woken by its response.
        while !std::mem::take(&mut self.is_waker_registered) {
            if let Some(Watch { barrier, .. }) = self.watch.as_deref_mut() {
                if barrier.as_mut().is_some_and(|barrier| barrier.poll_unpin(cx).is_pending()) {
                    break;
                }
                *barrier = None;
            }

            let Poll::Ready(response) = self.response.poll_unpin(cx) else { break };
            match self.next_encoding(&response, local_node, call, args.payload)? {
                Some(next) => self.terms.encoding = next,
                None => return Poll::Ready(self.finish(response, local_node, call, args.payload)),
            }

            self.terms.time_budget = response.term;
            if let Err(reason) = self.resend(local_node, call, args, cx) {
                let failure = Failure::Unencodable(reason);
                return Poll::Ready(Err(self.failed_attempt(failure, local_node, call)));
            }
        }

        // There is no response yet, so only a cancellation can finish the attempt now.
        let Some(Watch { cancellation: Some(cancelled), sent, .. }) = self.watch.as_deref_mut()
        else {
            return Poll::Pending;
        };
        ready!(cancelled.as_mut().poll(cx));
        let failure = if sent.as_ref().is_none_or(SentFlag::yet) {
            Failure::Cancelled(Phase::Run, rpc::Executed::Unknown)
        } else {
            Failure::Cancelled(Phase::Dial, rpc::Executed::No)
        };
        Poll::Ready(Err(self.failed_attempt(failure, local_node, call)))
    }

    #[inline]
    pub(super) fn progress(&self) -> Progress {
        self.response.progress()
    }

    /// Whether the request is on the connection's lane, so that later requests cannot overtake it.
    #[inline]
    pub(crate) fn is_on_lane(&self) -> bool {
        self.response.is_sent()
    }

    /// Skips the first poll if it could only return `Pending`, and returns whether it did.
    #[inline]
    pub(crate) fn park(&mut self) -> bool {
        let is_waiting =
            self.is_waker_registered && self.watch.is_none() && self.progress() == Progress::Sent;
        self.is_waker_registered &= !is_waiting;
        is_waiting
    }

    /// Whether the response is in the request's slot, and only has to be polled.
    pub(crate) fn has_response(&self) -> bool {
        self.is_on_lane() && self.response.deadline().is_none()
    }

    /// Whether the target is a proxy, which chooses the provider.
    fn is_to_proxy(&self) -> bool {
        self.route.as_ref().is_some_and(|route| route.chooses_provider())
    }

    /// Whether the router wants the load from the node's report.
    #[inline]
    fn requests_load(&self) -> bool {
        self.ticket.is_some_and(|ticket| ticket.requests_load)
    }

    /// The time budget, with the extensions that the handler has made so far.
    pub(crate) fn time_budget(&self) -> DeadlineBudget {
        let mut time_budget = self.terms.time_budget;
        let extension = self.watch.as_ref().and_then(|watch| watch.extension.as_ref());
        let in_slot =
            || Some(self.response.deadline()?.saturating_duration_since(time_budget.deadline()));
        if let Some(by) = extension.map(DeadlineExtension::by).or_else(in_slot) {
            time_budget.extend(by, self.began).discard("the handler did not extend it");
        }
        time_budget
    }

    /// Reports an abandoned attempt as lost if its node is unresponsive.
    #[cold]
    pub(super) fn report_if_unresponsive(&mut self, local_node: &CallingNode, call: &OutgoingCall) {
        if self.progress() == Progress::Unresponsive {
            self.report_outcome(Outcome::Lost);
            self.record_unanswered_latency();
            let failed = self.failed_attempt(Failure::Rpc(rpc::RpcError::Silent), local_node, call);
            call.recorder().unanswered(&failed.attempt);
        }
    }

    /// Builds the error of the attempt and counts it. Also invalidates the proxy's cached route, if
    /// the failure suggests that it is stale.
    #[cold]
    fn failed_attempt(
        &self,
        failure: Failure,
        local_node: &CallingNode,
        call: &OutgoingCall,
    ) -> Box<FailedAttempt> {
        let context = FailureContext {
            node: self.target.clone(),
            path: path_to(&local_node.mesh, &self.target.id),
            elapsed: self.began.elapsed(),
            time_budget: self.terms.time_budget,
            key: self.terms.key,
            waits_until_accepted: call.waits_until_accepted(),
            // A request for samples runs no method.
            executed: matches!(self.terms.encoding, NegotiatedEncoding::Samples(_))
                .then_some(rpc::Executed::No),
        };
        let failed = FailedAttempt::new(failure, &context);

        // Overload, a denial and a panic do not suggest that the proxy's route is stale.
        let keeps_route = matches!(
            failed.attempt.outcome,
            Cause::Overloaded | Cause::Denied(_) | Cause::Panicked
        );
        if !keeps_route && let Some(route) = &self.route {
            route.invalidate();
        }

        call.recorder().attempt_failed(&failed.attempt.outcome);
        failed
    }

    /// Returns the ticket to the router with this outcome. Only the first report has an effect.
    #[inline]
    pub(crate) fn report(&mut self, outcome: Outcome, deadline: Instant) {
        if let (Some(ticket), Some(history)) = (self.ticket.take(), &self.history) {
            tracked::report(&history.router, &self.target, ticket, deadline, outcome);
        }
    }

    #[inline]
    fn report_outcome(&mut self, outcome: Outcome) {
        self.report(outcome, self.terms.time_budget.deadline());
    }

    /// Tells the method's latency estimate how long the attempt ran without a result of the method.
    fn record_unanswered_latency(&self) {
        let Some(history) = &self.history else { return };
        let now = self.response.replied().unwrap_or_else(Instant::now);
        let elapsed = now.saturating_duration_since(self.began);
        history.latency.observe_unanswered(&self.target.id, elapsed);
    }

    #[cold]
    fn report_dropped(&mut self) {
        // The node may have extended the deadline.
        let deadline = self.response.deadline().unwrap_or(self.terms.time_budget.deadline());
        self.report(Outcome::Dropped, deadline);
        self.record_unanswered_latency();
    }
}

impl Drop for RemoteAttempt {
    #[inline]
    fn drop(&mut self) {
        if self.ticket.is_some() {
            self.report_dropped();
        }
    }
}
