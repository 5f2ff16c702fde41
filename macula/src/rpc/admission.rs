//! Admission control: a concurrency limit with a bounded FIFO queue and load shedding.
//!
//! Guarantee: running and queued calls are both bounded, and queued calls start in arrival order. A
//! rejection costs only a counter update, so it stays cheap under overload, and a rejected call has
//! not run. A call that would have to queue and is unlikely to meet its deadline is rejected
//! immediately, so that it wastes neither a queue entry nor a slot.
//!
//! Limits: the slot hold time is estimated as the mean of recent samples. One call in sixteen is
//! sampled, and more while the estimate causes rejections or is stale. `retry_after` is between one
//! millisecond and ten seconds. A queued call that gets a slot starts, however little time it has
//! left.

mod hold_time;
mod slots;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use hold_time::MeanHoldTime;
use slots::{CallSlots, QueueOutcome};

/// Upper bound for a gate's concurrency limit.
pub const MAX_CONCURRENT: usize = 1 << 20;

/// The last sixteen of every 256 calls are timed, starting at this index. Reading the clock costs
/// about as much as entering the gate.
const SAMPLED_FROM: u8 = 240;

/// A concurrency limiter with a bounded wait queue.
///
/// Gates can be nested with [`within`](Self::within); a call then needs a slot in both.
pub struct Gate {
    outer: Option<Arc<Gate>>,
    max_concurrent: usize,
    max_queued: usize,
    slots: CallSlots<ReservedSlot>,
    /// The time that calls hold their slots.
    held: MeanHoldTime,
}

impl Gate {
    /// Creates a gate for `max_concurrent` running calls (clamped to the range 1 to
    /// [`MAX_CONCURRENT`]) and `queue` waiting calls. With a `queue` of zero, excess calls are
    /// rejected immediately.
    pub fn new(max_concurrent: usize, queue: usize) -> Arc<Self> {
        Self::behind(None, max_concurrent, queue)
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
        Self::behind(Some(Arc::clone(outer)), max_concurrent, queue)
    }

    fn behind(outer: Option<Arc<Self>>, max_concurrent: usize, queue: usize) -> Arc<Self> {
        let max_concurrent = max_concurrent.clamp(1, MAX_CONCURRENT);
        Arc::new(Self {
            outer,
            max_concurrent,
            max_queued: queue,
            slots: CallSlots::new(max_concurrent, SAMPLED_FROM),
            held: MeanHoldTime::default(),
        })
    }

    /// Requests a slot for a call without a deadline. Allocates only when the call has to wait.
    pub fn enter(self: &Arc<Self>) -> Entry {
        self.enter_if(|_, _| true)
    }

    /// Requests a slot for a call with a deadline.
    ///
    /// `left` returns the remaining time, and is evaluated only if the call would have to queue.
    /// The call is rejected if the expected wait, plus a 25% margin on that wait, plus the mean
    /// slot hold time exceeds `left`. If the mean hold time alone exceeds `left`, only the wait
    /// counts, because the handler may extend the deadline, but only once it runs.
    ///
    /// The estimate rejects no call while it has fewer than eight samples, nor a call with no time
    /// left, which the caller must detect.
    pub fn enter_for(self: &Arc<Self>, left: impl Fn() -> Duration) -> Entry {
        self.enter_if(|wait, held| {
            let left = left();
            left.is_zero() || hold_time::fits(wait, held, left)
        })
    }

    /// Requests a slot. `fits` receives the expected wait and hold time, and returns whether the
    /// call should queue.
    fn enter_if(self: &Arc<Self>, fits: impl Fn(Duration, Duration) -> bool) -> Entry {
        let waiting = match self.take_or_join(None, &fits) {
            QueueOutcome::Free => return self.enter_outer(fits),
            QueueOutcome::Queued(number, turn) => {
                QueuedCall { gate: Arc::clone(self), number, turn }
            }
            QueueOutcome::Full => return self.refuse(),
        };
        Entry::Queued(
            async move {
                let slot = waiting.turn().await;
                if let Some(outer) = &slot.gate.outer
                    && let QueueOutcome::Queued(number, turn) = outer.take_or_force_join()
                {
                    QueuedCall { gate: Arc::clone(outer), number, turn }.turn().await.keep();
                }
                slot.permit()
            }
            .boxed(),
        )
    }

    /// Takes a slot in this gate and the outer gate if both have one free, and otherwise does
    /// nothing. Avoids cloning the gate, for calls that may complete inline.
    #[inline]
    pub fn pass(self: &Arc<Self>) -> Option<Pass<'_>> {
        let taken = self.slots.take_counted()?;
        if let Some(outer) = &self.outer
            && !outer.slots.take()
        {
            self.release_slot();
            return None;
        }
        Some(Pass { gate: self, since: sampled(taken), kept: false })
    }

    /// Releases a slot in this gate and the outer gate. `since` is the start time of a sampled
    /// call.
    #[inline]
    fn leave(self: &Arc<Self>, since: Option<Instant>) {
        if let Some(since) = since {
            self.sample(since.elapsed());
        }
        self.release_slot();
        if let Some(outer) = &self.outer {
            outer.release_slot();
        }
    }

    #[cold]
    fn sample(&self, held: Duration) {
        self.held.add(held);
        if let Some(outer) = &self.outer {
            outer.held.add(held);
        }
    }

    /// Requests a slot in the outer gate, for a call that has one in this gate.
    fn enter_outer(self: &Arc<Self>, fits: impl Fn(Duration, Duration) -> bool) -> Entry {
        let Some(outer) = &self.outer else {
            return Entry::Admitted(Permit::new(Arc::clone(self)));
        };
        let joined = match self.max_queued {
            // Without a queue here, calls do not wait in the outer gate either.
            0 if outer.slots.take() => QueueOutcome::Free,
            0 => QueueOutcome::Full,
            _ => outer.take_or_join(Some(self), fits),
        };
        let waiting = match joined {
            QueueOutcome::Free => return Entry::Admitted(Permit::new(Arc::clone(self))),
            QueueOutcome::Queued(number, turn) => {
                QueuedCall { gate: Arc::clone(outer), number, turn }
            }
            QueueOutcome::Full => {
                self.release_slot();
                return outer.refuse();
            }
        };
        let slot = ReservedSlot::new(self);
        Entry::Queued(
            async move {
                waiting.turn().await.keep();
                slot.permit()
            }
            .boxed(),
        )
    }

    /// Takes a slot if one is free, or joins the queue if the call `fits`. `inner` is the gate that
    /// the call came from, if any.
    fn take_or_join(
        &self,
        inner: Option<&Self>,
        fits: impl Fn(Duration, Duration) -> bool,
    ) -> QueueOutcome<ReservedSlot> {
        if self.slots.take() {
            return QueueOutcome::Free;
        }
        if self.queued() < self.max_queued && !self.meets_deadline(inner, fits) {
            return QueueOutcome::Full;
        }
        self.slots.join(self.max_queued)
    }

    /// Like `take_or_join`, but never rejects. For a call that has already queued once.
    fn take_or_force_join(&self) -> QueueOutcome<ReservedSlot> {
        if self.slots.take() { QueueOutcome::Free } else { self.slots.join(usize::MAX) }
    }

    #[inline]
    fn release_slot(self: &Arc<Self>) {
        self.slots.give_back(|| ReservedSlot::new(self), ReservedSlot::keep);
    }

    fn refuse(&self) -> Entry {
        Entry::Refused { retry_after: self.retry_after() }
    }

    /// The number of calls that hold a slot.
    pub fn running(&self) -> usize {
        self.slots.running()
    }

    /// The number of calls waiting for a slot.
    pub fn queued(&self) -> usize {
        self.slots.waiting()
    }

    /// Waits until no call is running or queued, including calls that enter in the meantime.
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

/// A gate's admission decision for one call.
pub enum Entry {
    /// The call may run for as long as it holds the permit.
    Admitted(Permit),
    /// The call is queued, and leaves the queue when the future is dropped.
    Queued(BoxFuture<'static, Permit>),
    /// The call is rejected, and may be retried later.
    Refused {
        /// When a slot is likely to be free.
        retry_after: Duration,
    },
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admitted(permit) => f.debug_tuple("Admitted").field(permit).finish(),
            Self::Queued(_) => f.write_str("Queued"),
            Self::Refused { retry_after } => {
                f.debug_struct("Refused").field("retry_after", retry_after).finish()
            }
        }
    }
}

/// A slot in a gate and in its outer gate, released on drop.
pub struct Permit {
    gate: Arc<Gate>,
    since: Option<Instant>,
}

impl Permit {
    fn new(gate: Arc<Gate>) -> Self {
        let since = sampled(gate.slots.taken());
        Self { gate, since }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.leave(self.since);
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Permit")
    }
}

/// Like a [`Permit`], but borrows its gate.
pub struct Pass<'g> {
    gate: &'g Arc<Gate>,
    since: Option<Instant>,
    kept: bool,
}

/// Returns the current time if the call is sampled. `taken` is the number of calls so far.
#[inline]
fn sampled(taken: u8) -> Option<Instant> {
    (taken >= SAMPLED_FROM).then(Instant::now)
}

impl Pass<'_> {
    /// Converts the pass into an owned permit for the same slot.
    pub fn keep(mut self) -> Permit {
        self.kept = true;
        Permit { gate: Arc::clone(self.gate), since: self.since }
    }
}

impl Drop for Pass<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.kept {
            self.gate.leave(self.since);
        }
    }
}

impl fmt::Debug for Pass<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pass")
    }
}

/// An entry in the queue, removed when dropped.
struct QueuedCall {
    gate: Arc<Gate>,
    number: u64,
    turn: oneshot::Receiver<ReservedSlot>,
}

impl QueuedCall {
    async fn turn(mut self) -> ReservedSlot {
        match (&mut self.turn).await {
            Ok(slot) => slot,
            // The sender is dropped only together with this future.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Drop for QueuedCall {
    fn drop(&mut self) {
        if !cfg!(mutant = "queue_seat_kept") {
            self.gate.slots.leave(self.number);
        }
    }
}

/// A slot that has no permit yet, released on drop.
struct ReservedSlot {
    gate: Arc<Gate>,
    kept: bool,
}

impl ReservedSlot {
    fn new(gate: &Arc<Gate>) -> Self {
        Self { gate: Arc::clone(gate), kept: false }
    }

    /// Converts this slot, and an already acquired slot in the outer gate, into a permit.
    fn permit(self) -> Permit {
        let permit = Permit::new(Arc::clone(&self.gate));
        self.keep();
        permit
    }

    /// Consumes the guard without releasing the slot.
    fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        if !self.kept && !cfg!(mutant = "permit_leaked") {
            self.gate.release_slot();
        }
    }
}

/// After this many calls without a sample, the estimate is stale and rejects no calls.
const STALE_AFTER: u8 = 64;

/// The assumed duration of calls before the first sample.
const DEFAULT_HOLD_TIME: Duration = Duration::from_millis(50);

const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

impl Gate {
    /// Whether a call would finish in time if it waited, or whether there are too few samples to
    /// decide.
    fn meets_deadline(
        &self,
        inner: Option<&Self>,
        fits: impl Fn(Duration, Duration) -> bool,
    ) -> bool {
        if (STALE_AFTER..SAMPLED_FROM).contains(&self.slots.taken()) {
            self.held.expire();
        }
        let in_time = self.held.reliable_mean().map(|held| {
            // A call that has a slot here keeps it while it waits for the outer gate.
            let beyond = self.outer.as_ref().map_or(Duration::ZERO, |outer| outer.wait());
            let turn =
                hold_time::turn(held.saturating_add(beyond), self.queued(), self.max_concurrent);
            let held = inner.and_then(|inner| inner.held.reliable_mean()).unwrap_or(held);
            fits(turn.saturating_add(beyond), held) || cfg!(mutant = "all_wait")
        });
        if in_time != Some(true) {
            // The estimate rejects a call, or is not reliable enough to do so: take more samples.
            inner.into_iter().chain([self]).for_each(|gate| gate.slots.recount(SAMPLED_FROM));
        }
        in_time.unwrap_or(true)
    }

    /// The expected wait of a new call, if there is an estimate.
    fn wait(&self) -> Duration {
        let full = self.running() >= self.max_concurrent;
        let held = self.held.reliable_mean().filter(|_| full).unwrap_or_default();
        hold_time::turn(held, self.queued(), self.max_concurrent)
    }

    /// The estimated time until a new call finds a free slot: the total hold time of the queued
    /// calls and the new call, divided by the number of slots.
    fn retry_after(&self) -> Duration {
        let held = self.held.mean().unwrap_or(DEFAULT_HOLD_TIME);
        hold_time::turn(held, self.queued(), self.max_concurrent).clamp(RETRY_MIN, RETRY_MAX)
    }
}

#[cfg(test)]
mod tests;
