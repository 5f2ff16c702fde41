//! The concurrency limit of a worker: an event holds a slot while it is handled.
//!
//! Events wait for a slot as long as the worker makes progress. If no event starts or finishes for
//! [`STALL_TIMEOUT`], the worker is busy, and publishers send their events to other workers. A
//! publisher then *probes* the busy worker: a long poll that returns once a slot is free, and
//! reserves that slot for the publisher's next event.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::task;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A worker is busy if no event has started or finished for this long.
const STALL_TIMEOUT: Duration = Duration::from_millis(20);
/// The maximum time that an event waits for a slot.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// The maximum time that a probe waits. It is long, because a distant publisher would lose its
/// queue position by probing again.
const MAX_PROBE_WAIT: Duration = Duration::from_secs(4);
/// How long a slot stays reserved for a node. Without reservations, a nearby node could starve
/// distant ones.
const RESERVATION_TIMEOUT: Duration = Duration::from_millis(250);

/// The slots of a worker.
pub(crate) struct WorkerSlots {
    count: u32,
    semaphore: Arc<Semaphore>,
    /// When an event last started or finished.
    last_progress: Mutex<Instant>,
    /// Notified when no event has started or finished for some time.
    stalled: Notify,
    /// Slots reserved for nodes, each with its expiry.
    reservations: Mutex<BTreeMap<NodeId, (Instant, OwnedSemaphorePermit)>>,
}

/// A slot held by an event. Dropping it releases the slot.
pub(crate) struct WorkerSlot {
    slots: Arc<WorkerSlots>,
    _permit: OwnedSemaphorePermit,
}

impl WorkerSlots {
    pub(crate) fn new(count: u32) -> Arc<Self> {
        Arc::new(Self {
            count,
            semaphore: Arc::new(Semaphore::new(count as usize)),
            last_progress: Mutex::new(Instant::now()),
            stalled: Notify::new(),
            reservations: Mutex::default(),
        })
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Waits for a slot for an event from `publisher`. `None` if the worker is busy.
    pub(crate) async fn take(self: &Arc<Self>, publisher: NodeId) -> Option<WorkerSlot> {
        let reserved = self.reservations.lock().remove(&publisher);
        let permit = match reserved {
            Some((_, permit)) => permit,
            None => self.wait().await?,
        };
        self.record_progress();
        Some(WorkerSlot { slots: Arc::clone(self), _permit: permit })
    }

    /// Waits for a permit. Returns `None` if the worker stalls first, or after `MAX_WAIT`.
    async fn wait(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.semaphore).acquire_owned();
        let mut stalled = pin!(self.stalled.notified());
        stalled.as_mut().enable();

        let is_busy = async {
            if !self.is_stalled() {
                stalled.await;
            }
        };

        tokio::select! {
            biased;
            permit = permit => permit.ok(),
            () = is_busy => None,
            () = sleep(MAX_WAIT) => None,
        }
    }

    /// Waits for a slot, and reserves it briefly for `publisher`. Returns `false` if the worker is
    /// busy.
    pub(crate) async fn reserve(self: &Arc<Self>, publisher: NodeId) -> bool {
        let permit = timeout(MAX_PROBE_WAIT, Arc::clone(&self.semaphore).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return false };

        let slots = Arc::clone(self);
        let expires_at = Instant::now() + RESERVATION_TIMEOUT;
        slots.reservations.lock().insert(publisher, (expires_at, permit));
        // A reserved slot needs the watchdog too. It is released if the publisher does not use it.
        task::spawn(
            async move {
                slots.detect_stall().await;
                sleep_until(expires_at).await;
                slots.reservations.lock().retain(|_, (expires_at, _)| *expires_at > Instant::now());
            }
            .boxed(),
        );
        true
    }

    /// Waits until all in-flight events have finished.
    pub(crate) async fn drained(&self) {
        self.semaphore.acquire_many(self.count).await.discard("the semaphore is never closed");
    }

    fn record_progress(&self) {
        *self.last_progress.lock() = Instant::now();
    }

    fn is_stalled(&self) -> bool {
        *self.last_progress.lock() + STALL_TIMEOUT <= Instant::now()
    }

    /// Watchdog, run whenever a slot is taken. Notifies the waiting events if the worker then
    /// stalls, so that they need not check the time themselves.
    async fn detect_stall(&self) {
        sleep(STALL_TIMEOUT).await;
        // After a whole-process pause, let handlers that finished meanwhile run first.
        yield_now().await;
        if self.is_stalled() {
            self.stalled.notify_waiters();
        }
    }
}

impl WorkerSlot {
    /// Runs a handler in this slot. The watchdog runs alongside it once, and does not cancel it.
    pub(crate) async fn run<T>(self, mut handler: BoxFuture<'static, T>) -> T {
        tokio::select! {
            biased;
            result = &mut handler => return result,
            () = self.slots.detect_stall() => {}
        }
        handler.await
    }
}

impl Drop for WorkerSlot {
    fn drop(&mut self) {
        self.slots.record_progress();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    /// Handles an event that takes `time`. Returns the time spent waiting for a slot, as `Err` if
    /// the worker was busy.
    async fn handle(
        slots: &Arc<WorkerSlots>,
        from: u8,
        time: Duration,
    ) -> Result<Duration, Duration> {
        let arrived = Instant::now();
        let slot = slots.take(node(from)).await.ok_or_else(|| arrived.elapsed())?;
        let waited = arrived.elapsed();
        slot.run(sleep(time).boxed()).await;
        Ok(waited)
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_events_wake_only_for_their_slots() {
        for (count, time) in [(1, 7), (2, 15), (8, 19)] {
            let (slots, polls) = (WorkerSlots::new(count), AtomicUsize::new(0));
            let events = (0..50).map(async |_| {
                let mut slot = Box::pin(slots.take(node(1)));
                let slot = poll_fn(|cx| {
                    polls.fetch_add(1, Ordering::Relaxed);
                    slot.as_mut().poll(cx)
                });
                slot.await.unwrap().run(sleep(time * MS).boxed()).await;
            });
            join_all(events).await;
            let polls = polls.into_inner();
            assert!(polls <= 3 * 50, "{polls}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn worker_is_busy_when_no_event_starts_or_finishes() {
        let slots = WorkerSlots::new(2);
        let hour = 3600 * 1000 * MS;
        let later = async {
            sleep(MS).await;
            join_all((0..3).map(|_| handle(&slots, 1, hour))).await
        };
        let (_, _, later) =
            tokio::join!(handle(&slots, 1, hour), handle(&slots, 1, 10 * MS), later);
        assert_eq!(later, [Ok(9 * MS), Err(29 * MS), Err(29 * MS)]);
    }

    #[tokio::test(start_paused = true)]
    async fn event_does_not_wait_for_ever() {
        let slots = WorkerSlots::new(1);
        let waited = join_all((0..100).map(|_| handle(&slots, 1, 10 * MS))).await;
        let handled = waited.iter().filter(|waited| waited.is_ok()).count();
        assert!((49..=51).contains(&handled), "{handled}");
        assert!(waited.contains(&Err(MAX_WAIT)));
    }

    #[tokio::test(start_paused = true)]
    async fn slot_is_reserved_for_the_probing_node() {
        let slots = WorkerSlots::new(1);
        assert!(slots.reserve(node(2)).await);
        assert_eq!(handle(&slots, 1, MS).await, Err(STALL_TIMEOUT));
        assert_eq!(handle(&slots, 2, MS).await, Ok(Duration::ZERO));
        assert!(slots.reserve(node(2)).await);
        sleep(RESERVATION_TIMEOUT + MS).await;
        assert_eq!(handle(&slots, 1, MS).await, Ok(Duration::ZERO));
    }
}
