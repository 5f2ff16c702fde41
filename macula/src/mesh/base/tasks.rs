//! The node's background tasks, and the runtime on which they run.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula_util::task::Process;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::io::IoThread;

/// Timeout for flushing the last packets of closed connections.
pub(crate) const LAST_PACKETS_TIMEOUT: Duration = Duration::from_millis(100);

/// Spawns tasks, and cancels them when the node stops.
pub(crate) struct Tasks {
    /// `None` if the I/O runs on the caller's runtime.
    io: Option<IoThread>,
    process: Process,
    stop: CancellationToken,
    tracker: TaskTracker,
    started_at: Instant,
}

impl Tasks {
    pub(crate) fn new(io: Option<IoThread>) -> Self {
        Self {
            io,
            process: Process::current(),
            stop: CancellationToken::new(),
            tracker: TaskTracker::new(),
            started_at: Instant::now(),
        }
    }

    /// Returns the next multiple of `period` since the node started. This coalesces the timers of
    /// periodic tasks: on an idle node, waking the thread costs more than their work.
    pub(crate) fn next_tick(&self, period: Duration) -> Instant {
        let now = Instant::now();
        let phase = (now - self.started_at).as_nanos() % period.as_nanos();
        now + (period - Duration::from_nanos_u128(phase))
    }

    /// Runs a task until it completes or the node has stopped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(task.boxed(), self.stopped().boxed());
    }

    /// Runs a task until it or `end` completes.
    pub(crate) fn spawn_until(&self, task: BoxFuture<'static, ()>, end: BoxFuture<'static, ()>) {
        let task = async move {
            tokio::select! {
                () = task => {}
                () = end => {}
            }
        };
        let task = self.process.own(task).boxed();
        match &self.io {
            Some(thread) => drop(self.tracker.spawn_on(task, thread.handle())),
            None => drop(self.tracker.spawn(task)),
        }
    }

    /// Cancels the tasks, without waiting for them.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Resolves when [`stop`](Self::stop) is called.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        self.stop.clone().cancelled_owned()
    }

    /// Resolves when the node has stopped and all its tasks have exited.
    pub(crate) async fn wait(&self) {
        self.tracker.wait().await;
    }

    pub(crate) fn io_thread(&self) -> Option<&IoThread> {
        self.io.as_ref()
    }

    /// Calls `abort` if the caller's runtime shuts down while the I/O thread still runs the node.
    pub(crate) fn on_caller_runtime_shutdown(&self, abort: impl FnOnce() + Send + 'static) {
        if let Some(thread) = &self.io {
            thread.on_caller_runtime_shutdown(self.stop.clone(), abort);
        }
    }
}
