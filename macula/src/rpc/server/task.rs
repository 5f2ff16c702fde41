//! The task of a [`Worker`], which continues its calls after their first poll.
//!
//! The reader makes that poll with the task's waker, and then puts the worker into the task's
//! `Mailbox`. So the task runs only when the handler is woken. When the call ends, the task returns
//! the worker to the connection, and sleeps until the worker's next call or its eviction.
//!
//! Three simpler designs fail:
//!
//! - Handlers cannot share a task. A reply wakes the connection's writer into tokio's LIFO slot,
//!   which no other worker thread can steal, so the next handler in that task would hold the reply
//!   back for as long as it blocks.
//! - Polling handlers in the connection's task could deadlock one that blocks on a call to that
//!   peer.
//! - Spawning at the first wake could drop the handler inside `wake`, under a foreign lock, when
//!   the runtime shuts down.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::worker::{Ending, Worker};
use crate::rpc::channel::Channel;

/// A worker's handle to its task. Dropping it makes the task exit.
pub(super) struct TaskHandle(Arc<Mailbox>);

struct Mailbox {
    waker: Waker,
    state: Mutex<State>,
}

enum State {
    /// Whatever wakes the task next will find its call.
    Asleep,
    /// The task may have consumed a wake that was meant for its next call.
    Woken,
    /// The task has a call that it has not picked up yet.
    Assigned(Box<Worker>),
    Exited,
}

struct Task {
    channel: Arc<Channel>,
    /// `None` until the first poll, which provides the waker.
    mailbox: Option<Arc<Mailbox>>,
    /// Set while the worker has a call.
    worker: Option<Box<Worker>>,
}

impl TaskHandle {
    pub(super) fn waker(&self) -> &Waker {
        &self.0.waker
    }
}

impl Drop for TaskHandle {
    fn drop(&mut self) {
        *self.0.state.lock() = State::Exited;
        self.0.waker.wake_by_ref();
    }
}

/// Continues the call of a worker in its task, which is spawned if the worker has none.
#[inline]
pub(super) fn assign(mut worker: Box<Worker>, channel: &Arc<Channel>) {
    if let Some(mailbox) = worker.task.as_ref().map(|task| Arc::clone(&task.0)) {
        let mut state = mailbox.state.lock();
        if !matches!(*state, State::Exited) {
            let was_woken = matches!(*state, State::Woken);
            *state = State::Assigned(worker);
            drop(state);
            if was_woken {
                mailbox.waker.wake_by_ref();
            }
            return;
        }
    }

    worker.task = None;
    let task = Task { channel: Arc::clone(channel), mailbox: None, worker: Some(worker) };
    channel.server.executor.spawn_handler(task);
}

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { channel, mailbox, worker } = self.get_mut();
        match (&mut *worker, &*mailbox) {
            (None, Some(mailbox)) => *worker = ready!(mailbox.poll_worker()),
            (Some(worker), None) => {
                // The waker of a spawned task never changes.
                let state = Mutex::new(State::Asleep);
                let new = mailbox.insert(Arc::new(Mailbox { waker: cx.waker().clone(), state }));
                worker.task = Some(TaskHandle(Arc::clone(new)));
                worker.call.control.set_task(cx.waker());
            }
            _ => {}
        }

        let Some(running) = worker else { return Poll::Ready(()) };
        let (ending, now) = ready!(running.poll(channel, cx));
        if let Some(worker) = worker.take() {
            worker.finish(channel, ending, now);
        }
        Poll::Pending
    }
}

impl Mailbox {
    /// Takes the worker with its next call. Resolves to `None` if the task must exit.
    #[inline]
    fn poll_worker(&self) -> Poll<Option<Box<Worker>>> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Asleep) {
            State::Assigned(worker) => Poll::Ready(Some(worker)),
            State::Exited => Poll::Ready(None),
            State::Asleep | State::Woken => {
                *state = State::Woken;
                Poll::Pending
            }
        }
    }
}

impl Drop for Task {
    /// A task has a call here only if its runtime is shutting down.
    fn drop(&mut self) {
        let exit =
            |mailbox: &Arc<Mailbox>| std::mem::replace(&mut *mailbox.state.lock(), State::Exited);
        let assigned = match self.mailbox.as_ref().map(exit) {
            Some(State::Assigned(worker)) => Some(worker),
            _ => None,
        };

        if let Some(worker) = self.worker.take().or(assigned) {
            worker.call.control.abort();
            worker.finish(&self.channel, Ending::Stopped, Instant::now());
        }
    }
}
