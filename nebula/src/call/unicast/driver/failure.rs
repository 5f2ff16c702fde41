//! Handles a failed attempt of a unicast call: decides whether to retry, or builds the call's
//! error.
//!
//! The call's `Race` makes the retry decision. A call can have two attempts in flight: a hedge runs
//! beside a slow attempt, and a *rival* beside a *stalled* one, whose node is unresponsive. A
//! failure does not fail the call while the other attempt can still reply.
//!
//! The *input* is the stream that the caller of an upload sends. It can be read only once, so a
//! call is not retried after a node has begun to read it.

use std::time::Duration;

use super::{CallDriver, NextStep};
use crate::call::candidates::Candidates;
use crate::call::encoding::encoded_args::is_input_taken;
use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::outgoing::{CastStep, TargetFilter};
use crate::call::routing::failover::{MAX_ATTEMPTS, RetryDecision, RetryInfo, RetryLimit};
use crate::call::routing::race::InFlight;
use crate::contract::payload::values::CallPayload;

/// Why an attempt could not start.
pub(super) enum NotStarted {
    /// The deadline has passed.
    NoTime,
    NoCandidate,
    /// The arguments cannot be sent, for this reason.
    Unsent(String),
}

impl CallDriver {
    /// Handles a failed attempt. Returns `None` if the call continues, which it does while it has
    /// another attempt in flight.
    pub(super) fn handle_failure(
        &mut self,
        mut error: FailedAttempt,
        payload: &mut dyn CallPayload,
    ) -> Option<NextStep> {
        error.reclassify_decode_error(&self.call.method);
        if self.call.cast == Some(CastStep::Send) {
            self.apply_cast_rules(&mut error);
        }
        if let Some(input) = &self.input {
            self.log.set_input_awaited(input.progress().is_awaited());
        }

        // The failed attempt has been removed already, so this describes the other one, if any.
        let in_flight = self.in_flight();
        if in_flight == InFlight::None
            || error.time_budget.deadline() > self.call.time_budget.deadline()
        {
            // The next attempt inherits the extended deadline and the count of extensions used.
            self.call.time_budget = error.time_budget;
        }

        // This is the stalled attempt, whose rival has already failed with a final error. Only a
        // reply could have overridden that error, so the call now fails with it.
        if let Some(verdict) = self.verdict.take() {
            self.log.push(error.attempt);
            return Some(self.fail_call(*verdict, None));
        }

        // The stalled attempt may still reply, so a final error of its rival is only stored for
        // now.
        let is_stalled = matches!(in_flight, InFlight::Stalled { .. });
        if is_stalled && error.is_final() && !is_input_taken(payload) {
            self.verdict = Some(Box::new(error));
            return None;
        }

        // The decision of the actor's node is final, because no other node would run the call.
        let is_to_actor = self.call.policy.is_pinned() && !self.call.is_forwarded();
        let is_retryable = |retry: &RetryInfo| retry.may_retry_node || !is_to_actor;
        let retry = error.retry.filter(is_retryable);
        let rival_limit = self.racer.race().rival_limit();
        let decision = retry
            .filter(|_| self.can_resend(payload))
            .and_then(|retry| self.decide(in_flight, retry, error.attempt.elapsed));

        // The call's error reports which limit, if any, has prevented a retry.
        let mut limit = self.route.failover.limit();
        if is_input_taken(payload) {
            // Only the handler reads the input, so the method must have run.
            error.attempt.executed = Executed::Yes;
            let would_retry =
                retry.is_some_and(|retry| retry.may_retry_node && self.call.idempotent);
            limit = would_retry.then_some(RetryLimit::Input);
        }

        let next = match (decision.unwrap_or(RetryDecision::GiveUp), in_flight) {
            (RetryDecision::GiveUp, InFlight::None) => {
                return Some(self.fail_call(error, limit.or(rival_limit)));
            }
            (RetryDecision::GiveUp, _) => {
                self.racer.race_mut().stop_retrying();
                None
            }
            (RetryDecision::NewRound { after }, InFlight::None) => {
                Some(NextStep::NewRound(Some(after)))
            }
            // The race starts the next attempt, or the new round, at a later poll.
            _ => None,
        };

        self.call.recorder().unanswered(&error.attempt);

        // A call that waits for capacity can be rejected any number of times. Such attempts are
        // logged only up to a limit, so that the log keeps room for the last attempt.
        let may_have_run = error.attempt.executed != Executed::No;
        if may_have_run || self.log.attempts().len() < MAX_ATTEMPTS as usize {
            self.log.push(error.attempt);
        }
        next
    }

    /// Updates the candidates, and asks the race what follows an attempt that has failed after
    /// `elapsed`. Returns `None` for a client without a node, which cannot retry.
    fn decide(
        &mut self,
        in_flight: InFlight,
        retry: RetryInfo,
        elapsed: Duration,
    ) -> Option<RetryDecision> {
        // A call that went straight to the local service has not looked up any candidates yet.
        if !self.route.has_begun() {
            self.find_other_candidates();
        }
        if !in_flight.is_healthy() {
            self.redirect_after(retry);
        }

        let Self { call, candidates, route, racer, .. } = self;
        let providers = candidates.providers(call)?;
        route.failover.waits_for_capacity = call.waits_for_capacity;
        route.failover.is_pinned = call.policy.is_pinned();
        let deadline = call.time_budget.deadline();
        let decision =
            racer.race_mut().on_failure(route, &providers, in_flight, retry, elapsed, deadline);

        // The rival of a stalled attempt is counted when it starts.
        if decision != RetryDecision::GiveUp && !matches!(in_flight, InFlight::Stalled { .. }) {
            call.recorder().retried();
        }
        Some(decision)
    }

    /// Finds the other candidates after the local service has rejected the call. An attempt on any
    /// of them counts as an ordinary retry.
    fn find_other_candidates(&mut self) {
        if let (Some(local_node), TargetFilter::AnyNode | TargetFilter::Selector(_)) =
            (&self.call.local_node, &self.call.targets)
        {
            self.begin_round(Candidates::find_now(local_node, &self.call).unwrap_or_default());
        }
    }

    /// Records the result of the call, if it is a failure.
    #[inline]
    pub(crate) fn record_failure(&self, result: &Result<(), CallError>) {
        if let Err(error) = result {
            self.call.recorder().failed(error);
        }
    }

    /// Fails the call with this attempt's error.
    fn fail_call(&mut self, error: FailedAttempt, limit: Option<RetryLimit>) -> NextStep {
        if limit == Some(RetryLimit::Crashes) {
            let (service, method) = self.call.method.names();
            let node = &*error.attempt.name;
            tracing::warn!(
                target: "nebula::client::driver",
                service,
                method,
                node,
                "two nodes were lost while running this call, which may have crashed them; \
                 not retrying on a third node"
            );
        }

        let log = self.end_attempts().proxied(self.call.via.is_exclusive()).with_retry_limit(limit);
        NextStep::Finished(Err(error.into_call_error(&self.call.method, log)))
    }

    /// Fails a call whose next attempt could not start.
    #[cold]
    pub(super) fn not_started(&mut self, reason: NotStarted) -> NextStep {
        let mut log = self.end_attempts();
        NextStep::Finished(Err(match reason {
            _ if self.call.is_cancelled() => CallError::Cancelled(log),
            NotStarted::NoTime => CallError::Deadline(log),
            NotStarted::NoCandidate => CallError::Disconnected(log),
            NotStarted::Unsent(reason) => {
                log.push(self.call.unsent_attempt(reason));
                CallError::Protocol(log)
            }
        }))
    }

    /// Cancels the attempts in flight, and returns the log of all attempts. Every error of the call
    /// is built from this log, so `executed()` cannot overlook a handler that is running.
    #[cold]
    pub(super) fn end_attempts(&mut self) -> AttemptLog {
        let hedged = self.hedged.take().map(|attempt| *attempt);
        for attempt in self.running.take().into_iter().chain(hedged) {
            self.log.push(attempt.cancelled_entry(&self.call));
        }
        self.log.take(&self.call.method)
    }
}
