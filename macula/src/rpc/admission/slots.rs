//! A counting semaphore with a FIFO wait queue.
//!
//! Guarantee: while no call is queued, acquiring and releasing a slot are one atomic operation
//! each. The lock is taken only while calls are queued. A released slot goes to the head of the
//! queue, so calls get slots in arrival order.

use std::mem::DropGuard;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::{Notify, oneshot};

use super::fair_queue::{EvictionScope, FairQueue};
use super::flow::Flow;

/// Layout of the packed counters: running calls, queued calls, and the low bits of the total number
/// of acquisitions.
const RUNNING_BITS: u32 = 24;
const WAITING_BITS: u32 = 32;
const ONE_WAITING: u64 = 1 << RUNNING_BITS;
const ONE_ACQUISITION: u64 = 1 << (RUNNING_BITS + WAITING_BITS);

/// The slots and their queue. A queued call receives a `T` when it gets a slot.
pub(super) struct CallSlots<T> {
    capacity: u64,
    counts: AtomicU64,
    queue: Mutex<FairQueue<oneshot::Sender<T>>>,
    idle: Notify,
    idle_waiters: AtomicUsize,
}

impl<T> CallSlots<T> {
    /// Creates `capacity` slots. The acquisition count starts at `acquisitions`.
    pub(super) fn new(capacity: usize, acquisitions: u8) -> Self {
        Self {
            capacity: (capacity as u64).clamp(1, (1 << RUNNING_BITS) - 1),
            counts: AtomicU64::new(u64::from(acquisitions) * ONE_ACQUISITION),
            queue: Mutex::new(FairQueue::new()),
            idle: Notify::new(),
            idle_waiters: AtomicUsize::new(0),
        }
    }

    pub(super) fn running(&self) -> usize {
        running(self.counts.load(SeqCst)) as usize
    }

    pub(super) fn waiting(&self) -> usize {
        waiting(self.counts.load(SeqCst)) as usize
    }

    /// The number of calls that have taken a slot, modulo 256.
    pub(super) fn acquisitions(&self) -> u8 {
        acquisitions(self.counts.load(SeqCst))
    }

    /// Raises the eight-bit [acquisition count](Self::acquisitions) to `to`, unless it is already
    /// higher.
    pub(super) fn raise_acquisitions(&self, to: u8) {
        let raised = |counts| {
            let raised = (counts & (ONE_ACQUISITION - 1)) | (u64::from(to) * ONE_ACQUISITION);
            (counts < raised).then_some(raised)
        };
        self.counts.try_update(SeqCst, SeqCst, raised).discard("already high enough");
    }

    /// Takes a slot if one is free. This never jumps the queue: while calls wait, all slots are
    /// taken.
    pub(super) fn take(&self) -> bool {
        self.take_counted().is_some()
    }

    /// Takes a slot if one is free, and returns the updated [acquisition
    /// count](Self::acquisitions).
    #[inline]
    pub(super) fn take_counted(&self) -> Option<u8> {
        let take = |counts| (running(counts) < self.capacity).then(|| after_taking(counts));
        let before = self.counts.try_update(SeqCst, SeqCst, take).ok()?;
        Some(acquisitions(after_taking(before)))
    }

    /// Joins the queue if fewer than `capacity` calls wait. If a slot has become free meanwhile,
    /// takes it instead.
    pub(super) fn join(&self, capacity: usize, flow: Option<Flow>) -> QueueOutcome<T> {
        let mut queue = self.queue.lock();
        let capacity = (capacity as u64).min((1 << WAITING_BITS) - 1);
        let mut counts = self.counts.load(SeqCst);
        loop {
            let free = running(counts) < self.capacity;
            if !free && waiting(counts) >= capacity {
                return QueueOutcome::Full;
            }
            let next = if free { after_taking(counts) } else { counts + ONE_WAITING };
            match self.counts.compare_exchange(counts, next, SeqCst, SeqCst) {
                Ok(_) if free => return QueueOutcome::Acquired,
                Ok(_) => break,
                Err(changed) => counts = changed,
            }
        }
        let (sender, grant) = oneshot::channel();
        QueueOutcome::Queued(queue.push(flow, sender), grant)
    }

    /// Evicts calls in favour of `flow` until the queue has shrunk to a target length, which
    /// `target_len` computes from the current length. Returns false, and evicts nothing, if there
    /// are too few fair victims.
    pub(super) fn evict_for(
        &self,
        flow: Flow,
        scope: EvictionScope,
        target_len: impl FnOnce(usize) -> Option<usize>,
    ) -> bool {
        let mut queue = self.queue.lock();
        // Look for a single victim first: most rejected calls belong to the heaviest flow, so there
        // is none.
        let victims = queue.victims(flow, 1, scope).and_then(|_| {
            queue.victims(flow, queue.len().saturating_sub(target_len(queue.len())?), scope)
        });
        let Some(victims) = victims else { return false };
        let evicted =
            Vec::from_iter(victims.into_iter().filter_map(|entry_id| queue.remove(entry_id)));
        self.counts.fetch_sub(evicted.len() as u64 * ONE_WAITING, SeqCst);
        // Dropping the senders wakes the evicted calls, so the lock is released first.
        drop(queue);
        true
    }

    /// Leaves the queue, unless the call has already been granted a slot.
    pub(super) fn leave(&self, entry_id: u64) {
        let mut queue = self.queue.lock();
        if queue.remove(entry_id).is_some() {
            self.counts.fetch_sub(ONE_WAITING, SeqCst);
        }
    }

    /// Releases a slot, or hands it to the head of the queue. `grant` creates the value for that
    /// call, and `reclaim` receives the value if the call was dropped.
    #[inline]
    pub(super) fn release(&self, grant: impl Fn() -> T, reclaim: impl Fn(T)) {
        if !self.free_if_no_waiter() {
            self.grant_to_waiter(grant, reclaim);
        }
    }

    /// Frees a slot if no call waits for one.
    #[inline]
    fn free_if_no_waiter(&self) -> bool {
        let free = |counts| (waiting(counts) == 0).then_some(counts.wrapping_sub(1));
        let Ok(before) = self.counts.try_update(SeqCst, SeqCst, free) else { return false };
        if running(before) == 1 && self.idle_waiters.load(SeqCst) > 0 {
            self.idle.notify_waiters();
        }
        true
    }

    /// Passes a slot to the first call that still waits, or frees it if there is none.
    #[cold]
    fn grant_to_waiter(&self, grant: impl Fn() -> T, reclaim: impl Fn(T)) {
        loop {
            let first = {
                let mut queue = self.queue.lock();
                let first = queue.pop_oldest();
                if first.is_some() {
                    self.counts.fetch_add(ONE_ACQUISITION.wrapping_sub(ONE_WAITING), SeqCst);
                }
                first
            };
            match first.map(|first| first.send(grant())) {
                Some(Ok(())) => return,
                Some(Err(unclaimed)) => reclaim(unclaimed),
                None => {}
            }
            if self.free_if_no_waiter() {
                return;
            }
        }
    }

    /// Waits until no call holds a slot or waits for one.
    pub(super) async fn idle(&self) {
        self.idle_waiters.fetch_add(1, SeqCst);
        let _waiter_guard = DropGuard::new((), |()| _ = self.idle_waiters.fetch_sub(1, SeqCst));
        loop {
            let mut free = std::pin::pin!(self.idle.notified());
            free.as_mut().enable();
            let counts = self.counts.load(SeqCst);
            if running(counts) == 0 && waiting(counts) == 0 {
                return;
            }
            free.await;
        }
    }
}

/// The result of joining the queue.
pub(super) enum QueueOutcome<T> {
    /// A slot has become free and is taken.
    Acquired,
    /// The call is queued under this ticket number.
    Queued(u64, oneshot::Receiver<T>),
    Full,
}

fn running(counts: u64) -> u64 {
    counts & (ONE_WAITING - 1)
}

fn acquisitions(counts: u64) -> u8 {
    (counts / ONE_ACQUISITION) as u8
}

fn waiting(counts: u64) -> u64 {
    (counts / ONE_WAITING) & ((1 << WAITING_BITS) - 1)
}

fn after_taking(counts: u64) -> u64 {
    counts.wrapping_add(1).wrapping_add(ONE_ACQUISITION)
}
