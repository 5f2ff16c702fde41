//! Converts a response into the result of the attempt.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use macula::rpc::{self, Headers, Phase, Reason, ReplyItems, Response, RpcError};
use tokio::time::Instant;

use super::RemoteAttempt;
use crate::call::attempt::AttemptResult;
use crate::call::attempt::request::RemoteRequest;
use crate::call::encoding::NegotiatedEncoding;
use crate::call::plan::CallPlan;
use crate::call::plan::tracked::{TrackedAttempt, take_load_report};
use crate::call::reply::NodeRef;
use crate::call::routing::failover::rules_out_crash;
use crate::call::routing::outcome::Outcome;
use crate::call::streams::source::{OpenedItems, OpenedStream, StreamOrigin};
use crate::contract::fields::{Encoding, LoadReport, RunTime};
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::dropped_fields::DroppedFieldLog;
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
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) -> AttemptResult {
        let Response { result, mut headers, term, load } = response;
        // `term` is the time budget, with the extensions that the handler has made.
        self.request.time_budget = term;

        if let Some(items) = self.response_future.take_items() {
            self.record_reply(plan, None);
            self.open_stream(items, plan, payload);
            return Ok(headers);
        }

        let failure = match result {
            Ok(body) => {
                self.take_reports(&mut headers, plan);
                match self.request.read_reply(&body, &mut headers, plan, payload) {
                    Ok(()) => {
                        let is_error = payload.is_error();
                        self.report_outcome(Outcome::from_reply(is_error));
                        self.record_reply(plan, is_error.then_some(&mut *payload));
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
                    Some(Reason::Unavailable(why)) if error == RpcError::Draining => {
                        let executed = false;
                        *Failure::refused(Refusal::from_remote_reason(&why), executed)
                    }
                    _ => self.failure(error, has_replied),
                }
            }
        };

        let mut failed = self.failed_attempt(failure, plan);
        // Failover limits how many nodes a call may lose, in case the call itself crashes them. The
        // node does not count as lost if the headers show that it has not crashed.
        if let Some(retry) = &mut failed.retry {
            retry.lost &= !rules_out_crash(&headers);
        }
        Err(failed)
    }

    /// Maps the request's `RpcError` to a `Failure` of the call.
    fn failure(&self, error: RpcError, has_replied: bool) -> Failure {
        match (error, self.request.encoding) {
            // Without a reply, these three errors come from this node.
            (RpcError::RequestTooLarge { limit }, _) if !has_replied => Failure::TooLarge { limit },
            (RpcError::Overloaded { retry_after }, _) if !has_replied => {
                Failure::TooManyStreams { retry_after }
            }
            (RpcError::Malformed(why), _) if !has_replied => Failure::Unencodable(why),
            // A node drops a queued call when at most half of the call's time is left. The guard
            // checks that half has passed, in which case the drop counts as a timeout.
            (RpcError::Deadline { phase: Phase::Queue }, _)
                if self.began + 2 * self.began.elapsed() >= self.request.time_budget.deadline() =>
            {
                Failure::TimedOut(Phase::Queue, rpc::Executed::No)
            }
            // A proxy times out at the same deadline, and its reply may arrive before the local
            // timer fires.
            (RpcError::OutcomeUnknown(_), _)
                if Instant::now() >= self.request.time_budget.deadline() =>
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
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) {
        let track =
            |(router, ticket)| TrackedAttempt::new(router, self.request.target.clone(), ticket);
        let origin = StreamOrigin {
            tracked: plan.router().zip(self.ticket.take()).map(track),
            local_node: Some(Arc::clone(&self.request.local_node)),
            method: plan.method.clone(),
            node: self.request.target.clone(),
            path: self.path(),
            began: self.began,
        };

        let codec = self.request.encoding.codec();
        let items = OpenedItems::Remote { items, codec, input: payload.input() };
        payload.open(&mut Some(OpenedStream::new(items, origin, plan)));
    }

    /// Moves the run time and the load that the request asked for from the headers to the router.
    #[inline]
    fn take_reports(&self, headers: &mut Headers, plan: &CallPlan) {
        let history = self.history.as_ref().filter(|_| self.request.requests_run_time);
        let Some(router) = history.map(|history| &history.router) else { return };

        router.batcher.set_run_time(headers.take_field().map(|RunTime(micros)| micros));

        if self.request.requests_load {
            let deadline = plan.time_budget.deadline();
            let now = Instant::now();
            let is_late = router.is_reply_late(plan.policy, self.began, deadline, now);
            take_load_report(router, &self.request.target.id, headers, now, is_late);
        } else {
            headers.take_field::<LoadReport>();
        }
    }

    #[inline]
    fn record_reply(&self, plan: &CallPlan, error: Option<&mut dyn CallPayload>) {
        // The clock was read when the reply arrived.
        let at = self.response_future.replied().unwrap_or_else(Instant::now);
        record_reply(plan, &self.request.target, self.began..at, error);
    }
}

impl RemoteRequest {
    /// Decodes a reply, which uses the request's encoding unless it names another.
    #[inline]
    pub(super) fn read_reply(
        &self,
        body: &Bytes,
        headers: &mut Headers,
        plan: &CallPlan,
        payload: &mut dyn CallPayload,
    ) -> Result<(), String> {
        let codec = match headers.checked_field().map_err(|error| error.to_string())? {
            Some(Encoding::Cbor) => CallCodec::Cbor,
            Some(Encoding::Json) | None => self.encoding.codec(),
        };
        let log = Some(&self.local_node.dropped_fields);
        DroppedFieldLog::check_call(log, plan.method.info(), codec, || {
            codec.read_reply(body, payload)
        })?;

        headers.take_field::<Encoding>();
        Ok(())
    }
}

/// Adds a reply to the statistics and to the latency estimate of the method.
/// `span` runs from the request to the reply, and `error` holds the reply if it is a method error.
#[inline]
pub(super) fn record_reply(
    plan: &CallPlan,
    target: &NodeRef,
    span: Range<Instant>,
    error: Option<&mut dyn CallPayload>,
) {
    let Some(history) = &plan.history else { return };
    let elapsed = span.end.saturating_duration_since(span.start);
    history.latency.observe(&target.id, elapsed);
    if let Some(recorder) = plan.recorder() {
        recorder.replied(target, elapsed, span.end, error);
    }
}
