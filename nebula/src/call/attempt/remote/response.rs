//! Converts a response into the result of the attempt.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use macula::rpc::{self, Answer, Headers, Phase, Reason, ReplyItems, Response, RpcError};
use tokio::time::Instant;

use super::RemoteAttempt;
use crate::call::attempt::AttemptResult;
use crate::call::encoding::NegotiatedEncoding;
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{CastStep, OutgoingCall};
use crate::call::plan::tracked::{TrackedAttempt, take_load_report};
use crate::call::routing::failover::rules_out_crash;
use crate::call::routing::outcome::Outcome;
use crate::call::streams::source::{OpenedItems, OpenedStream, StreamOrigin};
use crate::cluster::logic::snapshot::path_to;
use crate::contract::fields::{Encoding, LoadReport, MethodError, RunTime};
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::types::NO_KEY;
use crate::contract::payload::values::CallPayload;
use crate::serve::failure::Failure;
use crate::serve::plugin::Refusal;

impl RemoteAttempt {
    /// Opens the reply stream, decodes the reply or classifies the failure, and reports the
    /// outcome.
    #[inline]
    pub(super) fn finish(
        &mut self,
        response: Response,
        local_node: &Arc<CallingNode>,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
    ) -> AttemptResult {
        let Response { result, mut headers, term, load } = response;
        // `term` is the time budget, with the extensions that the handler has made.
        self.terms.time_budget = term;

        if let Some(items) = self.response.take_items() {
            self.open_stream(items, local_node, call, payload);
            self.record_reply(call, Instant::now(), None);
            payload.keep_answer(Answer { body: Bytes::new(), headers: headers.clone() });
            return Ok(headers);
        }

        let mut kept = None;
        let failure = match result {
            Ok(_) if call.cast == Some(CastStep::Ask) => {
                self.report_outcome(Outcome::Inconclusive);
                return Ok(headers);
            }
            Ok(body) => {
                self.take_reports(&mut headers, call);
                match self.read_reply(&body, &mut headers, call, payload) {
                    Ok(()) => {
                        let is_error = payload.is_error();
                        let at = self.response.replied().unwrap_or_else(Instant::now);
                        self.record_reply(call, at, is_error.then_some(&mut *payload));
                        return Ok(headers);
                    }
                    Err(reason) => {
                        self.report_outcome(Outcome::Completed);
                        Failure::Undecodable(reason)
                    }
                }
            }
            Err(error) => {
                // Only an actual reply from the node carries its load.
                let has_replied = load.is_some();
                self.record_unanswered_latency();
                self.report_outcome(Outcome::from_error(&error, has_replied));
                match headers.field() {
                    // The caller of a forwarded call interprets the error.
                    _ if call.is_forwarded() => {
                        kept = Some((error.clone(), headers.clone()));
                        Failure::Rpc(error)
                    }
                    Some(Reason::Unavailable(why)) if error == RpcError::Draining => {
                        let executed = false;
                        *Failure::refused(Refusal::from_remote_reason(&why), executed)
                    }
                    Some(Reason::Declined(why)) if error == RpcError::Draining => {
                        let executed = false;
                        *Failure::refused(Refusal::declined(&why), executed)
                    }
                    _ => self.failure(error, has_replied),
                }
            }
        };

        let mut failed = self.failed_attempt(failure, local_node, call);
        failed.response = kept;
        // Failover limits how many nodes a call may lose, in case the call itself crashes them. The
        // node does not count as lost if the headers show that it has not crashed.
        if let Some(retry) = &mut failed.retry {
            retry.lost &= !rules_out_crash(&headers);
        }
        Err(failed)
    }

    /// Maps the request's `RpcError` to a `Failure` of the call.
    fn failure(&self, error: RpcError, has_replied: bool) -> Failure {
        match (error, self.terms.encoding) {
            // Without a reply, these three errors come from this node.
            (RpcError::RequestTooLarge { limit }, _) if !has_replied => Failure::TooLarge { limit },
            (RpcError::Overloaded { retry_after }, _) if !has_replied => {
                Failure::TooManyStreams { retry_after }
            }
            (RpcError::Malformed(why), _) if !has_replied => Failure::Unencodable(why),
            // A node drops a queued call when at most half of the call's time is left. The guard
            // checks that half has passed, in which case the drop counts as a timeout.
            (RpcError::Deadline { phase: Phase::Queue }, _)
                if self.began + 2 * self.began.elapsed() >= self.terms.time_budget.deadline() =>
            {
                Failure::TimedOut(Phase::Queue, rpc::Executed::No)
            }
            // A proxy times out at the same deadline, and its reply may arrive before the local
            // timer fires.
            (RpcError::OutcomeUnknown(_), _)
                if Instant::now() >= self.terms.time_budget.deadline() =>
            {
                Failure::Rpc(RpcError::Deadline { phase: Phase::Run })
            }
            (RpcError::Malformed(why), NegotiatedEncoding::FieldNames(theirs)) => {
                Failure::IncompatibleArguments { theirs: theirs.unwrap_or(NO_KEY), why }
            }
            (error, _) => Failure::Rpc(error),
        }
    }

    /// Hands the handler's reply stream to the caller.
    fn open_stream(
        &mut self,
        items: Box<ReplyItems>,
        local_node: &Arc<CallingNode>,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
    ) {
        let track = |(router, ticket)| TrackedAttempt::new(router, self.target.clone(), ticket);
        let origin = StreamOrigin {
            tracked: call.router().zip(self.ticket.take()).map(track),
            local_node: Some(Arc::clone(local_node)),
            method: call.method.clone(),
            node: self.target.clone(),
            path: path_to(&local_node.mesh, &self.target.id),
            began: self.began,
        };

        let codec = self.terms.encoding.codec();
        let items = OpenedItems::Remote { items, codec, input: payload.input() };
        payload.open(&mut Some(OpenedStream::new(items, origin, call)));
    }

    /// Moves the run time and the load that the request asked for from the headers to the router.
    #[inline]
    fn take_reports(&self, headers: &mut Headers, call: &OutgoingCall) {
        let history = self.history.as_ref().filter(|_| self.terms.requests_run_time);
        let Some(router) = history.map(|history| &history.router) else { return };

        let run_time = headers.take_field().map(|RunTime(micros)| micros);
        if !call.is_forwarded() {
            router.batcher.set_run_time(run_time);
        }

        if self.requests_load() {
            let deadline = call.time_budget.deadline();
            let now = Instant::now();
            let is_late = router.is_reply_late(call.policy, self.began, deadline, now);
            take_load_report(router, &self.target.id, headers, now, is_late);
        } else {
            headers.take_field::<LoadReport>();
        }
    }

    /// Decodes a reply, which uses the request's encoding unless it names another.
    fn read_reply(
        &self,
        body: &Bytes,
        headers: &mut Headers,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
    ) -> Result<(), String> {
        if call.is_forwarded() {
            payload.keep_answer(Answer { body: body.clone(), headers: std::mem::take(headers) });
            return Ok(());
        }

        let codec = match headers.checked_field().map_err(|error| error.to_string())? {
            Some(Encoding::Cbor) => CallCodec::Cbor,
            Some(Encoding::Json) | None => self.terms.encoding.codec(),
        };
        headers.take_field::<Encoding>();
        headers.take_field::<MethodError>();

        codec.read_reply(body, payload)
    }

    /// Takes a *plain* reply and the time of its arrival: a success in the positional encoding,
    /// without headers or reports. That is the usual response.
    #[inline(always)]
    pub(crate) fn take_plain_reply(&mut self) -> Option<(Bytes, Instant)> {
        let is_positional = matches!(self.terms.encoding, NegotiatedEncoding::SameTypes(_));
        if is_positional { self.response.take_plain_reply() } else { None }
    }

    /// Like [`finish`](Self::finish), for a plain reply that has arrived `at` this time. Returns the
    /// duration of the attempt.
    #[inline]
    pub(crate) fn finish_plain(
        &mut self,
        body: &Bytes,
        at: Instant,
        local_node: &CallingNode,
        call: &OutgoingCall,
        payload: &mut dyn CallPayload,
    ) -> Result<Duration, Box<FailedAttempt>> {
        if let Err(reason) = CallCodec::Postcard.read_reply(body, payload) {
            self.report_outcome(Outcome::Completed);
            return Err(self.failed_attempt(Failure::Undecodable(reason), local_node, call));
        }

        Ok(self.record_reply(call, at, None))
    }

    /// Reports a reply to the router, the latency estimate and the statistics. `error` holds the
    /// reply if it is a method error. Returns the duration of the attempt.
    #[inline]
    pub(in crate::call::attempt) fn record_reply(
        &mut self,
        call: &OutgoingCall,
        at: Instant,
        error: Option<&mut dyn CallPayload>,
    ) -> Duration {
        let elapsed = at.saturating_duration_since(self.began);
        let Some(history) = call.attempt_history() else { return elapsed };
        self.ticket.take_if(|ticket| history.router.ignores_success(*ticket));
        self.report_outcome(Outcome::from_reply(error.is_some()));

        history.latency.observe(&self.target.id, elapsed);
        if let Some(workload) = self.workload.filter(|_| error.is_none()) {
            history.router.record_latency(workload, &self.target.id, elapsed, at);
        }
        call.recorder().replied(&self.target, elapsed, at, error);
        elapsed
    }
}
