//! Drives a unicast call, a cast or a forwarded call: makes an attempt on the next candidate, then retries, fails over or
//! finishes, depending on the result.
//!
//! The call's [`Route`] and [`Race`](crate::call::routing::race::Race) make those decisions. Dropping the
//! driver cancels the attempts in flight.
//!
//! The call's future alternates between two steps:
//!
//! 1. `use_known_candidates`, or `search` if the call must wait, finds the candidates. That begins
//!    a *round*, one pass over them in the order of the route.
//! 2. `poll` makes attempts until the call finishes or needs a new round.
//!
//! At most two attempts are in flight. The second is a *hedge* if the first is slow and the caller
//! asked for hedging, or a *rival* if the first is *stalled*, which means that its node is
//! unresponsive.

mod cast;
mod failure;
#[cfg(any(feature = "bridges", feature = "fleets"))]
mod forwarded;
mod order;
mod rounds;

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::{DeadlineBudget, Progress};
use tokio::time::{Instant, sleep};

use self::failure::NotStarted;
use crate::call::attempt::RunningAttempt;
use crate::call::attempt::local::{LocalAttempt, LocalStart};
use crate::call::attempt::remote::AttemptOptions;
use crate::call::candidates::{Candidates, NoCandidates, cancelled};
use crate::call::encoding::encoded_args::Arguments;
use crate::call::encoding::encoded_args::{EncodedArgs, has_args, is_input_taken};
use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::options::picker::{NodePicker, RepeatedPick};
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::calling_node::{CallingNode, enter, in_runtime};
use crate::call::plan::outgoing::{CastStep, OutgoingCall};
use crate::call::providers::peers::Racer;
use crate::call::routing::race::{Attempts, InFlight, State, Step};
use crate::call::routing::route::Route;
use crate::contract::payload::streams::input::InputSlot;
use crate::contract::payload::values::CallPayload;
use crate::serve::admission::sequencer::Ticket;
use crate::serve::served::ServedService;

/// A call from its first poll to its completion.
pub(crate) struct CallDriver {
    call: OutgoingCall,
    candidates: Candidates,
    /// The order of the candidates, and the retries so far. It has not begun while only the local
    /// service has been tried.
    route: Route,
    /// Drives the sans-I/O `Race` with its timers and pings.
    racer: Racer,
    /// Asks the proxy for the candidates while an attempt is stalled.
    lookup: Option<BoxFuture<'static, Result<Candidates, NoCandidates>>>,
    /// The call's pick closure, if it can run again.
    repick: Option<Box<RepeatedPick>>,
    /// Makes later calls to the same actor wait.
    sequencer_ticket: Option<Box<Ticket>>,
    /// Whether the next round first waits until the earlier calls to that actor have ended.
    awaits_earlier_replies: bool,
    args: EncodedArgs,
    /// The caller's stream, which a local attempt takes out of the payload.
    input: Option<Arc<dyn InputSlot>>,
    log: AttemptLog,
    /// The oldest attempt in flight.
    running: Option<RunningAttempt>,
    /// The hedge or rival that was added alongside `running`. Boxed, because few calls have one.
    hedged: Option<Box<RunningAttempt>>,
    /// The final error of a rival, held back while the stalled attempt is in flight. The call fails
    /// with this error unless the stalled attempt replies after all.
    verdict: Option<Box<FailedAttempt>>,
    /// Whether the call has not waited since it began. Its first attempt then uses `call.started`
    /// as its own start, which saves reading the clock.
    is_just_started: bool,
    /// Whether the last poll has sent the only attempt, and left nothing to do before its response.
    pub(in crate::call) is_parked: bool,
}

/// The next step of a call with no attempt in flight.
pub(crate) enum NextStep {
    /// The call has finished. On success, the reply is in the payload.
    Finished(Result<(), CallError>),
    /// Look up the candidates again, after this backoff if there is one.
    NewRound(Option<Duration>),
}

/// Resolves with the driver of a call when its candidates are known.
pub(crate) type CandidateSearch<'a> = BoxFuture<'a, Result<Box<CallDriver>, CallError>>;

impl CallDriver {
    /// Creates the driver of a call that has no candidates yet.
    #[inline(always)]
    pub(crate) fn new(call: OutgoingCall) -> Box<Self> {
        let route = Route::new(call.idempotent);
        Box::new(Self {
            call,
            candidates: Candidates::default(),
            route,
            racer: Racer::default(),
            lookup: None,
            repick: None,
            sequencer_ticket: None,
            awaits_earlier_replies: false,
            args: EncodedArgs::default(),
            input: None,
            log: AttemptLog::default(),
            running: None,
            hedged: None,
            verdict: None,
            is_just_started: false,
            is_parked: false,
        })
    }

    /// Creates the driver of a call that begins with the local service, resuming from `start`.
    pub(crate) fn local(
        call: OutgoingCall,
        served: Arc<ServedService>,
        start: LocalStart,
        payload: &mut dyn CallPayload,
    ) -> Box<Self> {
        let mut driver = Self::new(call);
        driver.keep_input(payload);

        let attempt = LocalAttempt::new(served, &driver.call, driver.call.started, start, payload);
        driver.running = Some(RunningAttempt::Local(attempt));
        driver
    }

    /// Adopts the candidates, filtered by `pick`, if they are already known. Returns `false` if the
    /// call must [search](Self::search) for them.
    pub(crate) fn use_known_candidates(
        &mut self,
        pick: &mut Option<NodePicker<'_>>,
    ) -> Result<bool, CallError> {
        let Some(local_node) = &self.call.local_node else { return Ok(false) };
        let Some(mut found) = Candidates::try_find(local_node, &self.call) else {
            return Ok(false);
        };

        // Only a search can wait: for the members that `failover_if` needs, or for the description
        // that explains an incompatible signature.
        if Candidates::members_due_at(&found, local_node, &self.call).is_some() {
            return Ok(false);
        }
        if let Err(NoCandidates::Incompatible(_, theirs)) = &found
            && let Some(ours) = self.call.method.info()
            && local_node.signature_changes.is_due(ours, *theirs)
        {
            return Ok(false);
        }

        // The application's closure may take arbitrarily long.
        self.is_just_started = pick.is_none();
        if let Some(picker) = pick {
            let node = Arc::clone(local_node);
            found = found.and_then(|found| found.pick(&node, &mut self.call, picker));
            if found.as_ref().is_err_and(|why| {
                Candidates::provider_may_appear(&node, &self.call, &node.mesh.view(), why)
            }) {
                return Ok(false);
            }
            self.repick = pick.take().and_then(NodePicker::into_repeated);
        }
        self.use_candidates(found).map(|()| true)
    }

    /// Sleeps for `backoff`, if it is set, and then finds the candidates.
    pub(crate) fn search<'a>(
        mut self: Box<Self>,
        backoff: Option<Duration>,
        pick: Option<NodePicker<'a>>,
    ) -> CandidateSearch<'a> {
        self.take_ticket();
        let node = self.call.local_node.clone();
        let search = async move {
            let Some(local_node) = self.call.local_node.clone() else {
                return Err(CallError::Disconnected(self.end_attempts()));
            };

            if std::mem::take(&mut self.awaits_earlier_replies) {
                // As in `would_overtake`, only a call with streams also waits for a stalled call.
                match self.call.streams {
                    None => self.wait_for_turn(Ticket::poll_oldest_or_stalled).await?,
                    Some(_) => self.wait_for_turn(Ticket::poll_oldest).await?,
                }
            }
            if let Some(backoff) = backoff {
                let token = self.call.cancellation.clone();
                tokio::select! {
                    biased;
                    () = cancelled(token.as_ref()) => {
                        return Err(CallError::Cancelled(self.end_attempts()));
                    }
                    () = sleep(backoff) => {}
                }
                // Also refreshes the state of the local service that rejected the call earlier.
                self.call.refresh_local();
            }

            // In a later round, a closure that can run again starts over with all providers.
            let pick = pick.or_else(|| Some(self.repick.take()?.restart(&mut self.call)));
            let found = if self.call.is_forwarded() {
                Ok(self.candidates.clone())
            } else if let Some(mut picker) = pick {
                let found = Candidates::find_and_pick(&local_node, &mut self.call, &mut picker);
                let found = found.boxed().await;
                self.repick = picker.into_repeated();
                found
            } else {
                Candidates::find_settled(&local_node, &mut self.call).await
            };

            // The call is about to fail. Its error should say how the signatures differ.
            if let Err(NoCandidates::Incompatible(node, theirs)) = &found
                && let Some(ours) = self.call.method.info()
            {
                let CallingNode { mesh, signature_changes, .. } = &*local_node;
                let remaining = self.call.remaining();
                signature_changes.fetch(mesh, ours, node.id, *theirs, remaining).boxed().await;
            }

            let adopted = self.use_candidates(found);
            self.record_failure(&adopted);
            adopted.map(|()| self)
        };
        in_runtime(node, search).boxed()
    }

    /// Begins a round with the candidates that were found, while no attempt is in flight.
    fn use_candidates(&mut self, found: Result<Candidates, NoCandidates>) -> Result<(), CallError> {
        let candidates = found.map_err(|no_candidates| {
            let mut log = self.end_attempts();
            if let NoCandidates::Incompatible(_, theirs) = &no_candidates
                && let Some((node, ours)) =
                    self.call.local_node.as_ref().zip(self.call.method.info())
            {
                log.set_signature_change(node.signature_changes.get(ours, *theirs));
            }
            no_candidates.into_call_error(&self.call, log)
        })?;

        self.adopt(candidates);
        let Self { call, candidates, route, racer, .. } = self;
        if let Some(providers) = candidates.providers(call) {
            racer.race_mut().begin_round(route, &providers, call.started);
        }
        // In any other state, the call waits before its first attempt.
        self.is_just_started &= racer.race().state() == State::Starting;

        if let (Some(rules), Some(node), None) =
            (&call.routing, &call.local_node, &candidates.route)
        {
            rules.check_gauge(node, call.method.names().0, &candidates.nodes);
        }

        if let Some(delay) = call.hedge_delay(&candidates.nodes) {
            let _entered = enter(call.local_node.as_deref());
            racer.hedge_after(delay);
        }
        Ok(())
    }

    /// Begins a round with new candidates. Unlike `use_candidates`, leaves the race in its state,
    /// because an attempt may be in flight.
    fn begin_round(&mut self, candidates: Candidates) {
        self.adopt(candidates);
        if let Some(providers) = self.candidates.providers(&self.call) {
            self.route.begin_round(&providers, self.call.started);
        }
    }

    /// Stores the candidates, which decide whether a call by name is idempotent.
    #[inline]
    fn adopt(&mut self, candidates: Candidates) {
        self.call.pin_signature(&candidates.nodes, candidates.route.as_ref());
        self.route.failover.idempotent = self.call.idempotent;
        self.candidates = candidates;
    }

    /// Makes attempts until the call completes or needs new candidates.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<NextStep> {
        self.poll_with(payload, &mut |_, _| {}, cx)
    }

    /// Like [`poll`](Self::poll). `restrict` sees each failed attempt and what is still in flight, and
    /// may forbid a retry.
    pub(crate) fn poll_with(
        &mut self,
        payload: &mut dyn CallPayload,
        restrict: &mut dyn FnMut(&mut FailedAttempt, InFlight),
        cx: &mut Context<'_>,
    ) -> Poll<NextStep> {
        // Whether the previous iteration has started an attempt.
        let mut has_started = false;
        self.is_parked = false;
        loop {
            let result = self.poll_attempts(payload, cx);
            if self.call.policy.is_pinned() {
                self.keep_order(std::mem::take(&mut has_started));
            }

            // `None` means that the call continues with another iteration.
            let next = match result {
                Some(Ok(())) => Some(self.succeed(payload)),
                Some(Err(mut error)) => {
                    restrict(&mut error, self.in_flight());
                    self.handle_failure(*error, payload)
                }
                None => match ready!(self.poll_race(payload, cx)) {
                    // The local service needs no request to grant a window.
                    Step::Start { index: Some(index), .. }
                        if self.call.cast == Some(CastStep::Ask)
                            && self.candidates.local_index == Some(index) =>
                    {
                        Some(NextStep::Finished(Ok(())))
                    }
                    // Pinned calls must stay in order, so this call first waits for its turn.
                    Step::Start { index, .. } if self.would_overtake(index, cx) => {
                        self.awaits_earlier_replies = true;
                        self.is_just_started = false;
                        Some(NextStep::NewRound(None))
                    }
                    Step::Start { index, replaces } => {
                        if replaces {
                            self.drop_newest_attempt();
                        }
                        has_started = true;

                        match self.start_attempt(index, payload, cx) {
                            Err(reason) if self.running.is_none() => Some(self.not_started(reason)),
                            Ok(()) if self.awaits_only_reply() => return Poll::Pending,
                            // An attempt that cannot start does not abort the one in flight.
                            _ => None,
                        }
                    }
                    Step::Refresh { is_new_round } => ready!(self.poll_refresh(is_new_round, cx)),
                },
            };
            if let Some(next) = next {
                return Poll::Ready(next);
            }
        }
    }

    /// Whether the attempt that has just started is the call's only one, and nothing but its
    /// connection can move the call on. The call then needs no further step before its reply.
    #[inline]
    fn awaits_only_reply(&mut self) -> bool {
        let is_usual = self.hedged.is_none()
            && self.call.hedge.is_none()
            && !self.call.policy.is_pinned()
            && self.racer.race().state() == State::Running;
        let Some(RunningAttempt::Remote(attempt)) = &mut self.running else { return false };
        self.is_parked = is_usual && attempt.park();
        self.is_parked
    }

    /// Cancels the newest attempt, and logs it unless it has sent nothing.
    #[cold]
    fn drop_newest_attempt(&mut self) {
        let newest = self.hedged.take().map(|attempt| *attempt).or_else(|| self.running.take());
        let is_sent =
            |attempt: &RunningAttempt| !matches!(attempt.progress(), (_, Progress::Unsent));
        let Some(mut attempt) = newest.filter(is_sent) else { return };

        // The method may have run there.
        self.log.push(attempt.cancelled_entry(&self.call));
        attempt.report_if_unresponsive(&self.call);
    }

    fn succeed(&mut self, payload: &mut dyn CallPayload) -> NextStep {
        // If the slower of two attempts stayed in `running`, `Drop` would record the call as
        // cancelled.
        if let Some(loser) = &mut self.running {
            loser.report_if_unresponsive(&self.call);
            self.running = None;
        }

        // A call that has succeeded gets back what its retries took from the retry budget.
        if self.route.failover.charged() > 0 && !payload.is_error() {
            self.call.router().inspect(|router| self.route.refund(router));
        }
        NextStep::Finished(Ok(()))
    }

    #[inline]
    fn in_flight(&self) -> InFlight {
        let attempts = self.running.iter().chain(self.hedged.as_deref());
        InFlight::new(attempts.map(RunningAttempt::progress))
    }

    /// Resolves when the race needs an attempt or new candidates.
    #[inline]
    fn poll_race(&mut self, payload: &mut dyn CallPayload, cx: &mut Context<'_>) -> Poll<Step> {
        let in_flight = self.in_flight();
        let may_hedge = in_flight.is_healthy() && self.hedged.is_none();
        if may_hedge && self.racer.poll_hedge(&self.route, cx) {
            self.schedule_hedge();
        }

        let is_stalled = matches!(in_flight, InFlight::Stalled { .. });
        let may_add_rival = is_stalled && self.prepare_rival(payload);

        // A client without a node has only its one attempt to wait for.
        let Self { call, candidates, route, racer, .. } = self;
        let (Some(local_node), Some(providers)) = (&call.local_node, candidates.providers(call))
        else {
            return Poll::Pending;
        };

        // An attempt in flight watches the cancellation itself. Otherwise it is checked here: a
        // start without a candidate leads to `not_started`, which fails the call as cancelled.
        if in_flight == InFlight::None && racer.is_cancelled(call.cancellation.as_ref(), cx) {
            return Poll::Ready(Step::Start { index: None, replaces: false });
        }

        let deadline = call.time_budget.deadline();
        let attempts = Attempts { in_flight, can_be_resent: may_add_rival };
        let _entered = racer.needs_runtime(in_flight).then(|| enter(Some(local_node)));
        let step = racer.poll(&local_node.mesh, deadline, route, &providers, attempts, cx);

        // A pending lookup is dropped unless the race still wants a refresh. Any other step beside
        // a stalled attempt starts its rival, which counts as a retry.
        match step {
            Poll::Ready(Step::Refresh { .. }) => return step,
            Poll::Ready(_) if is_stalled => call.recorder().retried(),
            _ => {}
        }
        self.lookup = None;
        step
    }

    /// Returns whether the stalled attempt may get a rival. If so, copies that attempt's possibly
    /// extended deadline into the call, from which the rival inherits it.
    fn prepare_rival(&mut self, payload: &mut dyn CallPayload) -> bool {
        let may_add_rival = self.verdict.is_none() && self.can_resend(payload);
        if may_add_rival && let Some(RunningAttempt::Remote(attempt)) = &self.running {
            self.call.time_budget = attempt.time_budget();
        }
        may_add_rival
    }

    /// Makes the race's next step a hedged attempt, if the deadline and the retry budget allow one.
    #[cold]
    fn schedule_hedge(&mut self) {
        let Self { running: Some(first), call, .. } = self else { return };

        // If the first handler has extended the call, the hedge gets a timeout and extensions of its
        // own. Its handler would otherwise fail to extend, and that error would be the first reply.
        let budget = call.time_budget;
        let now = Instant::now();
        // No extension can move the deadline past `latest`.
        let latest = budget.deadline() + budget.room();
        let timeout = budget.deadline() - call.started;
        let deadline = first.deadline().min(now + timeout);
        if budget.deadline() < deadline && deadline < latest {
            call.time_budget =
                DeadlineBudget::new(deadline, latest - deadline, budget.extensions());
        }

        if now < call.time_budget.deadline()
            && let Some(providers) = self.candidates.providers(call)
            && self.racer.race_mut().hedge(&mut self.route, &providers)
        {
            call.recorder().hedged();
        }
    }

    /// False once a node has read from the caller's stream, or a local handler has consumed the only
    /// copy of the arguments.
    fn can_resend(&self, payload: &mut dyn CallPayload) -> bool {
        (self.args.retained.is_some() || has_args(payload)) && !is_input_taken(payload)
    }

    /// Polls the attempts, oldest first, and removes the first that has finished. Returns its
    /// result, or `None` if none has finished. A hedge moves up to `running` when that finishes.
    fn poll_attempts(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Option<Result<(), Box<FailedAttempt>>> {
        let Self { running, hedged, call, candidates, repick, log, route, args, .. } = self;
        let mut poll = |attempt: &mut RunningAttempt| {
            let mut args = Arguments { payload, encoded: args, is_retained: false };
            let headers = match attempt.poll(call, &mut args, cx) {
                Poll::Pending => return None,
                Poll::Ready(Err(error)) => return Some(Err(error)),
                Poll::Ready(Ok(headers)) => headers,
            };

            // A reply that matches `failover_if` counts as a failure, unless every other member has
            // declined too.
            if let Some(predicate) = &call.failover_if
                && !candidates.have_others_declined(&attempt.node(), call, repick.as_deref(), log)
                && predicate.discard_if_declined(payload)
            {
                let entry = attempt.cancelled_entry(call);
                return Some(Err(FailedAttempt::declined(entry, call.time_budget)));
            }

            if let Some(local_node) = call.local_node.as_deref().filter(|_| call.cast.is_some()) {
                let window = local_node.cast_windows.of_provider(call, attempt.node().id);
                window.renew(headers.field(), Instant::now());
            }
            if let Some(metadata) = &call.metadata {
                metadata.put(attempt.node(), headers);
            }
            Some(Ok(()))
        };

        if let Some(result) = running.as_mut().and_then(&mut poll) {
            *running = None;
            if let Some(hedge) = hedged.take() {
                *running = Some(*hedge);
            }
            return Some(result);
        }

        let result = poll(hedged.as_mut()?)?;
        *hedged = None;
        route.failover.credit_hedges();
        Some(result)
    }

    /// Starts an attempt on the candidate with this index.
    fn start_attempt(
        &mut self,
        index: Option<usize>,
        payload: &mut dyn CallPayload,
        task: &Context<'_>,
    ) -> Result<(), NotStarted> {
        self.keep_input(payload);

        let began = if std::mem::take(&mut self.is_just_started) {
            self.call.started
        } else {
            Instant::now()
        };
        if began >= self.call.time_budget.deadline() {
            return Err(NotStarted::NoTime);
        }

        let Self { call, candidates, route, args, running, hedged, .. } = self;
        let node = index.and_then(|index| candidates.nodes.get(index));
        let node = node.ok_or(NotStarted::NoCandidate)?;
        if let Some(pick) = &mut self.repick {
            pick.unused.retain(|id| *id != node.id);
        }

        let has_choice = candidates.nodes.len() > 1
            || call.via.is_exclusive()
            || self.repick.as_ref().is_some_and(|pick| pick.has_untried);
        // A local handler consumes the arguments, which a hedge, a rival or the failover after a
        // declined reply would still need.
        let is_retained = call.hedge.is_some()
            || call.failover_if.is_some()
            || running.is_some()
            || (call.may_decline && candidates.local_index == index);
        let mut args = Arguments { payload, encoded: args, is_retained };
        let options = AttemptOptions {
            began,
            route: candidates.route.as_ref(),
            has_alternative: has_choice && !route.failover.has_lost_node(),
            // The time of a cast includes its wait in the provider's queue.
            workload: route.workload().filter(|_| call.cast.is_none()),
            task: Some(task),
        };
        let attempt =
            RunningAttempt::start(call, node, &mut args, options).map_err(NotStarted::Unsent)?;

        match running {
            None => *running = Some(attempt),
            Some(_) => *hedged = Some(Box::new(attempt)),
        }
        Ok(())
    }

    /// Keeps a handle to the caller's stream, whose progress the log of a failed call reports.
    #[inline]
    fn keep_input(&mut self, payload: &dyn CallPayload) {
        self.input = self.call.streams.as_ref().and_then(|_| payload.input());
    }
}

impl Drop for CallDriver {
    fn drop(&mut self) {
        if let Some(attempt) = &self.running {
            let node = attempt.node();
            self.call.recorder().cancelled(Some((node.id, &node.name)));
        }
    }
}
