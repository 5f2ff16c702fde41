//! A pool of tasks for the handlers of one connection.
//!
//! The connection's reader polls most handlers once itself. A handler that is still pending moves
//! to a task of its own, so that handlers run in parallel:
//!
//! 1. The reader `take`s an idle task, and makes the first poll with that task's waker.
//! 2. If the handler has finished, the reader returns the task with `put_back`. Otherwise `resume`
//!    puts the call into the task's `Mailbox`, or spawns a task if none was idle.
//! 3. The task runs the call, and then waits in the pool for the next one, for up to `KEEP_ALIVE`.
//!
//! Reusing a task saves three costs per call: the spawn, a timer, and a poll that only replaces the
//! waker. Each task has one timer, for both the deadline of its call and its own idle timeout.
//!
//! Three simpler designs fail:
//!
//! - Handlers cannot share a task. A reply wakes the connection's writer into tokio's LIFO slot,
//!   which no other worker can steal, so the next handler in that task would hold the reply back
//!   for as long as it blocks.
//! - Polling handlers in the connection's task could deadlock one that blocks on a call to that
//!   peer.
//! - Spawning at the first wake could drop the handler inside `wake`, under a foreign lock, when
//!   the runtime shuts down.
//!
//! Guarantee: a call is polled after every wake of its task, at its cancellation and at its
//! deadline. It is dropped if the runtime shuts down.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use nebula_util::sync::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep};

use super::call::task::TaskCall;
use crate::io::CallSpawner;

/// The longest time for which a task stays idle before it exits.
const KEEP_ALIVE: Duration = Duration::from_millis(100);
/// The number of writes after a slow poll that do not wait for other handlers.
const UNBATCHED_WRITES: u32 = 16;

#[derive(Default)]
pub(in crate::rpc) struct TaskPool {
    /// The most recently used task is last.
    idle: Mutex<VecDeque<IdleTask>>,
    /// False if `idle` is known to be empty, so that `take` can skip the lock. That is the usual
    /// state if the handlers never await.
    may_have_idle: AtomicBool,
    /// Read under the lock of `idle`, so that no task is added after `close` has emptied the pool.
    is_closed: AtomicBool,
    /// How many more writes must not wait for handlers, because a handler was recently slow.
    unbatched_writes: AtomicU32,
}

/// The exclusive right to give a task its next call.
pub(super) struct IdleTask(Arc<Mailbox>);

/// The slot through which a task receives its next call.
struct Mailbox {
    waker: Waker,
    state: Mutex<TaskState>,
}

#[expect(clippy::large_enum_variant, reason = "a box would cost each call an allocation")]
enum TaskState {
    /// The task has not been polled since it became idle, and its timer is set for this time.
    Asleep(Instant),
    /// The task may have consumed a wake that was meant for its next call.
    Woken,
    /// The task has a call that it has not picked up yet.
    Assigned(TaskCall),
    Exited,
}

impl IdleTask {
    pub(super) fn waker(&self) -> &Waker {
        &self.0.waker
    }

    fn has_exited(&self) -> bool {
        matches!(*self.0.state.lock(), TaskState::Exited)
    }
}

impl TaskPool {
    #[inline]
    pub(super) fn take(&self) -> Option<IdleTask> {
        if !self.may_have_idle.load(Relaxed) {
            return None;
        }

        let mut idle = self.idle.lock();
        self.may_have_idle.store(idle.len() > 1, Relaxed);
        idle.pop_back()
    }

    /// Returns a task that was not needed.
    pub(super) fn put_back(&self, task: IdleTask) {
        if !task.has_exited() {
            self.push(task);
        }
    }

    /// Runs a call that has not been polled.
    pub(super) fn start(self: &Arc<Self>, call: TaskCall, spawner: &CallSpawner) {
        // No poll has registered the task's waker, so the task must be woken for the first one.
        let task = self.take().inspect(|task| task.waker().wake_by_ref());
        self.resume(task, call, spawner);
    }

    /// Continues a call that was polled with the waker of `task`, or else in a new task.
    #[inline]
    pub(super) fn resume(
        self: &Arc<Self>,
        task: Option<IdleTask>,
        call: TaskCall,
        spawner: &CallSpawner,
    ) {
        if let Some(IdleTask(mailbox)) = task {
            call.control.wake_on_cancel(&mailbox.waker);
            let mut state = mailbox.state.lock();
            if !matches!(*state, TaskState::Exited) {
                let deadline = call.control.deadline();
                // The handler and the cancellation have the task's waker, so only the deadline
                // needs a timer. If the task's timer fires by then anyway, the task can stay
                // asleep.
                let can_skip_wake = matches!(*state, TaskState::Asleep(until) if until <= deadline);
                *state = TaskState::Assigned(call);
                drop(state);
                if !can_skip_wake {
                    mailbox.waker.wake_by_ref();
                }
                return;
            }
        }

        spawner.spawn_handler(Arc::clone(self).run_task(call));
    }

    /// Called for a write of the connection. Returns whether the writer may first yield to the
    /// handlers that are ready to run, in order to batch their replies. After a slow poll it may
    /// not, for `UNBATCHED_WRITES` calls of this method.
    pub(in crate::rpc) fn may_delay_write(&self) -> bool {
        self.unbatched_writes
            .try_update(Relaxed, Relaxed, |remaining| remaining.checked_sub(1))
            .is_err()
    }

    /// Makes all tasks exit as soon as they are idle.
    pub(in crate::rpc) fn close(&self) {
        self.is_closed.store(true, Relaxed);
        let idle = std::mem::take(&mut *self.idle.lock());
        // The pool is closed now, so `push` makes each task exit.
        idle.into_iter().for_each(|task| self.push(task));
    }

    /// Adds an idle task to the pool, or makes it exit if the pool is closed.
    fn push(&self, task: IdleTask) {
        let mut idle = self.idle.lock();
        if self.is_closed.load(Relaxed) {
            drop(idle);
            *task.0.state.lock() = TaskState::Exited;
            return task.waker().wake_by_ref();
        }

        idle.push_back(task);
        self.may_have_idle.store(true, Relaxed);
    }

    /// The body of a pooled task: runs `call`, and then each call that arrives in its mailbox.
    async fn run_task(self: Arc<Self>, mut call: TaskCall) {
        // The waker of a spawned task never changes.
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        call.control.wake_on_cancel(&waker);

        let mailbox = Arc::new(Mailbox { waker, state: Mutex::new(TaskState::Woken) });
        let _exit = DropGuard::new((), |()| self.on_exit(&mailbox));
        let mut timer = pin!(sleep(KEEP_ALIVE));

        loop {
            let idle_until = timer.deadline();
            poll_fn(|cx| self.poll_call(&mut call, timer.as_mut(), cx)).await;
            drop(call);

            // The task idles for at most `KEEP_ALIVE`. A timer that fires sooner is kept, which
            // saves resetting it for each call.
            if timer.deadline() > idle_until || timer.is_elapsed() {
                timer.as_mut().reset(Instant::now() + KEEP_ALIVE);
            }

            // The first poll returns the task to the pool, and later ones wait for its next call.
            let mut is_pooled = false;
            let next = poll_fn(|cx| {
                if is_pooled {
                    return mailbox.poll_next(timer.is_elapsed());
                }
                is_pooled = true;

                // Polling the timer registers the wake for the idle timeout.
                if unconstrained(timer.as_mut()).poll_unpin(cx).is_ready() {
                    return Poll::Ready(None);
                }
                *mailbox.state.lock() = TaskState::Asleep(timer.deadline());
                self.push(IdleTask(Arc::clone(&mailbox)));
                Poll::Pending
            });

            let Some(next) = next.await else { return };
            call = next;
        }
    }

    /// Polls a call, and keeps the timer set for its deadline or earlier.
    fn poll_call(
        &self,
        call: &mut TaskCall,
        mut timer: Pin<&mut Sleep>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        loop {
            let had_fired = timer.is_elapsed();
            let (polled, is_slow) = call.poll(cx);
            if is_slow {
                self.unbatched_writes.store(UNBATCHED_WRITES, Relaxed);
            }

            if polled.is_ready() {
                return Poll::Ready(());
            }

            let deadline = call.control.deadline();
            if had_fired && deadline <= timer.deadline() {
                // The call was polled after its deadline and is still pending, so it needs no more
                // timer.
                return Poll::Pending;
            }

            if had_fired || deadline < timer.deadline() {
                timer.as_mut().reset(deadline);
            }
            // `unconstrained`, because the handler may have exhausted the task's coop budget. If
            // the timer has already fired, the loop polls the call again.
            ready!(unconstrained(timer.as_mut()).poll_unpin(cx));
        }
    }

    /// Marks a task as exited, and removes exited tasks from the front of the pool, where the
    /// longest-idle ones are.
    fn on_exit(&self, mailbox: &Mailbox) {
        // If the runtime is shutting down, this may be a call, which is dropped without the lock.
        let _previous_state = std::mem::replace(&mut *mailbox.state.lock(), TaskState::Exited);

        let mut idle = self.idle.lock();
        while idle.pop_front_if(|task| task.has_exited()).is_some() {}
        if idle.is_empty() {
            idle.shrink_to_fit();
        }
    }
}

impl Mailbox {
    /// Takes the next call. Returns `None` if the task must exit.
    #[inline]
    fn poll_next(&self, has_timed_out: bool) -> Poll<Option<TaskCall>> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, TaskState::Woken) {
            TaskState::Assigned(call) => Poll::Ready(Some(call)),
            TaskState::Asleep(_) | TaskState::Woken if !has_timed_out => Poll::Pending,
            _ => {
                *state = TaskState::Exited;
                Poll::Ready(None)
            }
        }
    }
}

impl fmt::Debug for TaskPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskPool").finish_non_exhaustive()
    }
}
