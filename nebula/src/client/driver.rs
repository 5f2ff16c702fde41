//! Drives a unicast call: makes an attempt on the next candidate, then retries, fails over or
//! finishes, depending on the result.
//!
//! That decision is made in [`retry`](crate::client::strategy::retry). Dropping the driver cancels
//! the attempts in flight.

mod confirm;
mod far;
mod order;
mod repick;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, Sleep, sleep};

use crate::client::attempt::RunningAttempt;
use crate::client::attempt::encoded_args::{EncodedArgs, has_args, is_input_taken};
use crate::client::attempt::failed::FailedAttempt;
use crate::client::attempt::local::{LocalAttempt, LocalStart};
use crate::client::attempt::remote::AttemptOptions;
use crate::client::calling_node::{CallingNode, enter, in_runtime};
use crate::client::candidates::order::CandidateOrder;
use crate::client::candidates::pick::{NodePicker, RepeatedPick};
use crate::client::candidates::{Candidates, NoCandidates, WaitUntil, cancelled};
use crate::client::counters;
use crate::client::error::CallError;
use crate::client::error::attempt::Executed;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::plan::{CallPlan, TargetFilter};
use crate::client::strategy::retry::{FailoverMachine, RetryDecision, RetryFacts};
use crate::cluster::choices::CallRandom;
use crate::payload::values::CallPayload;
use crate::service::sequencer::Ticket;
use crate::service::served::ServedService;

/// A call from its first poll to its completion.
pub(crate) struct CallDriver {
    /// `None` for a client without a node, which holds its service directly.
    own_node: Option<Arc<CallingNode>>,
    plan: CallPlan,
    candidates: Candidates,
    /// The order of the candidates. `None` while only the local service has been tried.
    order: Option<CandidateOrder>,
    /// The call's random numbers. `None` until there are candidates to choose between.
    draw: Option<CallRandom>,
    /// The call's pick closure, if it can run again.
    repick: Option<Box<RepeatedPick>>,
    /// Makes later calls to the same actor wait.
    ticket: Option<Box<Ticket>>,
    args: EncodedArgs,
    failover: FailoverMachine,
    log: AttemptLog,
    /// The attempt in flight.
    running: Option<RunningAttempt>,
    /// The concurrent hedged attempt. Boxed, because few calls have one.
    hedged: Option<Box<RunningAttempt>>,
    /// The timer after which a slow attempt is hedged; `None` once it has fired.
    hedge: Option<Pin<Box<Sleep>>>,
    /// Whether to try the next candidate now.
    starts_next: bool,
    /// Hardly any time has passed since the call began, so the clock is not read again.
    is_fresh: bool,
}

/// The next step of a call with no attempt in flight.
pub(crate) enum NextStep {
    /// The call has finished. On success, the reply is in the payload.
    End(Result<(), CallError>),
    /// Look up the candidates again after this backoff.
    StartOver(Duration),
    /// A node was lost: find out which of the other candidates are alive.
    Confirm,
}

/// Resolves with the driver of a call when its candidates are known.
pub(crate) type CandidateSearch<'a> = BoxFuture<'a, Result<Box<CallDriver>, CallError>>;

impl CallDriver {
    /// Creates the driver of a call that has no candidates yet.
    pub(crate) fn new(own_node: Option<Arc<CallingNode>>, plan: CallPlan) -> Box<Self> {
        let failover = FailoverMachine::new(1, plan.idempotent);
        Box::new(Self {
            own_node,
            plan,
            candidates: Candidates::default(),
            order: None,
            draw: None,
            repick: None,
            ticket: None,
            args: EncodedArgs::default(),
            failover,
            log: AttemptLog::default(),
            running: None,
            hedged: None,
            hedge: None,
            starts_next: false,
            is_fresh: false,
        })
    }

    /// Creates the driver of a call that begins with the local service, resuming from `start`.
    pub(crate) fn local(
        plan: CallPlan,
        served: Arc<ServedService>,
        own_node: Option<Arc<CallingNode>>,
        start: LocalStart,
        payload: &mut dyn CallPayload,
    ) -> Box<Self> {
        let mut driver = Self::new(own_node, plan);
        let Self { own_node, plan, .. } = &*driver;
        let attempt =
            LocalAttempt::new(own_node.clone(), served, plan, plan.started, start, payload);
        driver.running = Some(RunningAttempt::Local(attempt));
        driver
    }

    /// Adopts the candidates, filtered by `pick`, if they are already known. Returns `false` if the
    /// call must [search](Self::search) for them.
    pub(crate) fn adopt_known(
        &mut self,
        pick: &mut Option<NodePicker<'_>>,
    ) -> Result<bool, CallError> {
        let Some(own_node) = &self.own_node else { return Ok(false) };
        let Some(found) = Candidates::known(own_node, &self.plan) else { return Ok(false) };
        // The application's closure may take arbitrarily long.
        self.is_fresh = pick.is_none();
        let found = self.pick(found, pick.take());
        self.adopt(found).map(|()| true)
    }

    /// Sleeps for `after`, if it is set, and then finds the candidates.
    pub(crate) fn search<'a>(
        mut self: Box<Self>,
        after: Option<Duration>,
        pick: Option<NodePicker<'a>>,
    ) -> CandidateSearch<'a> {
        self.take_ticket();
        let node = self.own_node.clone();
        let search = async move {
            let Some(own_node) = self.own_node.clone() else {
                return Err(CallError::Disconnected(std::mem::take(&mut self.log)));
            };
            if let Some(after) = after {
                let token = self.plan.cancellation.clone();
                tokio::select! {
                    biased;
                    () = cancelled(token.as_ref()) => {
                        return Err(CallError::Cancelled(self.log.take(&self.plan.method)));
                    }
                    () = sleep(after) => {}
                }
                // Also refreshes the state of the local service that rejected the call earlier.
                self.plan.local = own_node.serving(&self.plan.method);
            }
            let pick = pick.or_else(|| self.restart_pick());
            let found = Candidates::find(&own_node, &mut self.plan, WaitUntil::AnyCandidate).await;
            let found = self.pick(found, pick);
            let adopted = self.adopt(found);
            self.note_failure(&adopted);
            adopted.map(|()| self)
        };
        in_runtime(node, search).boxed()
    }

    /// Adopts the candidates that were found, and schedules an attempt on the first candidate.
    fn adopt(&mut self, found: Result<Candidates, NoCandidates>) -> Result<(), CallError> {
        let Some(own_node) = &self.own_node else { return Ok(()) };
        let candidates = found
            .map_err(|none| none.into_call_error(&self.plan, self.log.take(&self.plan.method)))?;
        self.plan.bridged_id = candidates.bridged_id;
        self.plan.pin_signature(own_node, &candidates.nodes);
        let order = candidates.order(own_node, &self.plan, &mut self.draw);
        match &self.order {
            None => {
                self.plan.service().inspect(|service| service.retries.deposit());
                self.failover = FailoverMachine::new(order.len(), self.plan.idempotent);
            }
            Some(_) => self.failover.recount(order.len()),
        }
        if self.plan.hedge && candidates.nodes.len() > 1 {
            let _entered = enter(Some(own_node));
            let history = self.plan.history.as_ref();
            self.hedge = history.map(|method| Box::pin(sleep(method.latency.get())));
        }
        (self.candidates, self.order, self.starts_next) = (candidates, Some(order), true);
        Ok(())
    }

    /// Makes attempts until the call completes or needs new candidates.
    pub(crate) fn poll(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &mut Context<'_>,
    ) -> Poll<NextStep> {
        loop {
            let starts = std::mem::take(&mut self.starts_next);
            if starts && let Err(error) = self.start_attempt(payload, task) {
                return Poll::Ready(NextStep::End(Err(error)));
            }
            let ended = self.poll_attempts(payload, task);
            if starts && self.plan.policy.is_keyed() {
                self.keep_order();
            }
            let next = match ended.or_else(|| self.abandon_unresponsive_node(payload).map(Err)) {
                Some(Ok(())) => {
                    if self.failover.charged() > 0 {
                        self.refund_retries(payload);
                    }
                    // The slower of two hedged attempts is not a cancelled call.
                    (self.running, self.hedged) = (None, None);
                    Some(NextStep::End(Ok(())))
                }
                Some(Err(error)) => {
                    let can_repeat = self.args.kept.is_some() || has_args(payload);
                    self.failed(*error, is_input_taken(payload), can_repeat)
                }
                None if self.hedge_is_due(task) => None,
                None => return Poll::Pending,
            };
            if let Some(next) = next {
                return Poll::Ready(next);
            }
        }
    }

    /// Refunds the call's retries to the retry budget, unless the reply is an error. That error may
    /// come from a failing dependency, whose load must not multiply along a chain of calls.
    #[cold]
    fn refund_retries(&self, payload: &mut dyn CallPayload) {
        if let Some(service) =
            self.plan.service().filter(|it| it.is_adaptive() && !payload.is_error())
        {
            service.retries.refund(self.failover.charged());
        }
    }

    /// Returns the result of a finished attempt, if any.
    fn poll_attempts(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &mut Context<'_>,
    ) -> Option<Result<(), Box<FailedAttempt>>> {
        let Self { running, hedged, plan, .. } = self;
        let mut poll = |attempt: &mut RunningAttempt| match attempt.poll(plan, payload, task) {
            Poll::Pending => None,
            Poll::Ready(Err(error)) => Some(Err(error)),
            Poll::Ready(Ok(headers)) => {
                if let Some(metadata) = &plan.metadata {
                    metadata.put(attempt.node(), headers);
                }
                Some(Ok(()))
            }
        };
        if let Some(ended) = running.as_mut().and_then(&mut poll) {
            *running = None;
            return Some(ended);
        }
        let ended = poll(hedged.as_mut()?)?;
        *hedged = None;
        Some(ended)
    }

    /// Abandons the attempt on the only candidate if that node has become unresponsive, another
    /// candidate has appeared, and the call may be retried. If there were several candidates from
    /// the start, the connection aborts the attempt instead.
    fn abandon_unresponsive_node(
        &mut self,
        payload: &dyn CallPayload,
    ) -> Option<Box<FailedAttempt>> {
        let Self { own_node, plan, candidates, running, failover, .. } = self;
        let (Some(own_node), Some(RunningAttempt::Remote(attempt))) = (own_node, &mut *running)
        else {
            return None;
        };
        let may_leave = plan.idempotent && candidates.nodes.len() == 1;
        if !may_leave || !attempt.is_node_unresponsive() || is_input_taken(payload) {
            return None;
        }
        if !failover.may_lose_another(&plan.service()?.retries) {
            return None;
        }
        plan.local = own_node.serving(&plan.method);
        let now = Candidates::now(own_node, plan).ok()?;
        now.nodes.iter().find(|node| !own_node.mesh.peer(&node.id).suspect)?;
        let failed = attempt.abandon(plan)?;
        *running = None;
        Some(failed)
    }

    /// Starts an attempt on the next candidate.
    ///
    /// # Errors
    ///
    /// Fails if the call cannot continue: no candidate or no time is left, or the arguments cannot
    /// be sent.
    fn start_attempt(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &Context<'_>,
    ) -> Result<(), CallError> {
        let began = match std::mem::take(&mut self.is_fresh) {
            true => self.plan.started,
            false => Instant::now(),
        };
        if began >= self.plan.term.deadline() {
            return Err(CallError::Deadline(self.log.take(&self.plan.method)));
        }
        let Self { own_node, plan, candidates, order, args, running, hedged, log, .. } = self;
        let next = order.as_mut().and_then(CandidateOrder::next);
        let node = next.and_then(|at| candidates.nodes.get(at));
        let (Some(own_node), Some(node)) = (own_node, node) else {
            return Err(CallError::Disconnected(log.take(&plan.method)));
        };
        // A second, relayed path to the same node is also a failover target.
        let has_other = candidates.nodes.len() > 1
            || self.repick.as_ref().is_some_and(|pick| pick.has_others)
            || own_node.mesh.has_relayed_path(&node.id);
        // Abandoning the last node when it stalls would only fail the call.
        let stays = self.failover.is_on_last_node() && !own_node.mesh.peer(&node.id).suspect;
        let can_fail_over = has_other && !stays;
        let keeps_args = plan.hedge;
        let options =
            AttemptOptions { began, keeps_args, can_fail_over, moved: None, task: Some(task) };
        match RunningAttempt::start(Some(own_node), plan, node, (args, payload), options) {
            Ok(attempt) => {
                match running {
                    None => *running = Some(attempt),
                    Some(_) => *hedged = Some(Box::new(attempt)),
                }
                Ok(())
            }
            // A hedged attempt that cannot be sent does not abort the first attempt.
            Err(_) if running.is_some() || hedged.is_some() => Ok(()),
            Err(reason) => {
                let mut unsent = plan.unsent(Some(own_node), reason);
                unsent.prepend(log.take(&plan.method));
                Err(CallError::Protocol(unsent))
            }
        }
    }

    /// Whether to start a hedged attempt alongside the slow attempt.
    fn hedge_is_due(&mut self, task: &mut Context<'_>) -> bool {
        let (Some(timer), Some(own_node)) = (&mut self.hedge, &self.own_node) else { return false };
        if !self.failover.has_next() || timer.poll_unpin(task).is_pending() {
            return false;
        }
        self.hedge = None;
        self.starts_next =
            self.plan.service().is_some_and(|service| self.failover.hedge(&service.retries));
        if self.starts_next {
            counters::count(counters::HEDGES, &own_node.name);
        }
        self.starts_next
    }

    /// Handles a failed attempt. Returns `None` if the call continues with another attempt. That is
    /// impossible once a node has read from the caller's stream, or a local handler has consumed
    /// the only copy of the arguments.
    fn failed(
        &mut self,
        mut error: FailedAttempt,
        is_input_taken: bool,
        can_repeat: bool,
    ) -> Option<NextStep> {
        self.plan.method.explain(&mut error.attempt.outcome);
        if is_input_taken {
            // Only the handler reads the input, so the method must have run.
            error.attempt.executed = Executed::Yes;
        }
        let is_waiting = self.running.is_some() || self.hedged.is_some();
        if !is_waiting || error.term.deadline() > self.plan.term.deadline() {
            // The next attempt inherits the extended deadline and the count of extensions used.
            self.plan.term = error.term;
        }
        // The decision of the actor's node is final, because no other node would run the call.
        let is_open = |retry: &RetryFacts| retry.again || !self.plan.policy.is_keyed();
        let retry = error.retry.filter(is_open);
        let Some(failed) = retry.filter(|_| can_repeat && !is_input_taken) else {
            let running = self.running.iter().chain(self.hedged.as_deref());
            running.for_each(|attempt| self.log.push(attempt.cancelled_entry()));
            return Some(self.end(error));
        };
        if self.order.is_none() {
            self.find_other_candidates();
        }
        if !is_waiting {
            self.pick_again_after(failed);
            self.fail_over_to_bridges_after(failed);
        }
        let Self { own_node: Some(own_node), plan, candidates, draw, failover, .. } = self else {
            return Some(self.end(error));
        };
        let Some(service) = plan.service() else { return Some(self.end(error)) };
        let rng = &mut draw.get_or_insert_with(|| candidates.draw(own_node, plan)).rng;
        let remaining = plan.remaining();
        let step = failover.after_failure(failed, is_waiting, remaining, &service.retries, rng);
        if let Some(RetryDecision::TryNext | RetryDecision::StartOver { .. }) = step {
            counters::count(counters::RETRIES, &own_node.name);
        }
        let next = match step {
            Some(RetryDecision::GiveUp) => {
                if failover.lacks_budget() {
                    self.log.set_lacks_budget();
                }
                if failover.has_lost_too_many() {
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
                return Some(self.end(error));
            }
            None => None,
            Some(RetryDecision::TryNext) if failed.lost && !is_waiting => Some(NextStep::Confirm),
            Some(RetryDecision::TryNext) => {
                self.starts_next = true;
                None
            }
            Some(RetryDecision::StartOver { after }) => Some(NextStep::StartOver(after)),
        };
        self.plan.recorder().inspect(|recorder| recorder.unanswered(&error.attempt));
        self.log.push(error.attempt);
        next
    }

    /// Finds the other candidates after the local service has rejected the call. An attempt on any
    /// of them counts as an ordinary retry.
    fn find_other_candidates(&mut self) {
        let Self { own_node, plan, draw, .. } = self;
        let for_others = matches!(plan.targets, TargetFilter::AnyNode | TargetFilter::Selector(_));
        let Some(own_node) = own_node.as_ref().filter(|_| for_others) else { return };
        plan.service().inspect(|service| service.retries.deposit());
        let others = Candidates::now(own_node, plan).unwrap_or_default();
        plan.bridged_id = others.bridged_id;
        plan.pin_signature(own_node, &others.nodes);
        let order = others.order(own_node, plan, draw);
        self.failover = FailoverMachine::new(order.len() + 1, plan.idempotent);
        (self.candidates, self.order) = (others, Some(order));
    }

    /// Records a failure in the node's failed-call log, for operators.
    pub(crate) fn note_failure(&self, ended: &Result<(), CallError>) {
        if let (Err(error), Some(own_node)) = (ended, &self.own_node) {
            own_node.failed_calls.note(self.plan.method.names(), error);
            self.plan.recorder().inspect(|recorder| recorder.failed(error));
        }
    }

    /// Fails the call with this attempt's error.
    fn end(&mut self, error: FailedAttempt) -> NextStep {
        let log = self.log.take(&self.plan.method);
        (self.running, self.hedged) = (None, None);
        NextStep::End(Err(error.into_call_error(&self.plan.method, log)))
    }
}

impl Drop for CallDriver {
    fn drop(&mut self) {
        if let Some(attempt) = self.running.as_ref().or(self.hedged.as_deref())
            && let Some(recorder) = self.plan.recorder()
        {
            let node = attempt.node();
            recorder.cancelled(Some((node.id, &node.name)));
        }
    }
}
