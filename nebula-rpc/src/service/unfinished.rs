//! The work that a graceful shutdown could not finish: the shutdown aborts it, and reports it.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use futures_util::future::{BoxFuture, WeakShared};
use macula::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::Error;

pub(crate) type ShutdownResult = Result<(), Arc<Mutex<Error>>>;
type RunningShutdown = WeakShared<BoxFuture<'static, ShutdownResult>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct UnfinishedWork {
    /// Cancelled when the shutdown has stopped waiting for the application.
    pub(crate) aborted: CancellationToken,
    /// Runs the application's code outside any call, so that the shutdown can wait for its abort.
    pub(crate) tasks: TaskTracker,
    /// Stop hooks that save data and have a timeout of their own, for which the shutdown waits.
    pub(crate) handovers: TaskTracker,
    /// The shutdown, once it has begun. Any task that waits for it drives it. Weak, because it
    /// owns the node, which would leak if the runtime were dropped first.
    pub(crate) shutdown: Arc<Mutex<Option<RunningShutdown>>>,
    pub(crate) shutdown_result: Arc<OnceLock<ShutdownResult>>,
    failures: Arc<Mutex<BTreeSet<String>>>,
}

impl UnfinishedWork {
    /// Runs `work` until the shutdown aborts it.
    pub(crate) fn supervise<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        self.tasks.track_future(self.aborted.clone().run_until_cancelled_owned(work))
    }

    /// Records what a part of the stopping node could not finish or hand over.
    pub(crate) fn report(&self, failure: impl Into<String>) {
        self.failures.lock().insert(failure.into());
    }

    pub(crate) fn failures(&self) -> Vec<String> {
        self.failures.lock().iter().cloned().collect()
    }
}
