//! Admission control: a concurrency limit with a bounded FIFO queue and load shedding.
//!
//! A [`Gate`] has a fixed number of *slots*, and a call runs only while its [`Permit`] holds one. A
//! call passes up to three stages, each of which admits, queues or rejects it: the adaptive limit
//! of its method, the gate's own slots, and the slots of an *outer* gate that several gates share.
//!
//! Guarantee: running and queued calls are both bounded, and queued calls start in arrival order. A
//! rejection stays cheap under overload, and a rejected call has not run.
//! A call that would have to queue and is unlikely to meet its deadline is rejected
//! immediately, so that it wastes neither a queue entry nor a slot.
//!
//! Incoming calls are shed fairly: under overload, the call that is rejected belongs to the lowest
//! [`Priority`] and the heaviest method or caller. The adaptive gates of nebula's services also
//! tune a limit for each method automatically.
//!
//! Limits: the slot hold time is estimated as the mean of recent samples. One call in sixteen is
//! sampled, and more while the estimate causes rejections or is stale. `retry_after` is between one
//! millisecond and ten seconds. Once a queued call is granted a slot, it starts even if its
//! deadline is about to expire.

mod adaptive;
mod credits;
mod decision;
mod fair_queue;
mod flow;
pub mod hold_time;
mod method_limits;
mod permit;
mod shedding;
mod slots;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use self::credits::Ledger;
pub use self::credits::{CREDIT_LEASE, CastCapacity};
pub use self::decision::Admission;
pub use self::flow::{Flow, Priority};
use self::hold_time::MeanHoldTime;
use self::method_limits::{LimiterOutcome, MethodLimits, Observation};
pub use self::permit::{Pass, Permit};
use self::permit::{QueuedCall, ReservedSlot};
use self::shedding::{QueueRequest, RETRY_MAX, RETRY_MIN};
use self::slots::{CallSlots, QueueOutcome};
pub use crate::wire_keys::PRIORITY_HEADER;

/// Upper bound for a gate's concurrency limit.
const MAX_CONCURRENT: usize = 1 << 20;

/// The last sixteen of every 256 calls are timed, starting at this index. Calls are sampled because
/// reading the clock costs about as much as entering the gate.
const SAMPLED_FROM: u8 = 240;

/// A concurrency limiter with a bounded wait queue.
///
/// Gates can be nested with [`within`](Self::within); a call then needs a slot in both.
pub struct Gate {
    /// The enclosing gate, in which each call also needs a slot: see [`within`](Self::within).
    outer: Option<Arc<Gate>>,
    max_concurrent: usize,
    max_queued: usize,
    slots: CallSlots<ReservedSlot>,
    /// The time that calls hold their slots.
    hold_time: MeanHoldTime,
    /// The first and the latest rejection of the current overload.
    shedding: Mutex<Option<(Instant, Instant)>>,
    /// The per-method limits of an [`adaptive`](Self::adaptive) gate.
    limits: Option<Arc<MethodLimits>>,
    /// Adaptive limits and eviction are turned off.
    is_static: AtomicBool,
    /// The header whose value identifies the caller for fair shedding, instead of the calling node.
    fairness_header: OnceLock<Box<str>>,
    ledger: Mutex<Ledger>,
}

impl Gate {
    /// Creates a gate for `max_concurrent` running calls (clamped to the range 1 to
    /// 2²⁰) and `queue` waiting calls. With a `queue` of zero, excess calls are
    /// rejected immediately.
    pub fn new(max_concurrent: usize, queue: usize) -> Arc<Self> {
        Arc::new(Self::with_outer(None, max_concurrent, queue))
    }

    /// Creates a gate nested in `outer`, which sets a shared limit for several gates.
    ///
    /// A call runs when it has a slot in both gates. It waits in one queue at a time, starting with
    /// this gate's. A call that reaches `outer` without having queued is rejected if `outer` is
    /// full, or if this gate has no queue. A call that has queued here is always allowed to queue
    /// there too, so the queue of `outer` may exceed its bound by this gate's slot count.
    ///
    /// Nesting is not transitive: the limit of a gate that encloses `outer` does not apply.
    pub fn within(outer: &Arc<Self>, max_concurrent: usize, queue: usize) -> Arc<Self> {
        Arc::new(Self::with_outer(Some(Arc::clone(outer)), max_concurrent, queue))
    }

    /// Like [`new`](Self::new), and also gives each method an adaptive concurrency limit.
    ///
    /// A method has no limit of its own until queueing inside its handlers makes its goodput
    /// collapse. The limit applies to calls that enter through [`admit`](Self::admit), and is
    /// adjusted based on [observed](Permit::observe) calls. The gate keeps state for every method
    /// number that it sees.
    pub fn adaptive(max_concurrent: usize, queue: usize) -> Arc<Self> {
        let limits = Some(MethodLimits::new(max_concurrent.saturating_add(queue)));
        Arc::new(Self { limits, ..Self::with_outer(None, max_concurrent, queue) })
    }

    fn with_outer(outer: Option<Arc<Self>>, max_concurrent: usize, queue: usize) -> Self {
        let max_concurrent = max_concurrent.clamp(1, MAX_CONCURRENT);
        Self {
            outer,
            max_concurrent,
            max_queued: queue,
            slots: CallSlots::new(max_concurrent, SAMPLED_FROM),
            hold_time: MeanHoldTime::default(),
            shedding: Mutex::default(),
            limits: None,
            is_static: AtomicBool::new(false),
            fairness_header: OnceLock::new(),
            ledger: Mutex::new(Ledger::new(CastCapacity::Unknown)),
        }
    }

    /// Turns off adaptive limits and eviction, so that the queue is plain FIFO.
    /// Call it before the first call enters.
    pub fn make_static(&self) {
        self.is_static.store(true, Ordering::Relaxed);
    }

    fn is_static(&self) -> bool {
        self.is_static.load(Ordering::Relaxed)
    }

    /// Requests a slot, and allocates only if the call has to wait. `call` returns the flow and the
    /// remaining time, and is evaluated only if the call may have to wait.
    ///
    /// The call is rejected if the expected wait, plus a 25% margin on that wait, plus the mean slot
    /// hold time exceeds the remaining time. If the mean hold time alone exceeds that time, only the
    /// wait counts: the handler may extend the deadline, but not before it has started. This check is
    /// skipped until there are eight samples. It is also skipped if no time remains, so the caller
    /// must detect expired calls itself.
    ///
    /// Instead of being rejected, a new call evicts queued calls of a lower priority. Once the gate
    /// has been shedding load for a second, a new call also evicts calls of a method or a caller
    /// that has a larger share of the queue.
    ///
    /// ```
    /// use std::time::Duration;
    /// use macula::rpc::admission::{Admission, Flow, Gate, Priority};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let gate = Gate::new(1, 1);
    /// let admit = |priority| gate.admit(|| (Flow { priority, ..Flow::default() }, Duration::MAX));
    /// let _running = admit(Priority::Normal);
    /// let Admission::Queued(low) = admit(Priority::Low) else { panic!() };
    /// assert!(matches!(admit(Priority::High), Admission::Queued(_)));
    /// assert!(low.await.is_err());
    /// # }
    /// ```
    #[inline]
    pub fn admit(self: &Arc<Self>, call: impl Fn() -> (Flow, Duration)) -> Admission {
        // Calls bypass the limiters unless some method has a limit, or is being examined for one.
        if let Some(limits) = self.limits.as_ref().filter(|limits| limits.is_any_engaged()) {
            let (flow, time_left) = call();
            return self.enter_limited(limits, flow, time_left);
        }

        self.enter_slots(&|| {
            let (flow, time_left) = call();
            QueueRequest { flow: Some(flow), time_left }
        })
    }

    /// Requests a slot for a call that is neither rejected nor evicted. The caller must bound the
    /// number of such calls.
    pub fn admit_without_shedding(self: &Arc<Self>) -> Admission {
        // The call joins a queue right here, because tasks are not polled in the order of arrival.
        if let QueueOutcome::Queued(entry_id, grant) = self.acquire_or_force_enqueue() {
            let waiting = QueuedCall { gate: Arc::clone(self), entry_id, grant };
            return Admission::Queued(Box::pin(async move {
                waiting.grant().await?.enter_outer().await
            }));
        }

        let slot = ReservedSlot::new(self);
        let Some(outer) = &self.outer else { return Admission::Admitted(slot.permit()) };
        let QueueOutcome::Queued(entry_id, grant) = outer.acquire_or_force_enqueue() else {
            return Admission::Admitted(slot.permit());
        };
        let waiting = QueuedCall { gate: Arc::clone(outer), entry_id, grant };
        Admission::Queued(Box::pin(async move {
            waiting.grant().await?.disarm();
            Ok(slot.permit())
        }))
    }

    /// Waits for a slot in this gate, however long its queue is.
    async fn reserve(self: &Arc<Self>) -> Result<ReservedSlot, Duration> {
        let QueueOutcome::Queued(entry_id, grant) = self.acquire_or_force_enqueue() else {
            return Ok(ReservedSlot::new(self));
        };
        QueuedCall { gate: Arc::clone(self), entry_id, grant }.grant().await
    }

    /// Applies the method's adaptive limit, and then requests a slot.
    #[cold]
    fn enter_limited(
        self: &Arc<Self>,
        limits: &Arc<MethodLimits>,
        flow: Flow,
        time_left: Duration,
    ) -> Admission {
        let gate = Arc::clone(self);
        let arrived = Instant::now();
        // Requests a slot once the limiter has decided, which is later for a call that it queues.
        // The decision is an `Observation`, which counts the call in the limiter and must move into
        // its permit, or else the retry delay of a rejection.
        let enter = move |decision: Result<Observation, Duration>| {
            let observation = match decision {
                Ok(observation) => Some(observation),
                Err(after) => return Admission::Rejected(after.clamp(RETRY_MIN, RETRY_MAX)),
            };
            let observe = |mut permit: Permit| {
                permit.observation = observation;
                permit
            };

            let time_left = time_left.saturating_sub(arrived.elapsed());
            match gate.enter_slots(&|| QueueRequest { flow: Some(flow), time_left }) {
                Admission::Admitted(permit) => Admission::Admitted(observe(permit)),
                Admission::Queued(grant) => {
                    Admission::Queued(grant.map(|permit| permit.map(observe)).boxed())
                }
                rejected @ Admission::Rejected(_) => rejected,
            }
        };

        match limits.arrive(flow, time_left) {
            LimiterOutcome::Decided(decision) => enter(decision),
            LimiterOutcome::Queued(call) => Admission::Queued(Box::pin(async move {
                enter(call.decision().await).final_decision().await
            })),
        }
    }

    /// Requests a slot in this gate, and then one in the outer gate. `call` is evaluated only if a
    /// gate has no free slot.
    fn enter_slots(self: &Arc<Self>, call: &impl Fn() -> QueueRequest) -> Admission {
        let waiting = match self.acquire_or_enqueue(None, call) {
            QueueOutcome::Acquired => return self.enter_outer(call),
            QueueOutcome::Queued(entry_id, grant) => {
                QueuedCall { gate: Arc::clone(self), entry_id, grant }
            }
            QueueOutcome::Full => return Admission::Rejected(self.retry_after()),
        };

        Admission::Queued(Box::pin(async move { waiting.grant().await?.enter_outer().await }))
    }

    /// Takes a slot in this gate and the outer gate if both have one free, and otherwise does
    /// nothing. Avoids cloning the gate, for calls that may complete inline. Fails while any method
    /// has an adaptive limit, or is examined for one.
    #[inline]
    pub fn pass(self: &Arc<Self>) -> Option<Pass<'_>> {
        if self.limits.as_ref().is_some_and(|limits| limits.is_any_engaged()) {
            return None;
        }

        let acquisitions = self.slots.take_counted()?;
        if let Some(outer) = &self.outer
            && !outer.slots.take()
        {
            self.release_slot();
            return None;
        }

        Some(Pass::new(self, acquisitions))
    }

    /// Releases a slot in this gate and the outer gate. `started_at` is the start time of a sampled
    /// call.
    #[inline]
    fn leave(self: &Arc<Self>, started_at: Option<Instant>) {
        if let Some(started_at) = started_at {
            self.sample(started_at.elapsed());
        }
        self.release_slot();
        if let Some(outer) = &self.outer {
            outer.release_slot();
        }
    }

    #[cold]
    fn sample(&self, hold_time: Duration) {
        self.hold_time.add(hold_time);
        if let Some(outer) = &self.outer {
            outer.hold_time.add(hold_time);
        }
    }

    /// Requests a slot in the outer gate, for a call that has one in this gate.
    fn enter_outer(self: &Arc<Self>, call: &impl Fn() -> QueueRequest) -> Admission {
        let Some(outer) = &self.outer else {
            return Admission::Admitted(Permit::new(Arc::clone(self)));
        };

        let joined = match self.max_queued {
            // Without a queue here, calls do not wait in the outer gate either.
            0 if outer.slots.take() => QueueOutcome::Acquired,
            0 => QueueOutcome::Full,
            _ => outer.acquire_or_enqueue(Some(self), call),
        };

        let waiting = match joined {
            QueueOutcome::Acquired => return Admission::Admitted(Permit::new(Arc::clone(self))),
            QueueOutcome::Queued(entry_id, grant) => {
                QueuedCall { gate: Arc::clone(outer), entry_id, grant }
            }
            QueueOutcome::Full => {
                self.release_slot();
                return Admission::Rejected(outer.retry_after());
            }
        };

        // If the call is dropped while it waits, the guard releases its slot in this gate.
        let slot = ReservedSlot::new(self);
        Admission::Queued(Box::pin(async move {
            // The permit takes over the outer slot from its guard.
            waiting.grant().await?.disarm();
            Ok(slot.permit())
        }))
    }

    #[inline]
    fn release_slot(self: &Arc<Self>) {
        // A queued call receives the slot in a guard, which releases it again if the call is
        // dropped.
        self.slots.release(|| ReservedSlot::new(self), ReservedSlot::disarm);
    }

    /// The number of calls that hold a slot.
    pub fn running(&self) -> usize {
        self.slots.running()
    }

    /// The number of calls waiting for a slot.
    pub fn queued(&self) -> usize {
        self.slots.waiting() + self.limits.as_ref().map_or(0, |limits| limits.queued())
    }

    /// The adaptive concurrency limit of a method, while it has one.
    pub fn adaptive_limit(&self, method: u64) -> Option<usize> {
        self.limits.as_ref()?.limit(method)
    }

    /// Whether the gate is falling behind: more calls are queued than can run, or a method of an
    /// adaptive gate is limited or much slower than usual.
    #[inline]
    pub fn is_congested(&self) -> bool {
        self.slots.waiting() > self.max_concurrent
            || self.limits.as_ref().is_some_and(|limits| limits.is_any_congested())
    }

    /// The queued calls that a new call of `method` would compete with, and whether the gate
    /// [falls behind](Self::is_congested) for that method. Another method's adaptive limit or
    /// slowness does not count, and neither does slowness that is ten seconds old.
    pub fn backlog(&self, method: u64) -> (usize, bool) {
        let limits = self.limits.as_ref().filter(|limits| limits.is_any_congested());
        let (queued, is_congested) = match &self.outer {
            Some(outer) => outer.backlog(method),
            None => limits.map_or((0, false), |limits| limits.backlog(method)),
        };

        let waiting = self.slots.waiting();
        (queued + waiting, is_congested || waiting > self.max_concurrent)
    }

    /// Waits until no call is running or queued, including calls that enter in the meantime.
    ///
    /// This method is cancel safe.
    pub async fn idle(&self) {
        self.slots.idle().await;
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate")
            .field("running", &self.running())
            .field("max_concurrent", &self.max_concurrent)
            .field("queued", &self.queued())
            .field("max_queued", &self.max_queued)
            .finish()
    }
}

#[cfg(test)]
mod tests;
