//! Runs calls on in the background after their result is decided, if their method requires it.

use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::client::cast::counts::CastCounters;

/// The calls of one node whose results have no receiver. Each ends by its own deadline, and all of
/// them with the node.
pub(crate) struct BackgroundCalls {
    /// The runtime of the node, since the runtime of the caller may end before the call.
    runtime: Handle,
    tasks: TaskTracker,
    stopped: CancellationToken,
    counts: Arc<CastCounters>,
}

impl BackgroundCalls {
    /// Creates an empty set, whose calls will run on this runtime.
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            tasks: TaskTracker::new(),
            stopped: CancellationToken::new(),
            counts: Arc::default(),
        }
    }

    /// Runs these calls to their end.
    pub(crate) fn run(&self, calls: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped.clone();
        let task = async move {
            tokio::select! {
                () = calls => {}
                () = stopped.cancelled() => {}
            }
        };
        self.tasks.spawn_on(task.boxed(), &self.runtime);
    }

    /// Cancelled when the node has stopped waiting for its calls.
    pub(crate) fn stopped(&self) -> &CancellationToken {
        &self.stopped
    }

    /// Returns the counters of the one-way calls.
    pub(crate) fn counts(&self) -> Arc<CastCounters> {
        Arc::clone(&self.counts)
    }

    /// Stops all calls, and those that are added later.
    #[cfg(feature = "testing")]
    pub(crate) fn stop(&self) {
        self.tasks.close();
        self.stopped.cancel();
    }

    /// Waits until all calls have ended. Stops those that have not ended by `over`, and those that
    /// are added later.
    pub(crate) async fn finish(&self, over: Instant) {
        self.tasks.close();
        if timeout_at(over, self.tasks.wait()).await.is_err() {
            tracing::warn!(calls = self.tasks.len(), "calls in the background are given up");
        }
        self.stopped.cancel();
    }
}

impl fmt::Debug for BackgroundCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackgroundCalls").field("calls", &self.tasks.len()).finish()
    }
}
