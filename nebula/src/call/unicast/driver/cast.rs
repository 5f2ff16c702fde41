//! Routes a cast to a provider that has a [credit](crate::call::plan::credits) for it.
//!
//! If the provider's window is unknown, the same driver first *asks* for it, with an idempotent call
//! that runs nothing. So a denial, a drain or a difference of types comes to light before `Ok`.
//!
//! A cast that fails over keeps its credit, which bounds the casts that a sender holds.

use std::future::poll_fn;
use std::mem::{replace, take};
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use macula::identity::NodeId;
use macula::rpc::{self, CastTerms, CastWindow, Progress};
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, timeout};

use super::{CallDriver, NextStep};
use crate::call::attempt::RunningAttempt;
use crate::call::candidates::Candidates;
use crate::call::candidates::pick::UnusedPicks;
use crate::call::error::CallError;
use crate::call::error::attempt::{Executed, Outcome};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::outcome::failed::FailedAttempt;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::credits::{Credit, CreditWait, NoCredit, RECHECK_INTERVAL, Window};
use crate::call::plan::outgoing::{CastStep, OutgoingCall};
use crate::call::providers::peers::Racer;
use crate::call::routing::failover::FailoverMachine;
use crate::call::routing::race::{InFlight, State};
use crate::contract::info::policy::Policy;
use crate::contract::payload::values::CallPayload;

/// The number of full windows that one cast watches.
const MAX_CHOICES: usize = 16;

/// The windows of a cast that has found no credit, best first.
#[derive(Default)]
pub(in crate::call) struct Blocked {
    full: Vec<Arc<Window>>,
    /// A window that is not full, but whose provider must be asked, or that has a queue.
    next: Option<Arc<Window>>,
}

impl OutgoingCall {
    /// The window of a provider. The local service renews its own without a request.
    fn window(
        &self,
        node: &CallingNode,
        id: NodeId,
        terms: CastTerms,
        now: Instant,
    ) -> Arc<Window> {
        let window = node.cast_windows.of_provider(self, id);
        if let Some(served) = self.local.as_ref().filter(|_| id == node.id()) {
            let gate = served.gate(self.method.index_in(served).unwrap_or(u16::MAX));
            window.renew(Some(CastWindow(gate.grant_window(None, terms, now))), now);
        }
        window
    }
}

impl CallDriver {
    pub(in crate::call) fn call(&self) -> &OutgoingCall {
        &self.call
    }

    /// Makes the local service the only candidate.
    pub(in crate::call) fn use_local(&mut self, node: &CallingNode) -> Result<(), CallError> {
        self.use_candidates(Ok(Candidates::new(node, &self.call, [node.node_ref()].into())))
    }

    /// Takes a credit of the best provider that has one, and directs the first attempt there. A cast
    /// that heads a `queue` prefers that provider.
    pub(in crate::call) fn take_credit(
        &mut self,
        node: &CallingNode,
        terms: CastTerms,
        queue: Option<&Window>,
        now: Instant,
    ) -> Result<Credit, Blocked> {
        let Self { call, candidates, route, .. } = self;
        let first = route.first().and_then(|index| candidates.nodes.get(index));
        if let Some(first) = first.filter(|_| queue.is_none())
            && let Ok(credit) = call.window(node, first.id, terms, now).take(false, now)
        {
            return Ok(credit);
        }

        // A cast with a key or a replica set leaves its first choice only if that node fails.
        let providers = candidates.providers(call).ok_or_else(Blocked::default)?;
        let is_bound =
            matches!(call.policy, Policy::Sticky(_) | Policy::Pinned(_)) || call.uses_replica_order;
        let choices = route.next_choices(&providers).len();
        let choices = if is_bound { choices.min(1) } else { choices };
        let mut ids = Vec::from_iter(route.untried(&providers).iter().map(|choice| choice.node));
        ids[..choices].sort_by_key(|id| Some(*id) != queue.and_then(|window| window.provider));

        let mut full = Vec::new();
        let mut refused = None;
        for (rank, id) in ids.into_iter().enumerate() {
            if full.len() == MAX_CHOICES || (rank >= choices && !full.is_empty()) {
                break;
            }
            let window = call.window(node, id, terms, now);
            match window.take(queue.is_some(), now) {
                Ok(credit) => {
                    // Casts to an actor follow the route of its calls, whoever has granted the credit.
                    route.demote(|other| other.node != id && !call.policy.is_pinned());
                    return Ok(credit);
                }
                Err(NoCredit::Full) => full.push(window),
                Err(NoCredit::Refused) => _ = refused.get_or_insert(window),
                Err(NoCredit::NotYet) => return Err(Blocked { full, next: Some(window) }),
            }
        }
        Err(Blocked { next: refused.filter(|_| full.is_empty()), full })
    }

    /// Waits in the queue of a provider, and at its head asks for a window or waits for a credit.
    /// The cast is routed again after each wait, unless it `stays_local`.
    pub(in crate::call) async fn wait_for_credit(
        mut self: Box<Self>,
        node: &CallingNode,
        terms: CastTerms,
        wait: CreditWait,
        payload: &mut dyn CallPayload,
        stays_local: bool,
    ) -> Result<(Box<Self>, Credit), CallError> {
        self.take_ticket();
        // The window whose queue this cast heads, and the lock of that queue.
        let mut head = None::<(Arc<Window>, _)>;

        loop {
            let queue = head.as_ref().map(|(window, _)| &**window);
            let Blocked { full, next } = match self.take_credit(node, terms, queue, Instant::now())
            {
                Err(blocked) => blocked,
                Ok(credit) => {
                    queue.inspect(|queue| queue.share_progress_of(&credit.window));
                    return Ok((self, credit));
                }
            };
            head.take_if(|(queue, _)| {
                !full.iter().chain(&next).any(|other| Arc::ptr_eq(other, queue))
            });
            let Some(best) = next.as_ref().or(full.first()) else {
                return Err(CallError::Disconnected(self.end_attempts()));
            };

            let waited = match &head {
                None => wait.bound(best, best.join_queue()).await.map(|lock| {
                    head = Some((Arc::clone(best), lock));
                }),
                Some(_) if next.is_some() => {
                    self = self
                        .ask(best, &wait, terms, payload)
                        .await
                        .inspect_err(|_| best.note_stall())?;
                    best.refuse_unless_leased(Instant::now());
                    continue;
                }
                Some((queue, _)) => {
                    let any =
                        select_all(full.iter().map(|window| window.wait_while_full().boxed()));
                    let recheck =
                        async { timeout(RECHECK_INTERVAL, any).await.discard("routes again") };
                    wait.bound(queue, recheck).await
                }
            };
            self.record_failure(&waited);
            waited?;

            if !stays_local {
                self.call.time_budget = wait.search_budget(best);
                self = self.route_again(node).await?;
            }
        }
    }

    /// Accepts a partial view, and keeps a picked node while that is a responsive candidate. A cast
    /// that left its queue in every iteration would never sleep.
    async fn route_again(mut self: Box<Self>, node: &CallingNode) -> Result<Box<Self>, CallError> {
        let Self { call, candidates, repick, .. } = &mut *self;
        call.refresh_local();
        if repick.as_ref().is_some_and(|pick| pick.has_untried) && candidates.are_unresponsive(node)
        {
            Candidates::pick_again(call, repick, UnusedPicks::Skip);
        }

        match Candidates::find_now(node, call) {
            Err(_) => self.search(None, None).await,
            found => self.use_candidates(found).map(|()| self),
        }
    }

    /// Asks the provider of this window, or the one to which the request fails over.
    async fn ask(
        mut self: Box<Self>,
        window: &Window,
        wait: &CreditWait,
        terms: CastTerms,
        payload: &mut dyn CallPayload,
    ) -> Result<Box<Self>, CallError> {
        let ticket = self.sequencer_ticket.take();
        let headers = take(&mut self.call.headers);
        let is_idempotent = replace(&mut self.call.idempotent, true);
        self.call.headers.set_field(&terms);
        self.call.cast = Some(CastStep::Ask);
        self.call.time_budget = wait.budget(window);
        self.log = AttemptLog::running_nothing();
        self.is_just_started = false;
        self.route.failover.idempotent = true;
        self.route.demote(|other| Some(other.node) != window.provider);

        let result = loop {
            match poll_fn(|cx| self.poll(payload, cx)).await {
                NextStep::Finished(result) => break result,
                NextStep::NewRound(mut backoff) => {
                    let has_no_provider = |node| Candidates::find_now(node, &self.call).is_err();
                    if self.call.local_node.as_deref().is_some_and(has_no_provider) {
                        self.call.time_budget = wait.search_budget(window);
                        backoff = None;
                    }
                    self = self.search(backoff, None).await?;
                }
            }
        };
        self.record_failure(&result);
        result?;

        // The cast starts afresh, with the candidates among which the request has found its answer.
        self.end_attempts();
        self.sequencer_ticket = ticket;
        self.call.headers = headers;
        self.call.idempotent = is_idempotent;
        self.call.cast = None;
        self.route.failover = FailoverMachine::default();
        self.racer = Racer::default();
        self.verdict = None;
        let candidates = take(&mut self.candidates);
        self.use_candidates(Ok(candidates)).map(|()| self)
    }

    /// Prepares the attempts of a cast that has this credit.
    pub(in crate::call) fn use_credit(&mut self, credit: &Credit, terms: CastTerms, now: Instant) {
        credit.window.add_terms(terms, &mut self.call.headers);
        self.call.restart_as_cast(now);
    }

    /// A cast that was only turned away is retried without limit, and one that has timed out never.
    /// A declined cast does not wait, because it would hold a credit that other arguments can use.
    #[cold]
    pub(super) fn apply_cast_rules(&self, failed: &mut FailedAttempt) {
        use Outcome::{Draining, HandlerDeclined, NotServed, Overloaded, TimedOut, Unreachable};

        failed.time_budget = self.call.time_budget;
        match (failed.attempt.executed, &failed.attempt.outcome, &mut failed.retry) {
            (
                Executed::No,
                Draining | NotServed | Overloaded | TimedOut | Unreachable(_),
                Some(retry),
            ) => {
                retry.executed = rpc::Executed::No;
                retry.may_retry_node = true;
                retry.overload_delay.get_or_insert_default();
            }
            (_, HandlerDeclined(_), Some(retry)) => {
                retry.waits_until_accepted = false;
                retry.may_retry_node = false;
            }
            (_, TimedOut, retry) => *retry = None,
            _ => {}
        }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        matches!(self.in_flight(), InFlight::Stalled { .. })
    }

    /// Resolves with the time of a cast's success, without decoding it, or with `None` if the cast
    /// needs a full poll. The waker of the last full poll stays registered.
    pub(in crate::call) fn poll_cast_in_place(
        &mut self,
        credit: Option<&Credit>,
    ) -> Poll<Option<Instant>> {
        let is_usual = self.hedged.is_none()
            && self.call.failover_if.is_none()
            && self.racer.race().state() == State::Running;
        let (true, Some(attempt), Some(node)) =
            (is_usual, &mut self.running, &self.call.local_node)
        else {
            return Poll::Ready(None);
        };

        if let Some((_, elapsed)) = attempt.take_success(&self.call) {
            let at = attempt.began() + elapsed;

            // After a failover, the credit is that of another provider.
            let provider = attempt.progress().0;
            match credit.filter(|credit| credit.window.provider == Some(provider)) {
                Some(credit) => credit.window.renew(None, at),
                None => node.cast_windows.of_provider(&self.call, provider).renew(None, at),
            }
            self.running = None;
            return Poll::Ready(Some(at));
        }
        let is_sent = attempt.progress().1 == Progress::Sent;
        match attempt {
            RunningAttempt::Remote(remote)
                if is_sent && remote.is_on_lane() && !remote.has_response() =>
            {
                Poll::Pending
            }
            _ => Poll::Ready(None),
        }
    }
}
