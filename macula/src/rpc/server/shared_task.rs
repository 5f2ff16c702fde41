//! One task for the cheap handlers of a busy connection.
//!
//! Waking a task for each call of a batch wakes other threads, which costs more than a cheap
//! handler does.
//!
//! Guarantee: a call is polled after each wake, and moves to a [task of its own](TaskPool) within
//! two ticks, or three behind a handler that blocks. The calls of a method move as soon as one of
//! its polls is slow, and all calls move while the connection needs most of a core.

mod watchdog;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::coop::poll_proceed;
use tokio::time::{Instant, sleep};

use super::polls::threads::is_multi_threaded;
use super::polls::{SLOW_POLL, TimedCall, run_queue_delay};
use super::task_pool::TaskPool;
use crate::io::CallSpawner;
use crate::sync::{Mutex, MutexGuard};
use crate::util::on_drop::OnDrop;

const TICK: Duration = Duration::from_millis(10);
const MAX_IDLE_TICKS: u32 = 3;
/// The shared task enforces no deadlines, so a call needs this much time left.
pub(super) const MIN_TIME_LEFT: Duration = Duration::from_millis(50);
/// How long a saturated connection does without the shared task.
const BACKOFF: Duration = Duration::from_millis(500);

/// A connection is saturated if its calls take more than this part of the time.
const MAX_BUSY_PERCENT: u32 = 70;

#[derive(Default)]
pub(super) struct SharedTask(Mutex<State>);

#[derive(Default)]
struct State {
    /// Changes when the task stops, which invalidates its slots.
    generation: u64,
    is_running: bool,
    not_before: Option<Instant>,
    entries: Vec<Entry>,
    free: Vec<Slot>,
    ready: VecDeque<usize>,
    worker: Option<Waker>,
    /// The time in handlers since the last tick.
    busy: Duration,
    /// The ticks since calls last overlapped.
    idle_ticks: u32,
}

#[derive(Default)]
struct Entry {
    /// `None` while the call is being polled.
    call: Option<(Slot, TimedCall)>,
    is_woken: bool,
    has_seen_tick: bool,
}

/// The exclusive right to an entry.
pub(super) struct Slot {
    generation: u64,
    index: usize,
    pub(super) waker: Waker,
}

struct SlotWaker(Arc<SharedTask>, usize);

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.0.0.lock();
        if let Some(entry) = state.entries.get_mut(self.1)
            && !std::mem::replace(&mut entry.is_woken, true)
            && entry.call.is_some()
        {
            schedule(state, self.1);
        }
    }
}

fn schedule(mut state: MutexGuard<'_, State>, index: usize) {
    state.ready.push_back(index);
    let worker = state.worker.take();
    drop(state);
    worker.into_iter().for_each(Waker::wake);
}

impl TaskPool {
    /// Returns a slot for a new call, if the task runs. Concurrent calls start the task.
    pub(super) fn reserve_shared(
        self: &Arc<Self>,
        spawner: &CallSpawner,
        is_concurrent: bool,
        now: Instant,
    ) -> Option<Slot> {
        let task = self.shared.get_or_init(Arc::default);
        let mut state = task.0.lock();
        let generation = state.generation;
        if !state.is_running {
            if is_concurrent && state.not_before.is_none_or(|at| at <= now) {
                state.is_running = true;
                drop(state);
                let runner = || Runner {
                    task: Arc::clone(task),
                    pool: Arc::clone(self),
                    spawner: spawner.clone(),
                    generation,
                };
                let worker = runner();
                spawner.spawn_handler(runner().supervise().boxed());
                spawner.spawn_handler(poll_fn(move |cx| worker.poll_calls(cx)).boxed());
            }
            return None;
        }
        if is_concurrent {
            state.idle_ticks = 0;
        }
        let slot = state.free.pop().unwrap_or_else(|| {
            let index = state.entries.len();
            state.entries.push(Entry::default());
            Slot { generation, index, waker: Arc::new(SlotWaker(Arc::clone(task), index)).into() }
        });
        let entry = &mut state.entries[slot.index];
        (entry.is_woken, entry.has_seen_tick) = (false, false);
        Some(slot)
    }

    /// Continues a call whose first poll had the waker of `slot`, or frees the slot.
    pub(super) fn resume_shared(
        self: &Arc<Self>,
        slot: Slot,
        call: Option<TimedCall>,
        took: Duration,
        spawner: &CallSpawner,
    ) {
        call.iter().for_each(|call| call.control.wake_on_cancel(&slot.waker));
        if let Some(call) = self.shared.get_or_init(Arc::default).put(slot, call, took) {
            self.start(call, spawner);
        }
    }
}

impl SharedTask {
    /// Takes a slot back after a poll that `took` this long, with its call if that is pending.
    /// Returns the call if the task has stopped meanwhile.
    fn put(&self, slot: Slot, call: Option<TimedCall>, took: Duration) -> Option<TimedCall> {
        let mut state = self.0.lock();
        if state.generation != slot.generation {
            return call;
        }
        state.busy += took;
        let index = slot.index;
        match call {
            Some(call) => {
                state.entries[index].call = Some((slot, call));
                if state.entries[index].is_woken {
                    schedule(state, index);
                }
            }
            None => state.free.push(slot),
        }
        None
    }
}

/// One generation of the task.
struct Runner {
    task: Arc<SharedTask>,
    pool: Arc<TaskPool>,
    spawner: CallSpawner,
    generation: u64,
}

impl Runner {
    fn state(&self) -> Option<MutexGuard<'_, State>> {
        Some(self.task.0.lock()).filter(|state| state.generation == self.generation)
    }

    fn poll_calls(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut delay_before = None;
        loop {
            ready!(poll_proceed(cx)).made_progress();
            let Some(mut state) = self.state() else { return Poll::Ready(()) };
            let Some(index) = state.ready.pop_front() else {
                state.worker = Some(cx.waker().clone());
                return Poll::Pending;
            };
            let Some((slot, mut call)) = state.entries[index].call.take() else { continue };
            state.entries[index].is_woken = false;
            let calls = state.entries.len();
            drop(state);
            if !call.cost().is_some_and(|cost| cost.is_cheap()) {
                self.task.put(slot, None, Duration::ZERO);
                self.evict([call]);
                continue;
            }
            let delay_before = *delay_before.get_or_insert_with(run_queue_delay);
            let (polled, mut took) = call.poll(&mut Context::from_waker(&slot.waker));
            if took > SLOW_POLL {
                let preempted = delay_before.and_then(|it| run_queue_delay()?.checked_sub(it));
                took = took.saturating_sub(preempted.unwrap_or_default());
            }
            call.cost().inspect(|cost| cost.record_shared(took, calls));
            self.evict(self.task.put(slot, polled.is_pending().then_some(call), took));
        }
    }

    /// Runs in a second task, so that it also rescues the calls behind a handler that blocks.
    async fn supervise(self) {
        // If the runtime shuts down, the calls are dropped.
        let _stop = OnDrop::new(|| drop(self.stop(None)));
        let waker = poll_fn(|cx| Poll::Ready(Arc::new(cx.waker().clone()))).await;
        if is_multi_threaded() && watchdog::watch(&waker).is_err() {
            return self.evict(self.stop(Some(Instant::now() + BACKOFF)));
        }
        loop {
            let began = Instant::now();
            sleep(TICK).await;
            if !self.tick(began.elapsed()) {
                return;
            }
        }
    }

    /// Returns whether the task continues.
    fn tick(&self, elapsed: Duration) -> bool {
        let Some(mut state) = self.state() else { return false };
        let State { entries, free, busy, idle_ticks, .. } = &mut *state;
        *idle_ticks += 1;
        let is_stalled =
            entries.iter().any(|it| it.has_seen_tick && it.is_woken && it.call.is_some());
        let is_saturated = std::mem::take(busy) > elapsed * MAX_BUSY_PERCENT / 100;
        if is_stalled || is_saturated || *idle_ticks > MAX_IDLE_TICKS {
            drop(state);
            self.evict(self.stop(is_saturated.then(|| Instant::now() + BACKOFF)));
            return false;
        }
        let mut old_calls = Vec::new();
        for entry in entries {
            if std::mem::replace(&mut entry.has_seen_tick, true)
                && let Some((slot, call)) = entry.call.take()
            {
                free.push(slot);
                old_calls.push(call);
            }
        }
        drop(state);
        self.evict(old_calls);
        true
    }

    /// Ends this generation, and returns its calls.
    fn stop(&self, not_before: Option<Instant>) -> Vec<TimedCall> {
        let next = State { generation: self.generation + 1, not_before, ..State::default() };
        let old = self.state().map(|mut it| std::mem::replace(&mut *it, next)).unwrap_or_default();
        old.worker.into_iter().for_each(Waker::wake);
        old.entries.into_iter().filter_map(|entry| Some(entry.call?.1)).collect()
    }

    fn evict(&self, calls: impl IntoIterator<Item = TimedCall>) {
        calls.into_iter().for_each(|call| self.pool.start(call, &self.spawner));
    }
}

#[cfg(test)]
mod tests;
