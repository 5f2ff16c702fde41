//! Finishes a call that its caller has left behind, without a task if possible.
//!
//! Such a call occupies a slot on its connection, and is its own waker. The connection that receives
//! a successful reply wakes it, and it accounts for that reply in place. Anything else may need
//! decoding, and no code of the application may run in a connection's task. So the call then moves
//! to a task.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};

use nebula_util::sync::Mutex;
use slab::Slab;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::BackgroundCalls;

/// A call that can continue in a task. Dropping it cancels it.
pub(crate) trait Detachable: Future<Output = ()> + Send + 'static {
    /// Accounts for the successes that have arrived, without running code of the application.
    /// Resolves when the call cannot continue that way.
    fn poll_in_place(&mut self, cx: &Context<'_>) -> Poll<()>;

    /// Whether the call was polled with its [`Detached`] waker, and only waits for a connection.
    fn is_parked(&self) -> bool {
        false
    }

    fn is_finished(&self) -> bool;
}

/// The calls of a node that have no task, which its stop must wake. `None` once it has stopped.
pub(super) type DetachedCalls = Mutex<Option<Slab<Waker>>>;

/// The node that makes a call.
type Owner = dyn AsRef<BackgroundCalls> + Send + Sync;

pub(crate) struct Detached<C> {
    /// Taken when the call finishes or moves to a task.
    running: Mutex<Option<Running<C>>>,
    /// Tells [`run`](Self::run) of a wake that has come before it.
    was_woken: AtomicBool,
}

struct Running<C> {
    call: C,
    local_node: Arc<Owner>,
    /// The call's key among the [`DetachedCalls`].
    key: usize,
    /// Makes the node's shutdown wait for the call.
    _running: TaskTrackerToken,
}

/// Lets a call finish in the background, until its node stops.
pub(crate) fn detach<C, N>(call: C, local_node: Arc<N>)
where
    C: Detachable,
    N: AsRef<BackgroundCalls> + Send + Sync + 'static,
{
    Detached::new().run(call, local_node);
}

impl<C: Detachable> Detached<C> {
    /// Creates the waker of a call that is polled before it is [detached](Self::run).
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { running: Mutex::new(None), was_woken: AtomicBool::new(false) })
    }

    pub(crate) fn run(self: Arc<Self>, call: C, local_node: Arc<Owner>) {
        let waker = Waker::from(Arc::clone(&self));

        // Locked first, so that a concurrent stop finds the call.
        let mut state = self.running.lock();
        let background = (*local_node).as_ref();
        let key = background.detached.lock().as_mut().map(|calls| calls.insert(waker));
        let Some(key) = key else { return };
        let _running = background.tasks.token();
        let is_parked = call.is_parked();
        *state = Some(Running { call, local_node, key, _running });
        drop(state);

        // The first wake registers the waker, or makes up for an earlier one.
        if !is_parked || self.was_woken.load(Relaxed) {
            self.wake();
        }
    }
}

impl<C: Detachable> Wake for Detached<C> {
    // A connection holds no lock while it wakes a call.
    fn wake(self: Arc<Self>) {
        // Set before the lock is taken, so that either `run` sees it, or this wake finds the call.
        self.was_woken.store(true, Relaxed);
        let waker = Waker::from(Arc::clone(&self));
        let cx = Context::from_waker(&waker);
        let ended = self.running.lock().take_if(|running| {
            (*running.local_node).as_ref().has_stopped()
                || running.call.poll_in_place(&cx).is_ready()
        });
        let Some(Running { call, local_node, key, _running }) = ended else { return };

        let background = (*local_node).as_ref();
        let _waker = background.detached.lock().as_mut().map(|calls| calls.try_remove(key));

        // If the node has stopped, the task cancels the call.
        if !call.is_finished() {
            background.run(call);
        }
    }
}
