//! An attempt on a remote node.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::{
    self, DeadlineExtension, Headers, Phase, REASON_HEADER, ReplyItems, Response, ResponseFuture,
    RpcError, SentFlag,
};
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::AttemptResult;
use super::request::RemoteRequest;
use crate::client::calling_node::{CallingNode, enter};
use crate::client::counters;
use crate::client::encoded_args::EncodedArgs;
use crate::client::encoding::{NegotiatedEncoding, check_replies};
use crate::client::failed::{FailedAttempt, FailureContext};
use crate::client::history::MethodHistory;
use crate::client::observe::record_attempt;
use crate::client::plan::CallPlan;
use crate::client::reply::NodeRef;
use crate::client::streams::source::{OpenedItems, OpenedStream, StreamOrigin};
use crate::client::tracked::{self, TrackedAttempt, take_load_report};
use crate::cluster::logic::snapshot::{Path, path_to};
use crate::payload::codec::{CBOR, CallCodec, HEADER, RUN_TIME_HEADER};
use crate::payload::dropped_fields::DroppedFieldLog;
use crate::payload::types::NO_KEY;
use crate::payload::values::CallPayload;
use crate::routing::health::Ticket;
use crate::routing::outcome::Outcome;
use crate::service::failure::Failure;
use crate::service::plugin::Refusal;

pub(crate) struct RemoteAttempt {
    pub(super) request: RemoteRequest,
    pub(super) began: Instant,
    /// How many times the request was resent in another encoding.
    repeats: u8,
    /// The encoded arguments, if the payload's arguments may have been consumed.
    args: Option<Box<EncodedArgs>>,
    /// The history of the method, if one is kept.
    history: Option<Arc<MethodHistory>>,
    /// `None` once the end of the attempt is reported.
    ticket: Option<Ticket>,
    calling: ResponseFuture,
    /// Delays a keyed request that is not on the lane until the earlier requests have arrived.
    barrier: Option<BoxFuture<'static, ()>>,
    /// Whether the polling task's waker is already registered, so that the next poll is a no-op.
    is_registered: bool,
    cancellation: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

/// The maximum number of resends. A node that follows the protocol needs fewer.
const MAX_RESENDS: u8 = 6;

/// The options of an attempt.
pub(crate) struct AttemptOptions<'t, 'w> {
    pub(crate) began: Instant,
    /// The arguments are needed again, because other attempts may run alongside this attempt.
    pub(crate) keeps_args: bool,
    /// Whether other candidates remain. If so, and the method may run twice, the call does not wait
    /// for an unresponsive node.
    pub(crate) can_fail_over: bool,
    /// Whether the attempt may be dropped for another node until its request is sent.
    pub(crate) is_raced: bool,
    /// Shares the deadline extension with other tasks.
    pub(crate) moved: Option<DeadlineExtension>,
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
        own_node: &Arc<CallingNode>,
        plan: &CallPlan,
        target: &NodeRef,
        (args, payload): (&mut EncodedArgs, &mut dyn CallPayload),
        options: AttemptOptions<'_, '_>,
    ) -> Result<Self, String> {
        record_attempt(&target.name);
        let AttemptOptions { began, keeps_args, can_fail_over, is_raced, moved, task } = options;
        let history = plan.history.as_ref().filter(|_| plan.types.are_typed());
        let known =
            history.and_then(|known| known.encoding(&own_node.mesh, &target.id, plan.types));
        let may_ask = can_fail_over && plan.gets_load_reports() && !plan.policy.is_keyed();
        let ticket = Ticket::remote(began, plan.is_comparable(), may_ask);
        let ticket = plan.router().map(|router| router.begin(&target.id, ticket));
        let asks_for_load = ticket.is_some_and(|ticket| ticket.asks_for_load);
        let mut request = RemoteRequest {
            own_node: Arc::clone(own_node),
            target: target.clone(),
            term: plan.term,
            key: plan.key_on(own_node, &target.id),
            encoding: known.unwrap_or(NegotiatedEncoding::first(plan.types)),
            leaves_if_silent: can_fail_over && plan.idempotent,
            needs_same_types: false,
            asks_for_run_time: asks_for_load
                || (can_fail_over
                    && history.is_some_and(|known| known.router.batcher.asks_for_run_time())),
            asks_for_load,
            moved,
            sent: (is_raced || plan.cancellation.is_some()).then(SentFlag::default),
        };
        let now = task.map(|task| (began, task.waker()));
        let calling = request.send(plan, (args, payload), keeps_args, now).inspect_err(|_| {
            if let Some((router, ticket)) = plan.router().zip(ticket) {
                tracked::report(
                    router,
                    target,
                    ticket,
                    plan.term.deadline(),
                    Outcome::Inconclusive,
                );
            }
        })?;
        let needs_barrier = plan.policy.is_keyed() && !calling.is_sent();
        Ok(Self {
            barrier: needs_barrier.then(|| request.barrier()),
            request,
            began,
            repeats: 0,
            args: keeps_args.then(|| Box::new(args.clone())),
            history: plan.history.clone(),
            ticket,
            is_registered: calling.is_sent(),
            calling,
            cancellation: plan.cancellation.clone().map(|token| Box::pin(token.cancelled_owned())),
        })
    }

    pub(super) fn poll(
        &mut self,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
        task: &mut Context<'_>,
    ) -> Poll<AttemptResult> {
        // Opening a stream needs timers.
        let own_node = plan.streams.map(|_| Arc::clone(&self.request.own_node));
        let _entered = own_node.as_deref().and_then(|own| enter(Some(own)));
        while !std::mem::take(&mut self.is_registered) {
            if self.barrier.as_mut().is_some_and(|it| it.poll_unpin(task).is_pending()) {
                break;
            }
            self.barrier = None;
            let Poll::Ready(response) = Pin::new(&mut self.calling).poll(task) else { break };
            let next = match self.next_encoding(&response, plan, payload) {
                Ok(Some(next)) => next,
                Ok(None) => return Poll::Ready(self.ended(response, plan, payload)),
                Err(error) => return Poll::Ready(Err(error)),
            };
            (self.request.encoding, self.request.term) = (next, response.term);
            if let Err(reason) = self.resend(plan, payload, task) {
                return Poll::Ready(Err(self.failed(Failure::Unwritable(reason), plan)));
            }
        }
        let Some(cancelled) = &mut self.cancellation else { return Poll::Pending };
        ready!(cancelled.as_mut().poll(task));
        let failure = match self.has_sent() {
            true => Failure::Cancelled(Phase::Run, rpc::Executed::Unknown),
            false => Failure::Cancelled(Phase::Dial, rpc::Executed::No),
        };
        Poll::Ready(Err(self.failed(failure, plan)))
    }

    /// Whether the node may have received a request. Known only if the attempt is raced or can be
    /// cancelled.
    pub(crate) fn has_sent(&self) -> bool {
        self.request.sent.as_ref().is_none_or(SentFlag::yet)
    }

    /// Whether the request is on the connection's lane, so that later requests cannot overtake it.
    pub(crate) fn is_on_lane(&self) -> bool {
        self.calling.is_sent()
    }

    /// Whether the node is unresponsive. Usually a single atomic load.
    pub(crate) fn is_node_unresponsive(&self) -> bool {
        !self.calling.is_node_answering() && {
            let peer = self.request.own_node.mesh.peer(&self.request.target.id);
            peer.connected && peer.suspect
        }
    }

    /// Abandons the attempt on an unresponsive node, unless no time would be left for a retry.
    #[cold]
    pub(crate) fn abandon(&mut self, plan: &CallPlan) -> Option<Box<FailedAttempt>> {
        let mut term = self.request.term;
        if let Some(deadline) = self.calling.deadline() {
            // `extend` fails if the handler has not extended the deadline, which is fine.
            let _ = term.extend(deadline.saturating_duration_since(term.deadline()), self.began);
        }
        if term.deadline() <= Instant::now() {
            return None;
        }
        self.request.term = term;
        self.report_outcome(Outcome::Lost);
        self.measure_unanswered();
        Some(self.failed(Failure::Rpc(RpcError::Silent), plan))
    }

    /// Returns the encoding in which to resend the request, if the node rejected the current
    /// encoding or sent sample replies.
    ///
    /// # Errors
    ///
    /// Fails if this node cannot read the samples.
    fn next_encoding(
        &mut self,
        response: &Response,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) -> Result<Option<NegotiatedEncoding>, Box<FailedAttempt>> {
        let is_bridged = plan.bridged_id.is_some();
        match (&response.result, self.request.encoding) {
            (Ok(samples), NegotiatedEncoding::Samples(theirs)) => {
                match check_replies(samples, plan.method.info(), payload) {
                    Ok(()) => Ok(Some(NegotiatedEncoding::Names(theirs))),
                    // Another node behind the bridge may have the caller's types.
                    Err(_) if is_bridged && !self.request.needs_same_types => {
                        self.request.needs_same_types = true;
                        Ok(Some(NegotiatedEncoding::first(plan.types)))
                    }
                    Err(why) => {
                        if !is_bridged {
                            // The next call requests samples first.
                            self.keep_encoding(plan);
                        }
                        self.report_outcome(Outcome::Inconclusive);
                        let theirs = theirs.unwrap_or(NO_KEY);
                        Err(self.failed(Failure::OtherReplies { theirs, why }, plan))
                    }
                }
            }
            // The nodes behind the bridge have changed their types since they sent samples.
            (
                Err(RpcError::Incompatible { theirs }),
                NegotiatedEncoding::Names(Some(sampled))
                | NegotiatedEncoding::Samples(Some(sampled)),
            ) if is_bridged && *theirs != sampled && self.repeats < MAX_RESENDS => {
                Ok(Some(NegotiatedEncoding::Samples(Some(*theirs))))
            }
            (Err(failure), encoding) if self.repeats < MAX_RESENDS => {
                Ok(encoding.after(failure, self.request.key, plan.types))
            }
            _ => Ok(None),
        }
    }

    /// Resends the call in another encoding. Nothing has run on the node yet.
    #[cold]
    fn resend(
        &mut self,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
        task: &Context<'_>,
    ) -> Result<(), String> {
        self.repeats += 1;
        if !matches!(self.request.encoding, NegotiatedEncoding::Samples(_)) {
            self.keep_encoding(plan);
        }
        let (args, now) = (self.args.get_or_insert_default(), (Instant::now(), task.waker()));
        self.calling = self.request.send(plan, (args, payload), false, Some(now))?;
        self.is_registered = self.calling.is_sent();
        Ok(())
    }

    fn keep_encoding(&self, plan: &CallPlan) {
        let RemoteRequest { own_node, target, encoding, .. } = &self.request;
        if let Some(history) = &self.history {
            history.set_encoding(&own_node.mesh, target.id, plan.types, *encoding);
        }
    }

    fn ended(
        &mut self,
        response: Response,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) -> AttemptResult {
        let Response { result, mut headers, term, load } = response;
        self.request.term = term;
        if let Some(items) = self.calling.take_items() {
            self.count_reply(plan, false, payload);
            self.open_stream(items, plan, payload);
            return Ok(headers);
        }
        let failure = match result {
            Ok(body) => match self.read_reply(&body, &mut headers, plan, payload) {
                Ok(()) => {
                    let is_error = payload.is_error();
                    self.report_outcome(Outcome::from_reply(is_error));
                    self.count_reply(plan, is_error, payload);
                    return Ok(headers);
                }
                Err(reason) => {
                    self.report_outcome(Outcome::Answered);
                    Failure::Undecodable(reason)
                }
            },
            Err(error) => {
                self.measure_unanswered();
                // Only an actual reply from the node carries its load.
                self.report_outcome(Outcome::from_error(&error, load.is_some()));
                match headers.get(REASON_HEADER).filter(|_| error == RpcError::Draining) {
                    Some(why) => *Failure::refused(Refusal::Unavailable(why.to_owned()), false),
                    None => self.failure(error, load.is_some()),
                }
            }
        };
        Err(self.failed(failure, plan))
    }

    /// Maps the request's `RpcError` to a `Failure` of the call.
    fn failure(&self, error: RpcError, has_replied: bool) -> Failure {
        match (error, self.request.encoding) {
            (RpcError::RequestTooLarge { limit }, _) if !has_replied => Failure::TooLarge { limit },
            (RpcError::Overloaded { retry_after }, _) if !has_replied => {
                Failure::TooManyStreams { retry_after }
            }
            (RpcError::Malformed(why), _) if !has_replied => Failure::Unwritable(why),
            // A node drops a queued call when at most half of the call's time is left.
            (RpcError::Deadline { phase: Phase::Queue }, _)
                if self.began + 2 * self.began.elapsed() >= self.request.term.deadline() =>
            {
                Failure::Late(Phase::Queue, rpc::Executed::No)
            }
            // A bridge times out at the same deadline, and its reply may arrive before the local
            // timer fires.
            (RpcError::OutcomeUnknown(_), _) if Instant::now() >= self.request.term.deadline() => {
                Failure::Rpc(RpcError::Deadline { phase: Phase::Run })
            }
            (RpcError::Malformed(why), NegotiatedEncoding::Names(theirs)) => {
                Failure::OtherArguments { theirs: theirs.unwrap_or(NO_KEY), why }
            }
            (RpcError::Malformed(why), NegotiatedEncoding::OldRelease(_)) => {
                Failure::OtherArguments { theirs: NO_KEY, why }
            }
            (error, _) => Failure::Rpc(error),
        }
    }

    /// Hands the handler's reply stream to the caller.
    fn open_stream(
        &mut self,
        items: Box<ReplyItems>,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) {
        let track =
            |(router, ticket)| TrackedAttempt::new(router, self.request.target.clone(), ticket);
        let origin = StreamOrigin {
            tracked: plan.router().zip(self.ticket.take()).map(track),
            own_node: Some(Arc::clone(&self.request.own_node)),
            method: plan.method.clone(),
            node: self.request.target.clone(),
            path: self.path(),
            began: self.began,
        };
        let items = OpenedItems::Remote { items, codec: self.request.encoding.codec() };
        let idle = plan.streams.and_then(|streams| streams.idle);
        payload.open(&mut Some(OpenedStream { items, origin, idle }));
    }

    /// Decodes a reply, which uses the request's encoding unless the reply headers name another.
    fn read_reply(
        &self,
        body: &Bytes,
        headers: &mut Headers,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) -> Result<(), String> {
        let codec = match headers.get(HEADER) == Some(CBOR) {
            true => CallCodec::Cbor,
            false => self.request.encoding.codec(),
        };
        headers.remove(HEADER);
        if let Some(history) = self.history.as_ref().filter(|_| self.request.asks_for_run_time) {
            let micros = headers.get(RUN_TIME_HEADER).and_then(|micros| micros.parse().ok());
            history.router.batcher.set_run_time(micros);
            headers.remove(RUN_TIME_HEADER);
            if self.request.asks_for_load {
                take_load_report(&history.router, &self.request.target.id, headers);
            }
        }
        let log = Some(&self.request.own_node.dropped_fields);
        DroppedFieldLog::check_call(log, plan.method.info(), codec, || {
            codec.read_reply(body, payload)
        })
    }

    /// The path of the current connection to the node.
    pub(crate) fn path(&self) -> Path {
        path_to(&self.request.own_node.mesh, &self.request.target.id)
    }

    #[cold]
    fn failed(&self, failure: Failure, plan: &CallPlan) -> Box<FailedAttempt> {
        let asked = FailureContext {
            node: self.request.target.clone(),
            path: self.path(),
            elapsed: self.began.elapsed(),
            term: self.request.term,
            key: self.request.key,
            waits: plan.waits(),
            // A request for samples runs no method.
            executed: matches!(self.request.encoding, NegotiatedEncoding::Samples(_))
                .then_some(rpc::Executed::No),
        };
        let failed = FailedAttempt::new(failure, &asked);
        counters::failed(&self.request.own_node.name, &failed.attempt.outcome);
        failed
    }

    fn report(&mut self, outcome: Outcome, deadline: Instant) {
        if let (Some(ticket), Some(history)) = (self.ticket.take(), &self.history) {
            tracked::report(&history.router, &self.request.target, ticket, deadline, outcome);
        }
    }

    fn report_outcome(&mut self, outcome: Outcome) {
        self.report(outcome, self.request.term.deadline());
    }

    /// Adds the reply to the statistics and to the latency estimate of the method.
    #[inline]
    fn count_reply(&self, plan: &CallPlan, is_error: bool, payload: &mut dyn CallPayload) {
        let Some(history) = &self.history else { return };
        // The clock was read when the reply arrived.
        let at = self.calling.replied().unwrap_or_else(Instant::now);
        let took = at.saturating_duration_since(self.began);
        history.latency.observe(took);
        if let Some(recorder) = plan.recorder() {
            recorder.replied(&self.request.target, (took, at), is_error.then_some(payload));
        }
    }

    /// Adds an attempt without a reply to the latency estimate if it was slow. Otherwise the
    /// estimate would see only the fast attempts.
    fn measure_unanswered(&self) {
        let Some(history) = &self.history else { return };
        let now = self.calling.replied().unwrap_or_else(Instant::now);
        let took = now.saturating_duration_since(self.began);
        if took > history.latency.get() {
            history.latency.observe(took);
        }
    }
}

impl Drop for RemoteAttempt {
    fn drop(&mut self) {
        if self.ticket.is_some() {
            // The node may have extended the deadline.
            let deadline = self.calling.deadline().unwrap_or(self.request.term.deadline());
            self.report(Outcome::Dropped, deadline);
            self.measure_unanswered();
        }
    }
}
