//! Runs and counts the calls that outlive their caller: casts, and the stragglers of multicast calls.
//!
//! [`straggler_budget`] bounds the memory that stragglers hold.

pub(crate) mod detached;
pub(crate) mod straggler_budget;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use nebula_util::task::Process;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::detached::DetachedCalls;
use crate::call::error::CallError;
use crate::call::method::CalledMethod;

/// The minimum interval between two warnings about failed casts.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A node's detached calls. Each is bounded by its own deadline, and all are cancelled when the
/// node stops.
pub(crate) struct BackgroundCalls {
    /// The node's runtime, because the caller's runtime may shut down before the call finishes.
    runtime: Handle,
    process: Process,
    tasks: TaskTracker,
    detached: DetachedCalls,
    stopped: CancellationToken,
    /// The state of `stopped`, which can be read without a lock.
    has_stopped: AtomicBool,
    pub(crate) counts: Arc<CastCounters>,
}

impl BackgroundCalls {
    /// Creates an empty set, whose calls will run on this runtime.
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            process: Process::current(),
            tasks: TaskTracker::new(),
            detached: Mutex::new(Some(slab::Slab::new())),
            stopped: CancellationToken::new(),
            has_stopped: AtomicBool::new(false),
            counts: Arc::default(),
        }
    }

    /// Spawns a task that runs `calls` until they complete or the node stops.
    pub(crate) fn run(&self, calls: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped.clone();
        let task = async move {
            tokio::select! {
                // The stop wins, so that a cast that is still waiting is not sent after it. Sending
                // the cast would make it return `Ok`.
                biased;
                () = stopped.cancelled() => {}
                () = calls => {}
            }
        };
        self.tasks.spawn_on(self.process.own(task).boxed(), &self.runtime);
    }

    #[inline]
    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped.load(Relaxed)
    }

    /// Cancels all calls, including any added later.
    fn cancel_all(&self) {
        self.has_stopped.store(true, Relaxed);
        self.stopped.cancel();
        let detached = self.detached.lock().take().unwrap_or_default();
        detached.into_iter().for_each(|(_, call)| call.wake());
    }

    /// Cancelled when the node has stopped waiting for its calls.
    pub(crate) fn stopped(&self) -> &CancellationToken {
        &self.stopped
    }

    /// Cancels all calls, including any added later.
    #[cfg(feature = "testing")]
    pub(crate) fn stop(&self) {
        self.tasks.close();
        self.cancel_all();
    }

    /// Waits until no call is running.
    pub(crate) async fn idle(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Waits for all calls to finish. Cancels calls that are still running at `deadline`, and any
    /// added later. Returns the number of calls that were still running.
    pub(crate) async fn finish(&self, deadline: Instant) -> usize {
        let finished = timeout_at(deadline, self.idle()).await;
        let calls = finished.map_or(self.tasks.len(), |()| 0);
        if calls > 0 {
            tracing::warn!(
                target: "nebula::client::background",
                calls,
                "cancelling unfinished background calls"
            );
        }

        self.cancel_all();
        calls
    }
}

/// Counts of the fire-and-forget calls that a node has made since it started: see
/// [`Call::cast`](crate::Call::cast). Calls that have begun but are neither answered nor failed are
/// in flight.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct CastCounts {
    /// Casts that have returned `Ok`.
    pub begun: u64,
    /// The subset of `begun` that the method answered, with a value or an application error.
    pub answered: u64,
    /// The subset of `begun` that got no answer: lost with a node or a connection, denied by a
    /// plugin, panicked, timed out, or cancelled when the node stopped.
    pub failed: u64,
}

/// The atomic counters behind [`CastCounts`].
pub(crate) struct CastCounters {
    begun: AtomicU64,
    answered: AtomicU64,
    failed: AtomicU64,
    warnings: Mutex<LogThrottle>,
}

impl Default for CastCounters {
    fn default() -> Self {
        Self {
            begun: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            warnings: Mutex::new(LogThrottle::new(1, WARNING_INTERVAL)),
        }
    }
}

impl CastCounters {
    /// If a warning about a failed cast is due, returns the total of failures including that cast.
    fn take_warning(&self) -> Option<u64> {
        self.warnings.lock().may_log(Instant::now()).map(|_| self.failed.load(Relaxed) + 1)
    }

    pub(crate) fn read(&self) -> CastCounts {
        // Read the results before `begun`, so that there are never more results than calls.
        let answered = self.answered.load(Relaxed);
        let failed = self.failed.load(Relaxed);
        CastCounts { begun: self.begun.load(Relaxed), answered, failed }
    }
}

/// Counts one cast. A cast that was started counts as failed on drop, unless `finish` was called
/// with `Ok`. Counts nothing for a client without a node.
pub(crate) struct CastCountGuard {
    counts: Option<Arc<CastCounters>>,
    method: CalledMethod,
    is_in_flight: bool,
}

impl CastCountGuard {
    pub(crate) fn new(counts: Option<Arc<CastCounters>>, method: CalledMethod) -> Self {
        Self { counts, method, is_in_flight: false }
    }

    /// Counts the call as started.
    pub(crate) fn start(&mut self) {
        self.is_in_flight = true;
        if let Some(counts) = &self.counts {
            counts.begun.fetch_add(1, Relaxed);
        }
    }

    /// Counts the result of the call.
    pub(crate) fn finish(&mut self, result: Result<(), CallError>) {
        let Err(error) = result else {
            self.is_in_flight = false;
            if let Some(counts) = &self.counts {
                counts.answered.fetch_add(1, Relaxed);
            }
            return;
        };

        // The drop of the guard counts the failure.
        let (service, method) = self.method.names();
        match self.counts.as_ref().and_then(|counts| counts.take_warning()) {
            Some(failed) => tracing::warn!(
                target: "nebula::client::background",
                service, method, %error, failed,
                "cast failed; further failures are logged at the debug level for 10 s"
            ),
            None => tracing::debug!(
                target: "nebula::client::background",
                service, method, %error,
                "cast failed"
            ),
        }
    }
}

impl Drop for CastCountGuard {
    fn drop(&mut self) {
        if self.is_in_flight
            && let Some(counts) = &self.counts
        {
            counts.failed.fetch_add(1, Relaxed);
        }
    }
}
