//! Drives the [adaptive limits](super::adaptive) of a gate's methods: reads the clock, and wakes
//! queued calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::adaptive::{Arrival, Limiter, Outcome, Ticket};
use super::flow::Flow;
use crate::rpc::CallControl;
use crate::sync::Mutex;

type Decision = Result<Observation, Duration>;
/// Sends a queued call its decision. It is type-erased because every client refers to a gate: a
/// sender's type would make users' `Send` checks so deep that they overflow the recursion limit.
type Waiter = Box<dyn FnOnce(Decision) + Send>;

/// The limiters of the methods that share a gate.
pub(super) struct MethodLimits {
    origin: Instant,
    max_queued: usize,
    limiters: Mutex<BTreeMap<u64, Limiter<Waiter>>>,
    /// Totals over all methods, which are read without the lock.
    engaged: AtomicUsize,
    congested: AtomicUsize,
    queued: AtomicUsize,
}

/// The decision of a method's limiter for one call.
pub(super) enum LimiterOutcome {
    Decided(Decision),
    Queued(LimiterQueueEntry),
}

impl MethodLimits {
    pub(super) fn new(max_queued: usize) -> Arc<Self> {
        let [engaged, congested, queued] = Default::default();
        let origin = Instant::now();
        let limiters = Mutex::default();
        Arc::new(Self { origin, max_queued, limiters, engaged, congested, queued })
    }

    #[inline]
    pub(super) fn is_any_engaged(&self) -> bool {
        self.engaged.load(Relaxed) > 0
    }

    #[inline]
    pub(super) fn is_any_congested(&self) -> bool {
        self.congested.load(Relaxed) > 0
    }

    pub(super) fn queued(&self) -> usize {
        self.queued.load(Relaxed)
    }

    pub(super) fn limit(&self, method: u64) -> Option<usize> {
        self.limiters.lock().get(&method)?.limit()
    }

    /// The queued calls of a method, and whether it is congested.
    pub(super) fn backlog(self: &Arc<Self>, method: u64) -> (usize, bool) {
        self.update(method, |limiter, now| {
            limiter.expire_slowness(now);
            (limiter.queued(), limiter.is_congested())
        })
    }

    /// Starts measuring a call that was admitted without going through its limiter.
    #[cold]
    pub(super) fn observe(self: &Arc<Self>, method: u64, deadline: Instant) -> Observation {
        let ticket = self.update(method, |limiter, now| {
            limiter.start(now, deadline.saturating_duration_since(self.origin + now))
        });
        self.observation(method, ticket)
    }

    pub(super) fn arrive(self: &Arc<Self>, flow: Flow, time_left: Duration) -> LimiterOutcome {
        let (sender, decision) = oneshot::channel();
        let method = flow.method;
        // If the call is gone, dropping its observation frees the slot.
        let waiter = || Box::new(move |decision| drop(sender.send(decision))) as Waiter;
        match self.update(method, |limiter, now| limiter.arrive(now, flow, time_left, waiter)) {
            Arrival::Start(ticket) => LimiterOutcome::Decided(Ok(self.observation(method, ticket))),
            Arrival::Rejected { retry_after } => LimiterOutcome::Decided(Err(retry_after)),
            Arrival::Queued(entry_id) => LimiterOutcome::Queued(LimiterQueueEntry {
                limits: Arc::clone(self),
                method,
                entry_id,
                decision,
            }),
        }
    }

    fn observation(self: &Arc<Self>, method: u64, ticket: Ticket) -> Observation {
        Observation { limits: Arc::clone(self), method, call: Some(Box::new((ticket, None))) }
    }

    /// Applies a change to a method's limiter, and wakes the queued calls that are admitted or
    /// rejected as a result.
    fn update<T>(
        self: &Arc<Self>,
        method: u64,
        change: impl FnOnce(&mut Limiter<Waiter>, Duration) -> T,
    ) -> T {
        let state = |limiter: &Limiter<_>| {
            [limiter.is_engaged().into(), limiter.is_congested().into(), limiter.queued()]
        };
        let mut limiters = self.limiters.lock();
        let limiter = limiters.entry(method).or_insert_with(|| Limiter::new(self.max_queued));
        // Reading the clock under the lock keeps the limiter's time monotonic.
        let before = state(limiter);
        let now = self.origin.elapsed();
        let result = change(limiter, now);
        let decisions = Vec::from_iter(std::iter::from_fn(|| limiter.next_decision(now)));
        let totals = [&self.engaged, &self.congested, &self.queued];
        for ((total, before), after) in totals.into_iter().zip(before).zip(state(limiter)) {
            if before != after {
                total.store(total.load(Relaxed) + after - before, Relaxed);
            }
        }
        drop(limiters);
        for (waiter, decision) in decisions {
            // A waiter may drop its observation, which needs the lock.
            waiter(decision.map(|ticket| self.observation(method, ticket)));
        }
        result
    }
}

/// A guard that counts a running call in its limiter, until [`end`](Self::end) or drop.
pub(super) struct Observation {
    limits: Arc<MethodLimits>,
    method: u64,
    /// Boxed to keep `Permit` small, because it embeds an observation. The `CallControl` provides
    /// the current deadline, including extensions.
    call: Option<Box<(Ticket, Option<CallControl>)>>,
}

impl Observation {
    pub(super) fn set_control(&mut self, control: &CallControl) {
        if let Some(call) = &mut self.call {
            call.1.get_or_insert_with(|| control.clone());
        }
    }

    /// Ends the call with this outcome, unless it has reached its deadline.
    #[cold]
    pub(super) fn end(&mut self, outcome: Outcome) {
        let Some((ticket, control)) = self.call.take().map(|call| *call) else { return };
        let deadline =
            control.map(|it| it.deadline().saturating_duration_since(self.limits.origin));
        self.limits.update(self.method, |limiter, now| {
            limiter.end(now, ticket, ticket.outcome(now, deadline, outcome));
        });
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        self.end(Outcome::Cancelled);
    }
}

/// An entry in a limiter's queue, removed when dropped.
pub(super) struct LimiterQueueEntry {
    limits: Arc<MethodLimits>,
    method: u64,
    entry_id: u64,
    decision: oneshot::Receiver<Decision>,
}

impl LimiterQueueEntry {
    pub(super) async fn decision(mut self) -> Decision {
        loop {
            // The limiter has no task, so queued calls keep its time while all handlers are parked.
            let tick = self
                .limits
                .update(self.method, |limiter, now| limiter.next_tick(now, self.entry_id));
            if let Ok(decision) = timeout_at(self.limits.origin + tick, &mut self.decision).await {
                // The sender is dropped only after it has sent, or together with this future.
                return decision.unwrap_or(Err(Duration::ZERO));
            }
        }
    }
}

impl Drop for LimiterQueueEntry {
    fn drop(&mut self) {
        self.limits.update(self.method, |limiter, _| limiter.leave(self.entry_id));
    }
}
