//! The work that a graceful shutdown could not finish: the shutdown aborts it, and reports it.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use futures_util::future::{BoxFuture, WeakShared};
use nebula_util::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::contract::error::Error;

/// The result of a shutdown, which all tasks that wait for it share.
pub(crate) type ShutdownResult = Result<(), Arc<Mutex<Error>>>;
type RunningShutdown = WeakShared<BoxFuture<'static, ShutdownResult>>;

#[derive(Clone, Debug)]
pub(crate) struct UnfinishedWork {
    /// Cancelled when the shutdown has stopped waiting for admitted work.
    pub(crate) aborted: CancellationToken,
    /// Cancelled when the application's services have stopped or timed out. Implies `aborted`.
    pub(crate) application_stopped: CancellationToken,
    /// Runs the application's code outside any call, so that the shutdown can wait for its abort.
    pub(crate) tasks: TaskTracker,
    /// The shutdown, once it has begun. Any task that waits for it drives it. Weak, because it
    /// owns the node, which would leak if the runtime were dropped first.
    pub(crate) shutdown: Arc<Mutex<Option<RunningShutdown>>>,
    pub(crate) shutdown_result: Arc<OnceLock<ShutdownResult>>,
    failures: Arc<Mutex<BTreeSet<String>>>,
}

impl Default for UnfinishedWork {
    fn default() -> Self {
        let application_stopped = CancellationToken::new();
        let aborted = application_stopped.child_token();
        let (tasks, shutdown, shutdown_result, failures) = Default::default();
        Self { aborted, application_stopped, tasks, shutdown, shutdown_result, failures }
    }
}

impl UnfinishedWork {
    /// Runs `work`, and returns `None` if the shutdown aborts it first.
    pub(crate) fn supervise<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        let aborted = self.aborted.clone();
        self.tasks.track_future(async move {
            tokio::select! {
                // The abort is checked first. If `work` were polled once more, it could find a
                // service closed by the shutdown, and report that as a failure of its own.
                biased;
                () = aborted.cancelled() => None,
                output = work => Some(output),
            }
        })
    }

    /// Records what a part of the stopping node could not finish or hand over.
    pub(crate) fn report(&self, failure: impl Into<String>) {
        self.failures.lock().insert(failure.into());
    }

    /// Records the streams of a service that have outlasted the grace period, if there were any.
    pub(crate) fn report_aborted_streams(&self, service: &str, count: usize) {
        if count > 0 {
            self.report(format!(
                "aborted open streams of `{service}`: {count}; end them when `cx.closing()` \
                 resolves, or increase the grace period with `.grace(..)`"
            ));
        }
    }

    pub(crate) fn failures(&self) -> Vec<String> {
        self.failures.lock().iter().cloned().collect()
    }
}
