//! One attempt of a forwarded call, and what it says about its node.
//!
//! When an attempt is dropped, it reports its outcome to the method's router, which tracks the
//! health of each node. `streams.rs` drives the attempts that have streams, and updates them
//! through a shared reference, which is why their fields have locks.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use macula::rpc::{
    Answer, DeadlineBudget, DeadlineExtension, Progress, Reason, Request, Response, ResponseFuture,
    RpcError,
};
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::replies::{ReturnTypeInfo, resembles_error};
use super::{ForwardedCall, Target};
use crate::call::plan::tracked::{has_timed_out, log, take_load_report};
use crate::call::reply::NodeRef;
use crate::call::routing::failover::rules_out_crash;
use crate::call::routing::health::Ticket;
use crate::call::routing::outcome::Outcome;
use crate::contract::fields::{MethodError, RunTime, WantsReport};
use crate::serve::admission::sequencer::Position;

/// The reply with its outcome for the router, or the failure.
pub(super) type AttemptResult = Result<(Answer, Outcome), Failure>;

pub(super) struct Failure {
    pub(super) error: RpcError,
    /// Whether the node may have crashed.
    pub(super) is_crash: bool,
}

/// What a response says about the node, apart from its result.
#[derive(Clone, Copy, Default)]
struct ResponseInfo {
    /// Whether an error came from the node, and did not arise here, as from the stream limit.
    has_replied: bool,
    is_crash_ruled_out: bool,
}

/// An attempt in flight. Dropping it reports its outcome to the router.
pub(super) struct ForwardedAttempt<'a> {
    pub(super) call: &'a ForwardedCall<'a>,
    pub(super) target: &'a Target,
    /// The router's record of this attempt. It is unrelated to `call.ticket`, which orders calls.
    ticket: Ticket,
    /// The time that the call had left at the start.
    pub(super) timeout: Duration,
    /// The outcome to report, unless the attempt has timed out or its node is unresponsive.
    outcome: Mutex<Outcome>,
    /// When the caller will time out, and the length of that wait. Once streams are open, this
    /// replaces the call's deadline.
    caller_timeout: Mutex<Option<(Instant, Duration)>>,
    pub(super) has_reply_stream: AtomicBool,
    progress: Arc<Mutex<Progress>>,
    response: Mutex<ResponseInfo>,
    /// Whether the attempt has its result, so that dropping it is no timeout.
    is_finished: bool,
}

impl ForwardedCall<'_> {
    /// Sends the call to `target` and awaits the reply. The driver reads `progress` meanwhile.
    pub(super) async fn attempt(
        &self,
        target: &Target,
        began: Instant,
        progress: Arc<Mutex<Progress>>,
    ) -> AttemptResult {
        let Self { incoming, hints, .. } = self;
        let time_budget = incoming.lease.budget();
        // Errors count against a node only if it runs the method itself, and if calls could go to
        // another node instead.
        let counts_for_error_rate =
            self.forwarder.is_last_hop && !self.policy.is_pinned() && self.hop.targets().len() > 1;
        let may_request_load = counts_for_error_rate && !hints.has_streams;
        let ticket = Ticket::remote(began, counts_for_error_rate, may_request_load);
        let mut attempt = ForwardedAttempt {
            call: self,
            target,
            ticket: self.router.begin(&target.node, ticket),
            timeout: time_budget.deadline().saturating_duration_since(began),
            outcome: Mutex::new(Outcome::Inconclusive),
            caller_timeout: Mutex::default(),
            has_reply_stream: AtomicBool::new(false),
            progress,
            response: Mutex::default(),
            is_finished: false,
        };

        let mut request = self.request(target, time_budget);
        // Ask the node for a load report, unless the caller already does. The report is
        // removed from the reply below.
        let requests_load = attempt.ticket.requests_load
            && !request.headers.has_field::<WantsReport>()
            && request.headers.set_field(&WantsReport);

        let result = if hints.has_streams {
            Box::pin(attempt.run_with_streams(request)).await
        } else {
            let response = attempt.response(&mut self.mesh().call_to(target.node, request)).await;
            response.result.map(|body| Answer { body, headers: response.headers })
        };
        attempt.is_finished = true;

        let mut answer = result.map_err(|error| {
            let ResponseInfo { has_replied, is_crash_ruled_out } = *attempt.response.lock();
            *attempt.outcome.lock() = Outcome::from_error(&error, has_replied);
            Failure { error, is_crash: !is_crash_ruled_out }
        })?;

        if requests_load {
            let is_late = false;
            take_load_report(
                self.router,
                &target.node,
                &mut answer.headers,
                Instant::now(),
                is_late,
            );
            answer.headers.take_field::<RunTime>();
        }
        self.hop.charge(answer.body.len());

        let mut outcome = attempt.outcome.lock();
        // For a reply stream, `record_item` has already set the outcome from the last item.
        if *outcome == Outcome::Inconclusive {
            *outcome = Outcome::from_reply(answer.headers.has_field::<MethodError>());
        }
        Ok((answer, *outcome))
    }

    /// The incoming call as a request to `target`, whose deadline moves with the caller's.
    fn request(&self, target: &Target, time_budget: DeadlineBudget) -> Request {
        let incoming = &self.incoming;
        let extension = || DeadlineExtension::passed_to(incoming.lease.clone());
        Request {
            method: target.method,
            key: self.key,
            body: incoming.body.clone(),
            headers: incoming.headers.clone(),
            term: time_budget,
            moved: (time_budget.extensions() > 0).then(extension),
            sent: None,
            leave_if_silent: false,
            is_paced: false,
        }
    }
}

impl ForwardedAttempt<'_> {
    /// Awaits the response, and publishes the progress of the request meanwhile.
    pub(super) async fn response(&self, future: &mut ResponseFuture) -> Response {
        let response = poll_fn(|cx| {
            let polled = future.poll_unpin(cx);
            let progress = future.progress();
            *self.progress.lock() = progress;
            if let Some(ticket) = &self.call.ticket {
                // After a rejection, the call may be sent again.
                let is_on_lane = polled.is_pending() && future.is_sent();
                ticket.set_position(Position::new(self.target.node, is_on_lane, progress));
            }
            polled
        })
        .await;

        // `Draining` with a reason means that the actor's loader has failed. The caller gets that
        // reason.
        if let (Err(RpcError::Draining), Some(reason @ Reason::Unavailable(_))) =
            (&response.result, response.headers.field())
        {
            self.call.has_failed_activation.store(true, Relaxed);
            self.call.incoming.lease.reply_field(&reason);
        }

        *self.response.lock() = ResponseInfo {
            has_replied: response.load.is_some(),
            is_crash_ruled_out: rules_out_crash(&response.headers),
        };
        response
    }

    /// The shape of the method's return type. `None` while it is unknown, and if errors do not
    /// count for this attempt.
    pub(super) fn return_type(&self) -> Option<ReturnTypeInfo> {
        let return_types = &self.call.forwarder.return_types;
        self.ticket
            .counts_for_error_rate
            .then(|| return_types.get_or_request(self.call, self.target))?
    }

    /// Records an item of the reply stream, which starts with a format byte.
    pub(super) fn record_item(&self, item: &[u8]) {
        let value = item.get(1..).unwrap_or_default();
        let is_error = resembles_error(value, self.call.incoming.headers.field())
            && self.return_type().is_some_and(|return_type| return_type.item_is_result);
        *self.outcome.lock() = Outcome::from_reply(is_error);
    }

    /// Records for how long the caller will wait for the node from now on, if that is limited.
    pub(super) fn set_caller_timeout(&self, timeout: Option<Duration>) {
        *self.caller_timeout.lock() =
            timeout.and_then(|wait| Some((Instant::now().checked_add(wait)?, wait)));
    }
}

impl Drop for ForwardedAttempt<'_> {
    fn drop(&mut self) {
        let Self { call, target, ticket, .. } = *self;
        let (deadline, wait) =
            self.caller_timeout.lock().unwrap_or((call.incoming.lease.deadline(), self.timeout));
        let outcome = if !self.is_finished && has_timed_out(deadline, wait) {
            Outcome::TimedOut
        } else if *self.progress.lock() == Progress::Unresponsive {
            Outcome::Lost
        } else {
            *self.outcome.lock()
        };

        if let Some(change) = call.router.end(&target.node, ticket, deadline, outcome, Instant::now)
        {
            let name = call.mesh().record(&target.node).map(|record| record.name.as_str().into());
            log(call.router, &NodeRef { id: target.node, name: name.unwrap_or_default() }, change);
        }
    }
}
