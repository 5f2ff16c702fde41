//! Admitted work that runs outside any call, such as the handler of a queue group.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

tokio::task_local! {
    static IS_ADMITTED: ();
}

/// A graceful shutdown treats this work like a call in flight: it waits for the work, and keeps the
/// node's services open for the calls that the work makes.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdmittedWork {
    tasks: TaskTracker,
    /// Cancelled when the shutdown begins, so that no new work should start.
    pub(crate) closed: CancellationToken,
}

impl AdmittedWork {
    /// Wraps `work`, so that a shutdown waits for it and `is_current` is true while it is polled.
    pub(crate) fn track<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        self.tasks.track_future(IS_ADMITTED.scope((), work))
    }

    /// Whether tracked work is being polled on this thread.
    pub(crate) fn is_current() -> bool {
        IS_ADMITTED.try_with(|()| ()).is_ok()
    }

    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.tasks.close();
    }

    pub(crate) fn count(&self) -> usize {
        self.tasks.len()
    }

    /// Waits until this is closed, and no work runs.
    pub(crate) async fn finished(&self) {
        self.tasks.wait().await;
    }
}
