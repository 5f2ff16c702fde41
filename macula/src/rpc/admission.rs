//! Admits, queues or refuses calls.
//!
//! Promise: never more than so many calls run at once, never more than so many wait, and waiting
//! calls start in the order of their arrival. Refusing costs a counter and nothing else, so that it
//! stays cheap exactly when there is too much to do; what was refused has not run. A call that
//! would have to wait, and is unlikely to finish before its deadline, is refused at once, so that
//! no queue entry and no slot is wasted on it.
//!
//! Limits: the time that calls hold their slots is an estimate, the mean of recent samples. One
//! call in sixteen is sampled, and more while the estimate causes refusals or is outdated.
//! `retry_after` is between a millisecond and ten seconds. A call whose turn has come begins,
//! however little time it has left.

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

/// The largest number of calls that may run at once in one gate.
pub const MAX_CONCURRENT: usize = 1 << 20;

/// Of each 256 calls, the last sixteen are timed, from this one on. Reading a clock costs about as
/// much as entering.
const SAMPLED_FROM: u8 = 240;

/// A bound on the calls that run at once, with a bounded queue before it.
///
/// A gate may stand [`within`](Self::within) another one: then a call needs a slot in both.
pub struct Gate {
    outer: Option<Arc<Gate>>,
    max_concurrent: usize,
    max_queued: usize,
    slots: CallSlots<ReservedSlot>,
    /// The time that calls hold their slots.
    held: MeanHoldTime,
}

impl Gate {
    /// A gate for `max_concurrent` running calls (1 to [`MAX_CONCURRENT`]; numbers outside are
    /// taken to the nearer end) and `queue` waiting ones. A queue of zero refuses at once.
    pub fn new(max_concurrent: usize, queue: usize) -> Arc<Self> {
        Self::behind(None, max_concurrent, queue)
    }

    /// A gate behind `outer`, which bounds several gates together: a call runs when it has a slot
    /// in both. It waits in one queue at a time, first in this one. A call that reaches `outer`
    /// without having waited is refused if `outer` is full, or if this gate has no queue. A call
    /// that has waited here always waits there too, so the queue of `outer` may exceed its bound by
    /// the slots of this gate.
    ///
    /// Only the bound of `outer` itself applies, not that of a gate that it stands behind.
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

    /// Requests a slot for a call with this much time `left`, which is evaluated only if the call
    /// would have to wait. The call is refused if the sum of its expected wait, a quarter of that
    /// wait, and the mean time that calls hold their slots is longer. Where that mean alone is
    /// longer, only the wait counts: the handler may extend the deadline once it runs, and not
    /// before.
    ///
    /// No call is refused on the basis of fewer than eight samples, nor if no time is left at all,
    /// which the caller must detect.
    pub fn enter_for(self: &Arc<Self>, left: impl Fn() -> Duration) -> Entry {
        self.enter_if(|wait, held| {
            let left = left();
            left.is_zero() || hold_time::fits(wait, held, left)
        })
    }

    /// Requests a slot. `fits` receives the expected wait and hold time, and returns whether to
    /// wait.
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
                    && let QueueOutcome::Queued(number, turn) = outer.take_or_join_anyway()
                {
                    QueuedCall { gate: Arc::clone(outer), number, turn }.turn().await.keep();
                }
                slot.permit()
            }
            .boxed(),
        )
    }

    /// Takes a slot if one is free, here and in the outer gate; otherwise nothing happens. For
    /// calls that may finish in place: it does not clone the gate.
    #[inline]
    pub fn pass(self: &Arc<Self>) -> Option<Pass<'_>> {
        let taken = self.slots.take_counted()?;
        if let Some(outer) = &self.outer
            && !outer.slots.take()
        {
            self.give_back();
            return None;
        }
        Some(Pass { gate: self, since: sampled(taken), kept: false })
    }

    /// Frees a slot here and in the outer gate, held since `since` if sampled.
    #[inline]
    fn leave(self: &Arc<Self>, since: Option<Instant>) {
        if let Some(since) = since {
            self.sample(since.elapsed());
        }
        self.give_back();
        if let Some(outer) = &self.outer {
            outer.give_back();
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
                self.give_back();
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
        if self.queued() < self.max_queued && !self.is_in_time(inner, fits) {
            return QueueOutcome::Full;
        }
        self.slots.join(self.max_queued)
    }

    /// Like `take_or_join`, for a call that has waited before: it is not refused.
    fn take_or_join_anyway(&self) -> QueueOutcome<ReservedSlot> {
        if self.slots.take() { QueueOutcome::Free } else { self.slots.join(usize::MAX) }
    }

    #[inline]
    fn give_back(self: &Arc<Self>) {
        self.slots.give_back(|| ReservedSlot::new(self), ReservedSlot::keep);
    }

    fn refuse(&self) -> Entry {
        Entry::Refused { retry_after: self.retry_after() }
    }

    /// The number of calls that hold a slot.
    pub fn running(&self) -> usize {
        self.slots.running()
    }

    /// The number of calls that wait for one.
    pub fn queued(&self) -> usize {
        self.slots.waiting()
    }

    /// Waits until no call holds a slot or waits for one. Calls that enter meanwhile are waited
    /// for, too.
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

/// The decision of a gate about one call.
pub enum Entry {
    /// It may run, as long as it holds the permit.
    Admitted(Permit),
    /// The call is queued, and leaves the queue when the future is dropped.
    Queued(BoxFuture<'static, Permit>),
    /// The call is refused, and may be retried later.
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

/// A slot in a gate and in its outer gate, freed when dropped.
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
    /// The permit for the same slot.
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

/// A slot that has no permit yet: freed when dropped.
struct ReservedSlot {
    gate: Arc<Gate>,
    kept: bool,
}

impl ReservedSlot {
    fn new(gate: &Arc<Gate>) -> Self {
        Self { gate: Arc::clone(gate), kept: false }
    }

    /// The permit for this slot, and for one in the gate around it that is taken already.
    fn permit(self) -> Permit {
        let permit = Permit::new(Arc::clone(&self.gate));
        self.keep();
        permit
    }

    /// Leaves the slot taken.
    fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        if !self.kept && !cfg!(mutant = "permit_leaked") {
            self.gate.give_back();
        }
    }
}

/// After this many calls without a sample, the estimate is outdated and refuses no calls.
const STALE_AFTER: u8 = 64;

/// The assumed duration of calls before the first sample.
const UNMEASURED: Duration = Duration::from_millis(50);

const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

impl Gate {
    /// Whether a call would finish in time if it waited, or whether there are too few samples to
    /// decide.
    fn is_in_time(&self, inner: Option<&Self>, fits: impl Fn(Duration, Duration) -> bool) -> bool {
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
            // The estimate refuses a call, or is not reliable enough to do so: take more samples.
            inner.into_iter().chain([self]).for_each(|gate| gate.slots.recount(SAMPLED_FROM));
        }
        in_time.unwrap_or(true)
    }

    /// The expected wait of another call, as far as it is known.
    fn wait(&self) -> Duration {
        let full = self.running() >= self.max_concurrent;
        let held = self.held.reliable_mean().filter(|_| full).unwrap_or_default();
        hold_time::turn(held, self.queued(), self.max_concurrent)
    }

    /// The time after which another call is likely to find a free slot: the hold time of the queued
    /// calls and its own, divided by the number of slots.
    fn retry_after(&self) -> Duration {
        let held = self.held.mean().unwrap_or(UNMEASURED);
        hold_time::turn(held, self.queued(), self.max_concurrent).clamp(RETRY_MIN, RETRY_MAX)
    }
}

#[cfg(test)]
mod tests;
