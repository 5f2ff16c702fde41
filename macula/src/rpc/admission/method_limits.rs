//! Drives the [adaptive limits](super::adaptive) of a gate's methods.
//!
//! Each method has a [`Limiter`], a state machine without a clock or a task. This module reads the
//! clock, locks the limiters and wakes queued calls. Every access that may change a limiter goes
//! through `MethodLimits::update`.
//!
//! A limiter is *engaged* if its method has a limit or is being examined for one. While any is, the
//! gate sends all calls through `arrive`. Otherwise calls bypass the limiters, and only some are
//! measured, with `observe`. Either way, an [`Observation`] tells the limiter how the call ends. A
//! limiter is *congested* if it limits calls, or they are much slower than usual.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::adaptive::{Arrival, Limiter, Outcome, Ticket};
use super::flow::Flow;
use crate::rpc::CallControl;

/// The admission of a call, or the delay after which its caller may retry.
type Decision = Result<Observation, Duration>;
/// Sends a queued call its decision. It is type-erased because every client refers to a gate: a
/// sender's type would make users' `Send` checks so deep that they overflow the recursion limit.
type Waiter = Box<dyn FnOnce(Decision) + Send>;

/// The limiters of the methods that share a gate.
pub(super) struct MethodLimits {
    /// The limiters count time as durations since this instant.
    origin: Instant,
    max_queued: usize,
    limiters: Mutex<BTreeMap<u64, TimedLimiter>>,
    /// Totals over all methods, which are read without the lock.
    engaged: AtomicUsize,
    congested: AtomicUsize,
    queued: AtomicUsize,
}

struct TimedLimiter {
    limiter: Limiter<Waiter>,
    /// The latest time that the limiter has seen, since `origin`.
    latest: Duration,
}

/// What one method adds to the totals.
struct Counts {
    engaged: usize,
    congested: usize,
    queued: usize,
}

impl Counts {
    fn new(limiter: &Limiter<Waiter>) -> Self {
        Self {
            engaged: limiter.is_engaged().into(),
            congested: limiter.is_congested().into(),
            queued: limiter.queued(),
        }
    }
}

/// The decision of a method's limiter for one call.
pub(super) enum LimiterOutcome {
    Decided(Decision),
    Queued(LimiterQueueEntry),
}

impl MethodLimits {
    pub(super) fn new(max_queued: usize) -> Arc<Self> {
        Arc::new(Self {
            origin: Instant::now(),
            max_queued,
            limiters: Mutex::default(),
            engaged: AtomicUsize::new(0),
            congested: AtomicUsize::new(0),
            queued: AtomicUsize::new(0),
        })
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
        self.limiters.lock().get(&method)?.limiter.limit()
    }

    /// The queued calls of a method, and whether it is congested.
    pub(super) fn backlog(self: &Arc<Self>, method: u64) -> (usize, bool) {
        self.update(method, Instant::now(), |limiter, now| {
            limiter.expire_slowness(now);
            (limiter.queued(), limiter.is_congested())
        })
    }

    /// Starts measuring a call that was admitted without going through its limiter.
    pub(super) fn observe(
        self: &Arc<Self>,
        method: u64,
        deadline: Instant,
        now: Instant,
    ) -> Observation {
        let timeout = deadline.saturating_duration_since(now);
        let ticket = self.update(method, now, |limiter, now| limiter.start(now, timeout));
        self.observation(method, ticket)
    }

    /// Asks the limiter of the flow's method to admit, queue or reject a new call.
    pub(super) fn arrive(self: &Arc<Self>, flow: Flow, time_left: Duration) -> LimiterOutcome {
        let (sender, decision) = oneshot::channel();
        let method = flow.method;
        // If the call is gone, dropping its observation frees the slot.
        let waiter = || Box::new(move |decision| drop(sender.send(decision))) as Waiter;
        let arrive = |limiter: &mut Limiter<_>, now| limiter.arrive(now, flow, time_left, waiter);

        match self.update(method, Instant::now(), arrive) {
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
        Observation { limits: Arc::clone(self), method, ticket: Some(ticket), control: None }
    }

    /// Applies a change to a method's limiter, and wakes the queued calls that are admitted or
    /// rejected as a result.
    #[inline]
    fn update<T>(
        self: &Arc<Self>,
        method: u64,
        now: Instant,
        change: impl FnOnce(&mut Limiter<Waiter>, Duration) -> T,
    ) -> T {
        let now = now.saturating_duration_since(self.origin);
        let mut limiters = self.limiters.lock();
        let new = || TimedLimiter { limiter: Limiter::new(self.max_queued), latest: now };
        let TimedLimiter { limiter, latest } = limiters.entry(method).or_insert_with(new);

        // Another thread may have read the clock later, but taken the lock first.
        let now = now.max(*latest);
        *latest = now;

        let before = Counts::new(limiter);
        let result = change(limiter, now);
        let decisions = limiter
            .may_decide()
            .then(|| Vec::from_iter(std::iter::from_fn(|| limiter.next_decision(now))));
        self.update_totals(&before, &Counts::new(limiter));

        // A waiter may drop its observation, which needs the lock.
        drop(limiters);
        if let Some(decisions) = decisions {
            for (waiter, decision) in decisions {
                waiter(decision.map(|ticket| self.observation(method, ticket)));
            }
        }
        result
    }

    /// Replaces one method's share of the totals. The caller holds the lock, so a load and a store
    /// cannot lose an update.
    #[inline]
    fn update_totals(&self, before: &Counts, after: &Counts) {
        let replace = |total: &AtomicUsize, before: usize, after: usize| {
            if before != after {
                total.store(total.load(Relaxed) + after - before, Relaxed);
            }
        };
        replace(&self.engaged, before.engaged, after.engaged);
        replace(&self.congested, before.congested, after.congested);
        replace(&self.queued, before.queued, after.queued);
    }
}

/// A guard that counts a running call in its limiter, until [`end`](Self::end) or drop.
pub(super) struct Observation {
    limits: Arc<MethodLimits>,
    method: u64,
    /// The limiter's record of the call's start. `None` once the call has ended.
    ticket: Option<Ticket>,
    /// Provides the current deadline, including extensions.
    control: Option<CallControl>,
}

impl Observation {
    pub(super) fn set_control(&mut self, control: &CallControl) {
        self.control.get_or_insert_with(|| control.clone());
    }

    /// Tells the limiter that the call has ended with `outcome`. A call that has reached its
    /// deadline is reported as late instead. Only the first report has an effect.
    pub(super) fn end(&mut self, outcome: Outcome, now: Instant) {
        let Some(ticket) = self.ticket.take() else { return };

        // A handler that has outlived its caller adds nothing to the goodput.
        let is_cancelled = self.control.as_ref().is_some_and(CallControl::is_cancelled);
        let outcome = if is_cancelled { Outcome::Cancelled } else { outcome };
        let deadline = self.control.as_ref().map(CallControl::deadline);
        let is_in_time = outcome == Outcome::Completed && deadline.is_some_and(|at| now < at);

        let origin = self.limits.origin;
        self.limits.update(self.method, now, |limiter, now| {
            let deadline = || deadline.map(|at| at.saturating_duration_since(origin));
            let outcome =
                if is_in_time { outcome } else { ticket.outcome(now, deadline(), outcome) };
            limiter.end(now, ticket, outcome);
        });
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        if self.ticket.is_some() {
            self.end(Outcome::Cancelled, Instant::now());
        }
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
    /// Waits until the limiter admits or rejects the call.
    pub(super) async fn decision(mut self) -> Decision {
        loop {
            // The limiter has no timer, and no call ends while all handlers are waiting. So each
            // queued call wakes at the time that the limiter asks for, and `update` lets it decide
            // again.
            let tick = self.limits.update(self.method, Instant::now(), |limiter, now| {
                limiter.next_tick(now, self.entry_id)
            });
            if let Ok(decision) = timeout_at(self.limits.origin + tick, &mut self.decision).await {
                // The sender is dropped only after it has sent, or together with this future.
                return decision.unwrap_or(Err(Duration::ZERO));
            }
        }
    }
}

impl Drop for LimiterQueueEntry {
    fn drop(&mut self) {
        self.limits.update(self.method, Instant::now(), |limiter, _| limiter.leave(self.entry_id));
    }
}
