//! Runs a node's I/O on the runtime that starts it, or on a dedicated thread.
//!
//! The dedicated thread runs all of the node's background work: its socket, its connections with
//! their readers and writers, and gossip. Handlers run on the runtime that started the node. A
//! handler's first poll happens on the I/O thread, but inside that runtime's context, so the tasks
//! and timers it creates belong to that runtime. A handler that is still pending after the first
//! poll is spawned there.

use std::io;
use std::mem::DropGuard;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::FutureExt;
use nebula_util::discard::Discard as _;
use nebula_util::task::Process;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

use nebula_util::sync::Mutex;

/// Where a node runs its I/O: its socket, connections and gossip.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Io {
    /// On the runtime on which the node is started.
    #[default]
    Shared,
    /// On a dedicated thread with its own runtime. The thread exits with the node, or at the latest
    /// with the runtime that started the node. The node responds to calls and gossip however busy
    /// that runtime is. Handlers still run there, except for their first poll: a handler that
    /// computes for a long time before its first await stalls I/O to all peers once. Methods marked
    /// `spawn` never cause such a stall.
    ///
    /// This does not work on a runtime whose clock is paused. On a `MemoryNetwork`, which uses the
    /// clock of the caller's runtime, it is the same as [`Shared`](Self::Shared).
    Thread,
}

/// A node's I/O thread. It exits when this value is dropped or `quit` is cancelled.
#[derive(Debug)]
pub(crate) struct IoThread {
    /// The runtime of the thread.
    handle: Handle,
    /// The runtime on which the node was started.
    caller_runtime: Handle,
    quit: CancellationToken,
    /// Cancelled when the runtime of the thread has been dropped.
    exited: CancellationToken,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl IoThread {
    /// Must be called within a runtime.
    ///
    /// # Errors
    /// The OS cannot create the thread or the resources of its runtime.
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let quit = CancellationToken::new();
        let exited = CancellationToken::new();
        let quit_signal = quit.clone();
        let exit_guard = exited.clone().drop_guard();
        let thread = std::thread::Builder::new().name("macula-io".into()).spawn(move || {
            runtime.block_on(quit_signal.cancelled());
            drop(runtime);
            drop(exit_guard);
        })?;
        let thread = Mutex::new(Some(thread));
        Ok(Self { handle, caller_runtime: Handle::current(), quit, exited, thread })
    }

    /// Returns the runtime of the thread.
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Calls `stop` if the caller's runtime shuts down before `stopped` is cancelled.
    pub(crate) fn on_caller_runtime_shutdown(
        &self,
        stopped: CancellationToken,
        stop: impl FnOnce() + Send + 'static,
    ) {
        // A runtime drops all its tasks on shutdown.
        let stop_guard = DropGuard::new(stop, |stop| stop());
        self.caller_runtime.spawn(
            async move {
                stopped.cancelled().await;
                drop(DropGuard::dismiss(stop_guard));
            }
            .boxed(),
        );
    }

    /// Makes the thread exit after `final_task` completes.
    pub(crate) fn quit_after(&self, final_task: impl Future<Output = ()> + Send + 'static) {
        let quit = self.quit.clone().drop_guard();
        self.handle.spawn(
            async move {
                final_task.await;
                drop(quit);
            }
            .boxed(),
        );
    }

    /// Stops the thread and its remaining tasks, waiting at most `max_wait` for it to exit.
    pub(crate) async fn shutdown(&self, max_wait: Duration) {
        self.quit.cancel();
        if tokio::time::timeout(max_wait, self.exited.cancelled()).await.is_ok()
            && let Some(thread) = self.thread.lock().take()
        {
            thread.join().discard("the runtime has reported the panic");
        }
    }
}

impl Drop for IoThread {
    fn drop(&mut self) {
        // The thread is not joined, because its own last task may drop this value.
        self.quit.cancel();
    }
}

/// Spawns the I/O tasks and handler tasks of calls, which may run on different runtimes.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallSpawner {
    io: Option<Handle>,
    handlers: Option<Handle>,
    process: Process,
}

impl CallSpawner {
    /// With an I/O thread, handlers run on the runtime that started the node. Without one, each
    /// task runs on the runtime that spawns it.
    pub(crate) fn new(thread: Option<&IoThread>) -> Self {
        let io = thread.map(|thread| thread.handle.clone());
        Self {
            io,
            handlers: thread.map(|thread| thread.caller_runtime.clone()),
            process: Process::current(),
        }
    }

    /// Spawns a task that does I/O.
    pub(crate) fn spawn_io(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.process.own(task);
        match &self.io {
            Some(runtime) => drop(runtime.spawn(task)),
            None => drop(tokio::spawn(task)),
        }
    }

    /// Spawns a task that runs a handler.
    pub(crate) fn spawn_handler(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.process.own(task);
        match &self.handlers {
            Some(runtime) => drop(runtime.spawn(task)),
            None => drop(tokio::spawn(task)),
        }
    }

    /// Runs part of a handler on the current thread, inside the context of the handler runtime.
    pub(crate) fn as_handler<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.handlers.as_ref().map(Handle::enter);
        work()
    }
}
