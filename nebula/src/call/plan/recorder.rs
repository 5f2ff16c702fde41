//! Records what a call does: in its span, in the node's metrics, and in the
//! [statistics](crate::observe::calls) and the log of failed calls that `nebula work` shows.
//!
//! An *attempt* is one try on one node, so a call that fails over records its failed attempts as
//! `unanswered`, and then its own result.

use std::time::Duration;

use macula::rpc::is_nearly_expired;
use tokio::time::Instant;

use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Outcome, Phase};
use crate::call::method::CalledMethod;
use crate::call::outcome::counters;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::observe::{outcome_of_error, record_attempt};
use crate::call::reply::NodeRef;
use crate::contract::payload::error_text::summarize_reply;
use crate::contract::payload::values::CallPayload;
use crate::observe::calls::edge::{Describe, FinishedCalls};
use crate::observe::calls::report::FailureCause;
use crate::observe::calls::{CallingService, MethodStatistics, Target};
use crate::observe::logic::outcome::WorkOutcome;

/// A call that is cancelled sooner is not recorded, because it says nothing about its node.
const MIN_CANCELLED_WAIT: Duration = Duration::from_millis(100);
/// The outcome of a call that got neither a value nor a method error.
const NO_RESULT: WorkOutcome = WorkOutcome::Failed("no_result");

/// Records the attempts and the result of one call.
#[derive(Clone, Copy)]
pub(crate) struct CallRecorder<'a> {
    pub(crate) local_node: Option<&'a CallingNode>,
    pub(crate) method: &'a CalledMethod,
    /// `None` for the calls that are not counted, such as those of nebula itself.
    pub(crate) statistics: Option<&'a MethodStatistics>,
    /// Whether each target node gets its own entry. `false` if a proxy routes the call among
    /// numerous providers, whose entries would crowd the cluster's members out of the table.
    pub(crate) is_per_node: bool,
    /// The service whose handler makes the call.
    pub(crate) origin: CallingService,
    pub(crate) started: Instant,
    pub(crate) deadline: Instant,
}

impl CallRecorder<'_> {
    /// Records the start of an attempt on another node.
    #[inline]
    pub(crate) fn attempt_started(self, node: &NodeRef) {
        record_attempt(&node.name);
    }

    /// Counts an attempt on another node that has ended without a reply from the method.
    pub(crate) fn attempt_failed(self, outcome: &Outcome) {
        self.local_node.inspect(|node| counters::count_failed_attempt(&node.name, outcome));
    }

    pub(crate) fn retried(self) {
        self.local_node.inspect(|node| counters::increment(counters::RETRIES, &node.name));
    }

    pub(crate) fn hedged(self) {
        self.local_node.inspect(|node| counters::increment(counters::HEDGES, &node.name));
    }

    /// Records a reply from another node. `error` holds the reply if it is a method error.
    #[inline]
    pub(crate) fn replied(
        self,
        node: &NodeRef,
        elapsed: Duration,
        at: Instant,
        mut error: Option<&mut dyn CallPayload>,
    ) {
        let outcome = if error.is_some() { WorkOutcome::Error } else { WorkOutcome::Succeeded };
        let calls = FinishedCalls { outcome, count: 1, elapsed, at };
        self.record(Some((node.id, &node.name)), calls, &mut || describe_error(error.take()));
    }

    /// Records a success of the local service.
    #[inline]
    pub(crate) fn succeeded_locally(self) {
        self.statistics.inspect(|statistics| statistics.count_local(self.started, || self.origin));
    }

    /// Records the method error in `payload`, which the local service has returned.
    #[cold]
    pub(crate) fn failed_locally(self, payload: &mut dyn CallPayload) {
        let target = self.statistics.and_then(MethodStatistics::local_target);
        let describe = &mut || describe_error(Some(&mut *payload));
        self.record_finished(target, WorkOutcome::Error, describe);
    }

    /// Records a failed attempt that does not fail the call.
    #[cold]
    pub(crate) fn unanswered(self, attempt: &Attempt) {
        let cause = FailureCause::from_attempt(attempt);
        // Draining nodes and cancelled stragglers are routine. A declined reply is already counted
        // as a reply.
        let is_routine = matches!(cause, FailureCause::NoProvider | FailureCause::Cancelled);
        if !is_routine && attempt.outcome != Outcome::Declined {
            let outcome = WorkOutcome::Unanswered;
            let at = Instant::now();
            let calls = FinishedCalls { outcome, count: 1, elapsed: attempt.elapsed, at };
            self.record(target_of(attempt), calls, &mut || (cause, attempt.to_string()));
        }
    }

    /// Records a call that has failed, against the node of its last attempt.
    #[cold]
    pub(crate) fn failed(self, error: &CallError) {
        let (service, method) = self.method.names();
        if let Some(node) = self.local_node {
            node.work.calls.log_failure(service, method, outcome_of_error(error), error);
        }

        let target = error.attempts().last().and_then(target_of);
        let cause = FailureCause::from_error(error);
        let describe = &mut || (cause, error.to_string());
        match cause {
            FailureCause::Cancelled => self.cancelled(target),
            FailureCause::NoProvider => self.record_finished(None, NO_RESULT, describe),
            _ => self.record_finished(target, NO_RESULT, describe),
        }
    }

    /// Records a call that its caller has dropped or cancelled.
    ///
    /// Close to the deadline, that counts as a timeout: a nested call is dropped when the call of
    /// its handler times out, which is about when it would time out itself.
    #[cold]
    pub(crate) fn cancelled(self, target: Target<'_>) {
        let waited = self.started.elapsed();
        if is_nearly_expired(self.started, self.deadline, self.started + waited) {
            let describe = &mut || (FailureCause::Timeout, format!("timed out after {waited:.1?}"));
            self.record_finished(target, NO_RESULT, describe);
        } else if waited >= MIN_CANCELLED_WAIT {
            let describe =
                &mut || (FailureCause::Cancelled, format!("cancelled after {waited:.1?}"));
            self.record_finished(target, WorkOutcome::Cancelled, describe);
        }
    }

    fn record_finished(self, target: Target<'_>, outcome: WorkOutcome, describe: Describe<'_>) {
        let at = Instant::now();
        let elapsed = at.saturating_duration_since(self.started);
        self.record(target, FinishedCalls { outcome, count: 1, elapsed, at }, describe);
    }

    #[inline]
    fn record(self, target: Target<'_>, calls: FinishedCalls, describe: Describe<'_>) {
        if let Some(statistics) = self.statistics {
            statistics.record(self.origin, target.filter(|_| self.is_per_node), calls, describe);
        }
    }
}

fn target_of(attempt: &Attempt) -> Target<'_> {
    attempt.node.map(|id| (id, &attempt.name))
}

fn describe_error(payload: Option<&mut dyn CallPayload>) -> (FailureCause, String) {
    let message = payload.and_then(|payload| {
        let (_, message) = summarize_reply(payload.values()?);
        Some(message)
    });
    (FailureCause::MethodError, message.unwrap_or_default())
}

impl FailureCause {
    fn from_attempt(attempt: &Attempt) -> Self {
        match (&attempt.outcome, attempt.phase) {
            (Outcome::Unreachable(_) | Outcome::Reset(_) | Outcome::LostBeyond(_), _)
            | (Outcome::TimedOut, Phase::Resolve | Phase::Dial) => Self::Unreachable,
            (Outcome::Overloaded | Outcome::TooManyStreams, _)
            | (Outcome::TimedOut, Phase::Queue) => Self::Overloaded,
            (Outcome::TimedOut | Outcome::Overran | Outcome::Idle, _) => Self::Timeout,
            (Outcome::Draining | Outcome::HandlerDeclined(_) | Outcome::NotServed, _) => {
                Self::NoProvider
            }
            (Outcome::Panicked, _) => Self::Panicked,
            (
                Outcome::Incompatible
                | Outcome::Malformed(_)
                | Outcome::Unreadable(_)
                | Outcome::UnreadableReply(_),
                _,
            ) => Self::Incompatible,
            (Outcome::RequestTooLarge | Outcome::ReplyTooLarge, _) => Self::TooLarge,
            (Outcome::Denied(_) | Outcome::Untaken(_), _) => Self::Denied,
            (Outcome::Cancelled, _) => Self::Cancelled,
            _ => Self::Other,
        }
    }

    fn from_error(error: &CallError) -> Self {
        match (error, error.attempts().last()) {
            (CallError::NoProvider(_), _) => Self::NoProvider,
            (CallError::Cancelled(_), _) => Self::Cancelled,
            (_, Some(attempt)) => Self::from_attempt(attempt),
            (CallError::Deadline(_), None) => Self::Timeout,
            (_, None) => Self::Other,
        }
    }
}
