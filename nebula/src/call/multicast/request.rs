//! What a multicast call sends, and its attempt on one target.
//!
//! A call normally has one [`Request`] for all targets. A scatter, whose arguments differ per node,
//! has one per target.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::rpc::{DeadlineBudget, Headers};
use tokio::time::Instant;

use super::AttemptReply;
use crate::call::attempt::RunningAttempt;
use crate::call::attempt::remote::AttemptOptions;
use crate::call::attempt::remote::request::SharedRequest;
use crate::call::encoding::encoded_args::{Arguments, EncodedArgs};
use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Outcome};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::Delivery;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::proxy::{Launch, ProxyRoute, RouteRef};
use crate::call::plan::spec::CallSpec;
use crate::call::plan::start::{CallStart, DeadlineMargin};
use crate::call::plan::state::ClientBackend;
use crate::call::reply::NodeRef;
use crate::contract::payload::values::CallPayload;

/// Creates the payload for a reply.
pub(super) type NewPayload = fn() -> Box<dyn CallPayload>;

/// An attempt, or the error that has prevented its start.
pub(super) type StartedAttempt = Result<RunningAttempt, CallError>;

pub(super) struct Request {
    pub(super) call: OutgoingCall,
    /// In a scatter: the route to the request's one target.
    pub(super) route: Option<Arc<dyn ProxyRoute>>,
    /// Keeps the deadline before that of the handler that makes the call, if there is one.
    pub(super) margin: Option<Box<DeadlineMargin>>,
    /// The typed arguments, until no further attempt can start.
    pub(super) payload: Option<Box<dyn CallPayload>>,
    /// The encoded arguments, which later targets and resends reuse.
    pub(super) args: EncodedArgs,
    pub(super) new_reply_payload: NewPayload,
}

/// The requests of a call: one for all targets, or one for each. An `Err` becomes the result of the
/// targets that it covers.
#[derive(Default)]
pub(super) struct Requests(pub(super) Vec<Result<Request, CallError>>);

impl Requests {
    /// Creates one request for all targets. Also returns the error if the call must not be sent.
    pub(super) fn new(
        spec: &CallSpec<'_>,
        payload: Box<dyn CallPayload>,
        new_reply_payload: NewPayload,
    ) -> (Self, Result<(), CallError>) {
        let (mut start, precheck) = CallStart::now(spec);
        let margin = DeadlineMargin::new(spec);
        if let Some(margin) = &margin {
            start.time_budget = margin.apply(start.time_budget);
        }

        let mut call =
            OutgoingCall::new(spec, start, spec.types_key(&*payload), Delivery::Multicast);
        call.local = match &spec.client_state.backend {
            ClientBackend::InProcess(served) => Some(Arc::clone(served)),
            ClientBackend::Node { local, .. } => {
                spec.method.find_in(local).map(|(served, _)| served.into_arc())
            }
        };

        let args = EncodedArgs::default();
        let request =
            Request { call, route: None, margin, payload: Some(payload), args, new_reply_payload };
        (Self(vec![Ok(request)]), precheck)
    }

    /// The request to the target with this index.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Result<&Request, &CallError> {
        self.0[index.min(self.0.len() - 1)].as_ref()
    }

    /// Like [`get`](Self::get), with a copy of the error.
    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> Result<&mut Request, CallError> {
        let index = index.min(self.0.len() - 1);
        self.0[index].as_mut().map_err(|error| error.clone())
    }

    /// The request, if all targets share one.
    #[inline]
    pub(super) fn shared(&self) -> Option<&Request> {
        if let [Ok(request)] = &self.0[..] { Some(request) } else { None }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Request> {
        self.0.iter_mut().flatten()
    }
}

impl Request {
    /// Builds the request once for all `targets`. Returns `None` if each needs its own.
    pub(super) fn share(&mut self, targets: &[NodeRef], began: Instant) -> Option<SharedRequest> {
        let payload = self.payload.as_deref_mut().filter(|_| self.route.is_none())?;
        let mut args = Arguments { payload, encoded: &mut self.args, is_retained: true };
        SharedRequest::new(self.call.local_node.as_ref()?, &self.call, targets, &mut args, began)
    }

    /// Creates the attempt on `node`. Nothing is sent before the first poll.
    pub(super) fn start(&mut self, node: &NodeRef, route: RouteRef<'_>) -> StartedAttempt {
        let payload = &mut **self.payload.get_or_insert_with(self.new_reply_payload);
        let args = Arguments { payload, encoded: &mut self.args, is_retained: true };
        start(&self.call, args, node, route.or(self.route.as_ref()), Launch::Together)
    }

    pub(super) fn timeout(&self) -> Duration {
        self.call.time_budget.deadline() - self.call.started
    }

    /// The call with this timeout from now on.
    pub(super) fn renewed_call(&self, timeout: Duration) -> OutgoingCall {
        let mut call = self.call.clone();
        let budget = call.time_budget;
        call.started = Instant::now();
        let whole = DeadlineBudget::new(call.started + timeout, budget.room(), budget.extensions());
        call.time_budget = self.margin.as_ref().map_or(whole, |margin| margin.apply(whole));
        call
    }

    /// Starts an attempt that runs by itself, and has the call's whole timeout from now on.
    pub(super) fn roll_to(
        &mut self,
        node: &NodeRef,
        route: RouteRef<'_>,
    ) -> Result<BoxFuture<'static, AttemptReply>, CallError> {
        let call = self.renewed_call(self.timeout());
        let payload = &mut **self.payload.get_or_insert_with(self.new_reply_payload);
        let args = Arguments { payload, encoded: &mut self.args, is_retained: true };
        let attempt = start(&call, args, node, route.or(self.route.as_ref()), Launch::Rolling)?;

        let request = Self {
            call,
            route: None,
            margin: None,
            payload: None,
            args: self.args.clone(),
            ..*self
        };
        let mut running = DropGuard::new((attempt, request), |(attempt, request)| {
            request.record_if_timed_out(&attempt);
        });
        Ok(Box::pin(async move {
            let (attempt, request) = &mut *running;
            let mut payload = (request.new_reply_payload)();
            let result = poll_fn(|cx| request.poll(attempt, &mut *payload, cx)).await;
            DropGuard::dismiss(running);
            result.map(|headers| (payload, headers))
        }))
    }

    /// Polls an attempt, which decodes its reply into `payload`.
    pub(super) fn poll(
        &mut self,
        attempt: &mut RunningAttempt,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Headers, CallError>> {
        let mut args = Arguments { payload, encoded: &mut self.args, is_retained: true };
        let result = ready!(attempt.poll(&self.call, &mut args, cx));
        Poll::Ready(result.map_err(|failed| into_call_error(*failed, &self.call)))
    }

    /// Like [`poll`](Self::poll), if a plain reply has arrived. Returns the duration of the attempt.
    #[inline]
    pub(super) fn take_reply(
        &self,
        attempt: &mut RunningAttempt,
        payload: &mut dyn CallPayload,
    ) -> Option<Result<Duration, CallError>> {
        let RunningAttempt::Remote(attempt) = attempt else { return None };
        let local_node = self.call.local_node.as_ref()?;
        let (body, at) = attempt.take_plain_reply()?;
        let result = attempt.finish_plain(&body, at, local_node, &self.call, payload);
        Some(result.map_err(|failed| into_call_error(*failed, &self.call)))
    }

    /// Counts an attempt that is about to be dropped, if that is because its call has timed out.
    pub(super) fn record_if_timed_out(&self, attempt: &RunningAttempt) {
        if self.call.remaining().is_zero() {
            let attempt =
                Attempt { outcome: Outcome::TimedOut, ..attempt.cancelled_entry(&self.call) };
            self.call.recorder().unanswered(&attempt);
        }
    }
}

fn start(
    call: &OutgoingCall,
    mut args: Arguments<'_>,
    node: &NodeRef,
    route: RouteRef<'_>,
    launch: Launch,
) -> StartedAttempt {
    if let Some(route) = route {
        route.check(call, node, launch)?;
    }
    let began = Instant::now();
    if began >= call.time_budget.deadline() {
        return Err(CallError::Deadline(AttemptLog::default()));
    }
    if call.is_cancelled() {
        return Err(CallError::Cancelled(AttemptLog::default()));
    }

    // An unresponsive node remains a target, so the call does not fail over.
    let options =
        AttemptOptions { began, route, has_alternative: false, workload: None, task: None };
    RunningAttempt::start(call, node, &mut args, options)
        .map_err(|reason| CallError::Protocol(call.unsent_attempt(reason).into()))
}

/// A target gets one attempt, so the failure of that is the target's error.
#[cold]
fn into_call_error(failed: FailedAttempt, call: &OutgoingCall) -> CallError {
    call.recorder().unanswered(&failed.attempt);
    failed.into_call_error(&call.method, AttemptLog::default().proxied(call.via.is_exclusive()))
}
