//! Decides that an attempt has failed, and asks the call's route what follows.

use super::{CallDriver, NextStep};
use crate::client::attempt::RunningAttempt;
use crate::client::calling_node::CallingNode;
use crate::client::candidates::Candidates;
use crate::client::counters;
use crate::client::encoded_args::is_input_taken;
use crate::client::error::CallError;
use crate::client::error::attempt::{Attempt, Executed, Outcome};
use crate::client::error::attempt_log::AttemptLog;
use crate::client::failed::FailedAttempt;
use crate::client::picker::RepeatedPick;
use crate::client::plan::{CallPlan, TargetFilter};
use crate::client::reply::NodeRef;
use crate::client::roster::CallRoster;
use crate::payload::values::CallPayload;
use crate::routing::failover::{MAX_ATTEMPTS, RetryDecision, RetryInfo};

/// Why an attempt could not start.
pub(super) enum NotStarted {
    NoTime,
    NoCandidate,
    /// The arguments cannot be sent.
    Unsent(AttemptLog),
}

impl CallDriver {
    /// Abandons the attempt on the only candidate if that node has become unresponsive, another
    /// candidate has appeared, and the call may be retried. If there were several candidates from
    /// the start, the connection aborts the attempt instead.
    pub(super) fn abandon_unresponsive_node(
        &mut self,
        payload: &dyn CallPayload,
    ) -> Option<Box<FailedAttempt>> {
        let Self { local_node, plan, candidates, running, route, .. } = self;
        let (Some(local_node), Some(RunningAttempt::Remote(attempt))) = (local_node, &mut *running)
        else {
            return None;
        };
        let may_abandon = plan.idempotent && candidates.nodes.len() == 1;
        if !may_abandon || !attempt.is_node_unresponsive() || is_input_taken(payload) {
            return None;
        }
        if !route.can_survive_node_loss(plan.router()?) {
            return None;
        }
        plan.local = local_node.local_service_for(&plan.method);
        let current = Candidates::find_now(local_node, plan).ok()?;
        current.nodes.iter().find(|node| !local_node.mesh.peer(&node.id).suspect)?;
        let failed = attempt.abandon(plan)?;
        *running = None;
        Some(failed)
    }

    /// Handles a failed attempt. Returns `None` if the call continues with another attempt. That is
    /// impossible once a node has read from the caller's stream, or a local handler has consumed
    /// the only copy of the arguments.
    pub(super) fn handle_failure(
        &mut self,
        mut error: FailedAttempt,
        is_input_taken: bool,
        can_resend: bool,
    ) -> Option<NextStep> {
        error.reclassify_decode_error(&self.plan.method);
        if is_input_taken {
            // Only the handler reads the input, so the method must have run.
            error.attempt.executed = Executed::Yes;
        }
        let has_other_attempt = self.has_attempt_in_flight();
        if !has_other_attempt || error.time_budget.deadline() > self.plan.time_budget.deadline() {
            // The next attempt inherits the extended deadline and the count of extensions used.
            self.plan.time_budget = error.time_budget;
        }
        // The decision of the actor's node is final, because no other node would run the call.
        let is_retryable = |retry: &RetryInfo| retry.may_retry_node || !self.plan.policy.is_keyed();
        let retry = error.retry.filter(is_retryable);
        let Some(retry_info) = retry.filter(|_| can_resend && !is_input_taken) else {
            if has_other_attempt
                && matches!(error.attempt.outcome, Outcome::TimedOut | Outcome::Panicked)
            {
                // The other attempt may still reply, and its handler may have extended its deadline.
                self.plan.recorder().inspect(|recorder| recorder.unanswered(&error.attempt));
                self.log.push(error.attempt);
                return None;
            }
            return Some(self.fail_call(error));
        };
        if !self.route.has_begun() {
            self.find_other_candidates();
        }
        if !has_other_attempt {
            self.pick_again_after(retry_info);
            self.fall_back_after(retry_info);
        }
        let Self { local_node: Some(local_node), plan, candidates, route, .. } = self else {
            return Some(self.fail_call(error));
        };
        let Some(providers) = candidates.providers(Some(local_node), plan) else {
            return Some(self.fail_call(error));
        };
        route.failover.waits_for_capacity = plan.waits_for_capacity;
        route.failover.is_keyed = plan.policy.is_keyed();
        let deadline = plan.time_budget.deadline();
        let decision = route.after_failure(
            &providers,
            retry_info,
            error.attempt.elapsed,
            deadline,
            has_other_attempt,
        );
        if let Some(RetryDecision::TryNext | RetryDecision::NewRound { .. }) = decision {
            counters::increment(counters::RETRIES, &local_node.name);
        }
        let next = match decision {
            Some(RetryDecision::GiveUp) => {
                if route.failover.is_budget_exhausted() {
                    self.log.set_budget_exhausted();
                }
                if route.failover.has_lost_too_many_nodes() {
                    let (service, method) = plan.method.names();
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
                return Some(self.fail_call(error));
            }
            None => None,
            Some(RetryDecision::TryNext)
                if !has_other_attempt && (retry_info.lost || self.must_ping_after_loss()) =>
            {
                Some(NextStep::PingCandidates)
            }
            Some(RetryDecision::TryNext) => {
                self.should_start_next = true;
                None
            }
            Some(RetryDecision::NewRound { after }) => Some(NextStep::NewRound(after)),
        };
        self.plan.recorder().inspect(|recorder| recorder.unanswered(&error.attempt));
        // The rejections of a call that waits for capacity must leave room for its last attempt.
        if error.attempt.executed != Executed::No
            || self.log.attempts().len() < MAX_ATTEMPTS as usize
        {
            self.log.push(error.attempt);
        }
        next
    }

    /// Finds the other candidates after the local service has rejected the call. An attempt on any
    /// of them counts as an ordinary retry.
    fn find_other_candidates(&mut self) {
        if let (Some(local_node), TargetFilter::AnyNode | TargetFilter::Selector(_)) =
            (&self.local_node, &self.plan.targets)
        {
            self.begin_round(Candidates::find_now(local_node, &self.plan).unwrap_or_default());
        }
    }

    /// Records a failure in the node's failed-call log, for operators.
    pub(crate) fn record_failure(&self, result: &Result<(), CallError>) {
        if let (Err(error), Some(local_node)) = (result, &self.local_node) {
            local_node.log_failure(&self.plan.method, error);
            self.plan.recorder().inspect(|recorder| recorder.failed(error));
        }
    }

    /// Fails the call with this attempt's error.
    fn fail_call(&mut self, error: FailedAttempt) -> NextStep {
        let log = self.end_attempts().proxied(self.plan.via.is_exclusive());
        NextStep::Finished(Err(error.into_call_error(&self.plan.method, log)))
    }

    /// The error of a call whose next attempt could not start.
    #[cold]
    pub(super) fn not_started(&mut self, reason: NotStarted) -> CallError {
        let log = self.end_attempts();
        match reason {
            NotStarted::NoTime => CallError::Deadline(log),
            NotStarted::NoCandidate => CallError::Disconnected(log),
            NotStarted::Unsent(mut unsent) => {
                unsent.prepend(log);
                CallError::Protocol(unsent)
            }
        }
    }

    /// Cancels the attempts in flight, and returns the log of all attempts. Every error of the call
    /// is built from this log, so `executed()` cannot overlook a handler that is running.
    #[cold]
    pub(super) fn end_attempts(&mut self) -> AttemptLog {
        for attempt in self.running.take().into_iter().chain(self.hedged.take().map(|it| *it)) {
            self.log.push(attempt.cancelled_entry());
        }
        self.log.take(&self.plan.method)
    }
}

/// Whether every member but `last` has given a reply that matched `failover_if`.
#[cold]
pub(super) fn have_others_declined(
    last: &NodeRef,
    (local_node, plan): (Option<&CallingNode>, &CallPlan),
    candidates: &Candidates,
    repick: Option<&RepeatedPick>,
    log: &AttemptLog,
) -> bool {
    let has_declined = |node| {
        let is_declined_attempt =
            |it: &Attempt| it.node == Some(node) && it.outcome == Outcome::Declined;
        node == last.id || log.attempts().iter().any(is_declined_attempt)
    };
    let has_untried = match &plan.targets {
        TargetFilter::Among(set) => (1..set.names.len()).contains(&candidates.nodes.len()),
        _ => repick.is_some_and(|it| {
            it.has_untried || it.has_missing || !it.tried.iter().copied().all(has_declined)
        }),
    };
    let roster = || {
        let local_node = local_node.filter(|_| candidates.route.is_none())?;
        CallRoster::for_unicast(local_node, plan, &candidates.nodes)
    };
    !has_untried
        && candidates.nodes.iter().all(|node| has_declined(node.id))
        && roster().is_none_or(|roster| roster.is_complete())
}
