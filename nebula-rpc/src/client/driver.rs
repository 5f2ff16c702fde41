//! Drives a unicast call: makes an attempt on the next candidate, then retries, fails over or
//! finishes, depending on the result.
//!
//! The call's [`Route`] makes those decisions. Dropping the driver cancels
//! the attempts in flight.

mod confirm;
mod failure;
mod fallback;
mod order;
mod repick;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use self::failure::{NotStarted, have_others_declined};
use crate::client::attempt::RunningAttempt;
use crate::client::attempt::local::{LocalAttempt, LocalStart};
use crate::client::attempt::remote::AttemptOptions;
use crate::client::calling_node::{CallingNode, enter, in_runtime};
use crate::client::candidates::{Candidates, NoCandidates, cancelled};
use crate::client::counters;
use crate::client::encoded_args::{EncodedArgs, has_args, is_input_taken};
use crate::client::error::CallError;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::failed::FailedAttempt;
use crate::client::peers;
use crate::client::picker::{NodePicker, RepeatedPick};
use crate::client::plan::CallPlan;
use crate::client::roster::{CallRoster, JOIN_TIMEOUT};
use crate::payload::streams::input::InputSlot;
use crate::payload::values::CallPayload;
use crate::routing::route::Route;
use crate::service::sequencer::Ticket;
use crate::service::served::ServedService;

/// A call from its first poll to its completion.
pub(crate) struct CallDriver {
    /// `None` for a client without a node, which holds its service directly.
    local_node: Option<Arc<CallingNode>>,
    plan: CallPlan,
    candidates: Candidates,
    /// Has not begun while only the local service has been tried.
    route: Route,
    /// Finds another candidate while the running attempt waits for its dial.
    dial_race: Option<BoxFuture<'static, Option<usize>>>,
    /// The call's pick closure, if it can run again.
    repick: Option<Box<RepeatedPick>>,
    /// Makes later calls to the same actor wait.
    sequencer_ticket: Option<Box<Ticket>>,
    args: EncodedArgs,
    /// The caller's stream, which a local attempt takes out of the payload.
    input: Option<Arc<dyn InputSlot>>,
    log: AttemptLog,
    /// The attempt in flight.
    running: Option<RunningAttempt>,
    /// The concurrent hedged attempt. Boxed, because few calls have one.
    hedged: Option<Box<RunningAttempt>>,
    /// The timer after which a slow attempt is hedged; `None` once it has fired.
    hedge_timer: Option<Pin<Box<Sleep>>>,
    /// Whether to try the next candidate now.
    should_start_next: bool,
    /// Hardly any time has passed since the call began, so the clock is not read again.
    is_just_started: bool,
}

/// The next step of a call with no attempt in flight.
pub(crate) enum NextStep {
    /// The call has finished. On success, the reply is in the payload.
    Finished(Result<(), CallError>),
    /// Look up the candidates again after this backoff.
    NewRound(Duration),
    /// A node was lost, or this process was frozen: find out which candidates are alive.
    PingCandidates,
}

/// Resolves with the driver of a call when its candidates are known.
pub(crate) type CandidateSearch<'a> = BoxFuture<'a, Result<Box<CallDriver>, CallError>>;

impl CallDriver {
    /// Creates the driver of a call that has no candidates yet.
    pub(crate) fn new(local_node: Option<Arc<CallingNode>>, plan: CallPlan) -> Box<Self> {
        let route = Route::new(plan.idempotent);
        Box::new(Self {
            local_node,
            plan,
            candidates: Candidates::default(),
            route,
            dial_race: None,
            repick: None,
            sequencer_ticket: None,
            args: EncodedArgs::default(),
            input: None,
            log: AttemptLog::default(),
            running: None,
            hedged: None,
            hedge_timer: None,
            should_start_next: false,
            is_just_started: false,
        })
    }

    /// Creates the driver of a call that begins with the local service, resuming from `start`.
    pub(crate) fn local(
        plan: CallPlan,
        served: Arc<ServedService>,
        local_node: Option<Arc<CallingNode>>,
        start: LocalStart,
        payload: &mut dyn CallPayload,
    ) -> Box<Self> {
        let mut driver = Self::new(local_node, plan);
        driver.keep_input(payload);
        let Self { local_node, plan, .. } = &*driver;
        let attempt =
            LocalAttempt::new(local_node.clone(), served, plan, plan.started, start, payload);
        driver.running = Some(RunningAttempt::Local(attempt));
        driver
    }

    /// Adopts the candidates, filtered by `pick`, if they are already known. Returns `false` if the
    /// call must [search](Self::search) for them.
    pub(crate) fn use_known_candidates(
        &mut self,
        pick: &mut Option<NodePicker<'_>>,
    ) -> Result<bool, CallError> {
        let Some(local_node) = &self.local_node else { return Ok(false) };
        let Some(found) = Candidates::try_find(local_node, &self.plan) else { return Ok(false) };
        if self.plan.failover_if.is_some() && self.members_due_at(&found).is_some() {
            return Ok(false);
        }
        // The application's closure may take arbitrarily long.
        self.is_just_started = pick.is_none();
        let found = self.pick(found, pick.take());
        self.use_candidates(found).map(|()| true)
    }

    /// Sleeps for `backoff`, if it is set, and then finds the candidates.
    pub(crate) fn search<'a>(
        mut self: Box<Self>,
        backoff: Option<Duration>,
        pick: Option<NodePicker<'a>>,
    ) -> CandidateSearch<'a> {
        self.take_ticket();
        let node = self.local_node.clone();
        let search = async move {
            let Some(local_node) = self.local_node.clone() else {
                return Err(CallError::Disconnected(self.end_attempts()));
            };
            if let Some(backoff) = backoff {
                let token = self.plan.cancellation.clone();
                tokio::select! {
                    biased;
                    () = cancelled(token.as_ref()) => {
                        return Err(CallError::Cancelled(self.end_attempts()));
                    }
                    () = sleep(backoff) => {}
                }
                // Also refreshes the state of the local service that rejected the call earlier.
                self.plan.local = local_node.local_service_for(&self.plan.method);
            }
            let pick = pick.or_else(|| self.restart_pick());
            let limit = Instant::now() + self.plan.remaining() / 2;
            let found = loop {
                let revision = local_node.live.revision();
                let found = Candidates::find(&local_node, &mut self.plan).await;
                let due_at =
                    self.plan.failover_if.as_ref().and_then(|_| self.members_due_at(&found));
                let Some(until) = due_at.map(|at| at.min(limit)).filter(|at| *at > Instant::now())
                else {
                    break found;
                };
                // After the timeout, the next round takes the candidates as they are.
                let _ = timeout_at(until, local_node.live.changed_since(revision)).await;
            };
            let found = self.pick(found, pick);
            let adopted = self.use_candidates(found);
            self.record_failure(&adopted);
            adopted.map(|()| self)
        };
        in_runtime(node, search).boxed()
    }

    /// Until when `failover_if` waits for members that this node is still learning of.
    #[cold]
    fn members_due_at(&self, found: &Result<Candidates, NoCandidates>) -> Option<Instant> {
        let found = found.as_ref().ok().filter(|found| found.route.is_none())?;
        let local_node = self.local_node.as_deref()?;
        let roster = CallRoster::for_unicast(local_node, &self.plan, &found.nodes)?;
        let CallingNode { mesh, live, .. } = local_node;
        let is_joining = mesh.view().nodes().len() > 1 && !live.has_synced(mesh);
        let synced_at =
            is_joining.then(|| live.joined_at().unwrap_or(self.plan.started) + JOIN_TIMEOUT);
        roster.settles_at().max(synced_at).filter(|at| *at > Instant::now())
    }

    /// Adopts the candidates that were found, and schedules an attempt, unless the route must
    /// [ping](Self::ping_candidates) a candidate first.
    fn use_candidates(&mut self, found: Result<Candidates, NoCandidates>) -> Result<(), CallError> {
        let candidates = found.map_err(|no_candidates| {
            let log = self.end_attempts();
            no_candidates.into_call_error(&self.plan, log)
        })?;
        let must_ping = if self.route.has_begun() {
            self.must_ping_after_loss() && candidates.nodes.len() > 1
        } else {
            self.plan.router().is_some_and(|it| Route::must_ping_first(it, self.plan.started))
        };
        self.should_start_next = !must_ping || self.plan.policy.is_keyed();
        self.is_just_started &= self.should_start_next;
        self.begin_round(candidates);
        if self.plan.hedge && self.candidates.nodes.len() > 1 {
            let _entered = enter(self.local_node.as_deref());
            let history = self.plan.history.as_ref();
            self.hedge_timer = history.map(|method| Box::pin(sleep(method.latency.get())));
        }
        Ok(())
    }

    fn begin_round(&mut self, candidates: Candidates) {
        let Self { local_node: Some(local_node), plan, route, .. } = self else { return };
        plan.via.route.clone_from(&candidates.route);
        plan.pin_signature(local_node, &candidates.nodes);
        route.failover.idempotent = plan.idempotent;
        if let Some(providers) = candidates.providers(Some(local_node), plan) {
            route.begin_round(&providers, plan.started);
        }
        self.candidates = candidates;
    }

    /// Makes attempts until the call completes or needs new candidates.
    pub(crate) fn poll(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<NextStep> {
        loop {
            let starts_attempt = std::mem::take(&mut self.should_start_next);
            if starts_attempt
                && let Err(reason) = self.start_attempt(payload, cx)
                // A hedged attempt that cannot start does not abort the one in flight.
                && !self.has_attempt_in_flight()
            {
                return Poll::Ready(NextStep::Finished(Err(self.not_started(reason))));
            }
            let result = self.poll_attempts(payload, cx);
            if starts_attempt && self.plan.policy.is_keyed() {
                self.keep_order();
            }
            let next = match result.or_else(|| self.abandon_unresponsive_node(payload).map(Err)) {
                Some(Ok(())) => {
                    if self.route.failover.charged() > 0 && !payload.is_error() {
                        self.plan.router().inspect(|router| self.route.refund(router));
                    }
                    // The slower of two hedged attempts is not a cancelled call.
                    self.running = None;
                    self.hedged = None;
                    Some(NextStep::Finished(Ok(())))
                }
                Some(Err(error)) => {
                    if let Some(input) = &self.input {
                        self.log.set_input_awaited(input.progress().is_awaited());
                    }
                    let can_resend = self.args.retained.is_some() || has_args(payload);
                    self.handle_failure(*error, is_input_taken(payload), can_resend)
                }
                None if !self.has_attempt_in_flight() => Some(NextStep::PingCandidates),
                None if self.abandon_if_dial_race_lost(cx) || self.hedge_is_due(cx) => None,
                None => return Poll::Pending,
            };
            if let Some(next) = next {
                return Poll::Ready(next);
            }
        }
    }

    /// Returns the result of a finished attempt, if any.
    fn poll_attempts(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Option<Result<(), Box<FailedAttempt>>> {
        let Self { local_node, running, hedged, plan, candidates, repick, log, .. } = self;
        let mut poll = |attempt: &mut RunningAttempt| match attempt.poll(plan, payload, cx) {
            Poll::Pending => None,
            Poll::Ready(Err(error)) => Some(Err(error)),
            Poll::Ready(Ok(headers)) => {
                if let Some(predicate) = &plan.failover_if
                    && !have_others_declined(
                        &attempt.node(),
                        (local_node.as_deref(), plan),
                        candidates,
                        repick.as_deref(),
                        log,
                    )
                    && predicate.discard_if_declined(payload)
                {
                    return Some(Err(FailedAttempt::declined(
                        attempt.cancelled_entry(),
                        plan.time_budget,
                    )));
                }
                if let Some(metadata) = &plan.metadata {
                    metadata.put(attempt.node(), headers);
                }
                Some(Ok(()))
            }
        };
        if let Some(result) = running.as_mut().and_then(&mut poll) {
            *running = None;
            return Some(result);
        }
        let result = poll(hedged.as_mut()?)?;
        *hedged = None;
        Some(result)
    }

    /// Starts an attempt on the next candidate.
    fn start_attempt(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &Context<'_>,
    ) -> Result<(), NotStarted> {
        self.keep_input(payload);
        let began = if std::mem::take(&mut self.is_just_started) {
            self.plan.started
        } else {
            Instant::now()
        };
        if began >= self.plan.time_budget.deadline() {
            return Err(NotStarted::NoTime);
        }
        let Self { local_node, plan, candidates, route, args, running, hedged, .. } = self;
        let next = candidates.providers(local_node.as_deref(), plan).and_then(|it| route.next(&it));
        let node = next.and_then(|index| candidates.nodes.get(index));
        let (Some(local_node), Some(node)) = (local_node, node) else {
            return Err(NotStarted::NoCandidate);
        };
        // A second, relayed path to the same node is also a failover target, and so is whatever a
        // proxy lists when it is asked again.
        let has_other_target = candidates.nodes.len() > 1
            || plan.via.is_exclusive()
            || self.repick.as_ref().is_some_and(|pick| pick.has_untried)
            || local_node.mesh.has_relayed_path(&node.id);
        // Abandoning the last node when it stalls would only fail the call.
        let is_last_resort =
            route.failover.is_next_loss_fatal() && !local_node.mesh.peer(&node.id).suspect;
        let can_fail_over = has_other_target && !is_last_resort;
        let retains_args = plan.hedge || plan.failover_if.is_some();
        let may_race = running.is_none() && hedged.is_none() && !plan.policy.is_keyed();
        self.dial_race = may_race
            .then(|| peers::race_dial(&local_node.mesh, route, plan.time_budget.deadline()))
            .flatten();
        let is_raced = self.dial_race.is_some();
        let options = AttemptOptions {
            began,
            retains_args,
            can_fail_over,
            is_raced,
            extension: None,
            task: Some(task),
        };
        let attempt = RunningAttempt::start(Some(local_node), plan, node, (args, payload), options)
            .map_err(|reason| NotStarted::Unsent(plan.unsent_log(Some(local_node), reason)))?;
        match running {
            None => *running = Some(attempt),
            Some(_) => *hedged = Some(Box::new(attempt)),
        }
        Ok(())
    }

    #[inline]
    fn keep_input(&mut self, payload: &dyn CallPayload) {
        if self.plan.streams.is_some() {
            self.input = payload.input();
        }
    }

    #[inline]
    fn has_attempt_in_flight(&self) -> bool {
        self.running.is_some() || self.hedged.is_some()
    }

    /// Whether to start a hedged attempt alongside the slow attempt.
    fn hedge_is_due(&mut self, cx: &mut Context<'_>) -> bool {
        let (Some(timer), Some(local_node)) = (&mut self.hedge_timer, &self.local_node) else {
            return false;
        };
        if !self.route.has_next() || timer.poll_unpin(cx).is_pending() {
            return false;
        }
        self.hedge_timer = None;
        // The first attempt may outlive the call's deadline, if its handler has extended it.
        self.should_start_next = Instant::now() < self.plan.time_budget.deadline()
            && (self.candidates.providers(Some(local_node), &self.plan))
                .is_some_and(|providers| self.route.hedge(&providers));
        if self.should_start_next {
            counters::increment(counters::HEDGES, &local_node.name);
        }
        self.should_start_next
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
