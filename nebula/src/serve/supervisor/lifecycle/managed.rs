//! The interface between a service and its lifecycle driver: the operations that the driver calls,
//! the scope that times out hooks and catches their panics, and the status cell.
//!
//! The *driver* is the task that starts and stops one service. A *hook* is a callback of one of the
//! service's plugins, such as `start` or `ready`. nebula's service instance implements
//! [`ManagedService`] by calling these hooks, and the driver publishes the outcome in a
//! [`StatusCell`].
//!
//! Guarantee: reading the status is lock-free. RPC calls do not read the status, because the
//! service itself admits or rejects them.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use nebula_util::panics::{panic_message, panicked};
use nebula_util::text::Safe;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::status::{ServiceState, ServiceStatus};

/// The source name for a failure that was not caused by a plugin.
pub(crate) const SERVICE: &str = "service";
/// The [`NotReady::reason`] of a service that is loading its state. That is expected, so it is not
/// logged as a warning.
pub(crate) const RESYNCHRONIZING: &str = "resynchronizing";

/// A service with its plugins, as the lifecycle driver uses it.
///
/// The driver calls `start` and `stop` alternately, never concurrently, and awaits both to
/// completion. The other futures may be dropped at any await. Each hook of a plugin has its own
/// timeout, and its panics are caught.
pub(crate) trait ManagedService: Send + Sync + 'static {
    /// Whether the service belongs to nebula itself. Its routine changes are logged at `debug`.
    fn is_internal(&self) -> bool {
        false
    }

    /// Starts all plugins, bottom-up. If this fails, the driver calls `stop`, which stops the
    /// plugins that were started. `reporter` receives later failures.
    fn start(&self, reporter: FailureReporter) -> BoxFuture<'_, Result<(), FailureCause>>;

    /// Stops the started plugins top-down, each once. `timeout` is a per-hook timeout, so a slow
    /// hook does not use up the time of the others. Child tasks have their own grace periods.
    fn stop(&self, timeout: Duration) -> BoxFuture<'_, ()>;

    /// Advertises the service in the cluster.
    fn advertise(&self);

    /// Withdraws the service from the cluster.
    fn withdraw(&self);

    /// Calls the status hooks of all plugins top-down, each with a timeout of `timeout`. A failed
    /// hook does not stop the others.
    fn changed(
        &self,
        old: &ServiceStatus,
        new: &ServiceStatus,
        timeout: Duration,
    ) -> BoxFuture<'_, ()>;

    /// Returns whether there are readiness hooks. If not, readiness is never checked.
    fn watches_readiness(&self) -> bool;

    /// Returns the components that are not ready for calls, with reasons. An empty list means
    /// ready. Called only while the service runs. A hook that exceeds `timeout` keeps its last
    /// result.
    fn ready(&self, timeout: Duration) -> BoxFuture<'_, Vec<NotReady>>;

    /// Like `ready`, but without a timeout, for the driver's periodic checks. If a hook is slow,
    /// the driver calls this again while the first future is pending. The second call does not wait
    /// for that hook, and uses its last result.
    fn poll_readiness(&self) -> BoxFuture<'_, Vec<NotReady>>;

    /// Returns the components that still have work in flight from before the drain, with a
    /// description. A hook that exceeds `timeout` counts as not drained.
    fn drained(&self, timeout: Duration) -> BoxFuture<'_, Vec<NotReady>>;

    /// Waits until no call is running or queued.
    fn idle(&self) -> BoxFuture<'_, ()>;

    fn load(&self) -> Load;
}

/// The calls that a service has accepted and not finished.
pub(crate) struct Load {
    pub(crate) running: usize,
    pub(crate) queued: usize,
}

/// A failure: its source and its message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct FailureCause {
    /// The name of a plugin, or [`SERVICE`].
    pub(crate) component: Arc<str>,
    pub(crate) message: Arc<str>,
}

impl FailureCause {
    /// Creates the failure of a plugin, or of [`SERVICE`].
    pub(crate) fn new(component: impl Into<Arc<str>>, message: impl Into<Arc<str>>) -> Self {
        Self { component: component.into(), message: message.into() }
    }
}

/// A component of a service that is not ready or not drained yet.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct NotReady {
    /// The component: the name of a plugin, `calls`, or `service`.
    pub who: Arc<str>,
    /// The reason that the component reported.
    pub reason: String,
}

impl NotReady {
    pub(crate) fn new(who: impl Into<Arc<str>>, reason: impl Into<String>) -> Self {
        Self { who: who.into(), reason: reason.into() }
    }

    /// Formats `components` on one line.
    pub(crate) fn list(components: &[Self]) -> String {
        components.iter().map(Self::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", Safe(&self.who), Safe(&self.reason))
    }
}

/// Reports to the driver that a started component of the service has failed.
///
/// A reporter is scoped to one start. Reports after the following stop are ignored, so that an
/// earlier run cannot fail the current one.
#[derive(Clone, Debug)]
pub(crate) struct FailureReporter(mpsc::Sender<FailureCause>);

impl FailureReporter {
    pub(crate) fn new() -> (Self, mpsc::Receiver<FailureCause>) {
        let (sender, receiver) = mpsc::channel(1);
        (Self(sender), receiver)
    }

    /// Reports a failure. Only the first report after each start is kept, since later failures
    /// usually cascade from the first.
    pub(crate) fn failed(&self, component: impl Into<Arc<str>>, message: impl Into<Arc<str>>) {
        self.0.try_send(FailureCause::new(component, message)).discard("the first failure counts");
    }
}

tokio::task_local! {
    /// The service whose hook is running on the current task.
    static CURRENT: HookScope;
}

/// The scope in which the hooks of one service run, identified by the address of the service's
/// status cell.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct HookScope(pub(crate) usize);

impl HookScope {
    /// Returns whether the caller is running in a hook of this service, and so must not wait for
    /// other hooks. Tasks that a hook spawns are outside its scope.
    pub(crate) fn within_hook(self) -> bool {
        CURRENT.try_with(|service| *service == self).unwrap_or(false)
    }

    /// Awaits hooks that have their own timeouts. The error contains the panic message.
    pub(crate) async fn catch_panics<T>(self, hooks: impl Future<Output = T>) -> Result<T, String> {
        // `catch_unwind` covers only polling. A cancelled hook can also panic when it is dropped.
        let hooks = CatchPanicOnDrop(Some(Box::pin(CURRENT.scope(self, hooks))));
        AssertUnwindSafe(hooks).catch_unwind().await.map_err(panicked)
    }

    /// Awaits a hook with a timeout. The error describes the panic or the timeout.
    pub(crate) async fn call<T>(
        self,
        limit: Duration,
        hook: impl Future<Output = T>,
    ) -> Result<T, String> {
        match timeout(limit, self.catch_panics(hook)).await {
            Ok(result) => result,
            Err(_) => Err(format!("timed out after {limit:?}")),
        }
    }
}

/// Wraps a future, and catches any panic in that future's destructor.
struct CatchPanicOnDrop<F>(Option<Pin<Box<F>>>);

impl<F: Future> Future for CatchPanicOnDrop<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        // The option is `None` only during `drop`.
        self.0.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(cx))
    }
}

impl<F> Drop for CatchPanicOnDrop<F> {
    fn drop(&mut self) {
        log_panic("drop a hook", || drop(self.0.take()));
    }
}

/// Calls `work`, and catches and logs any panic.
pub(crate) fn log_panic(action: &str, work: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
        tracing::error!(
            target: "nebula::service::lifecycle::managed",
            "panicked while trying to {action}: {}",
            panic_message(panic)
        );
    }
}

/// The status of one service.
pub(crate) struct StatusCell {
    /// The actual state of `current`, which can be read with one atomic load.
    running: AtomicU8,
    current: ArcSwap<ServiceStatus>,
    watch: watch::Sender<Arc<ServiceStatus>>,
    /// Receives the old and the new status of each change.
    listener: Box<dyn Fn(Arc<ServiceStatus>, Arc<ServiceStatus>) + Send + Sync>,
}

impl StatusCell {
    /// Creates a cell with an initial status.
    pub(crate) fn new(
        status: ServiceStatus,
        listener: impl Fn(Arc<ServiceStatus>, Arc<ServiceStatus>) + Send + Sync + 'static,
    ) -> Self {
        let status = Arc::new(status);
        Self {
            running: AtomicU8::new(status.running as u8),
            current: ArcSwap::new(Arc::clone(&status)),
            watch: watch::Sender::new(status),
            listener: Box::new(listener),
        }
    }

    /// Sets the status and notifies watchers and the listener.
    pub(crate) fn set(&self, status: Arc<ServiceStatus>) {
        self.running.store(status.running as u8, SeqCst);
        let old = self.current.swap(Arc::clone(&status));
        self.watch.send_replace(Arc::clone(&status));
        (self.listener)(old, status);
    }

    /// Returns the actual state.
    #[inline]
    pub(crate) fn running(&self) -> ServiceState {
        let discriminant = self.running.load(SeqCst);
        ServiceState::ALL.get(usize::from(discriminant)).copied().unwrap_or(ServiceState::Stopped)
    }

    /// Returns the complete status.
    pub(crate) fn status(&self) -> Arc<ServiceStatus> {
        self.current.load_full()
    }

    /// Watches the status. A slow receiver sees only the latest status, and may miss earlier ones.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ServiceStatus>> {
        self.watch.subscribe()
    }

    /// The scope of the hooks of this service.
    pub(crate) fn hook_scope(&self) -> HookScope {
        HookScope(std::ptr::from_ref(self).addr())
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::super::DesiredState;
    use super::*;

    #[test]
    fn failure_reporter_keeps_only_the_first_failure() {
        let (reporter, mut reports) = FailureReporter::new();
        reporter.clone().failed("a", "gave up");
        reporter.failed("b", "lost a");
        assert_eq!(reports.try_recv(), Ok(FailureCause::new("a", "gave up")));
        assert!(reports.is_empty());
        drop(reports);
        reporter.failed("c", "no receiver");
    }

    #[test]
    fn not_ready_list_is_one_line() {
        let components = [NotReady::new("db", "cold"), NotReady::new("calls", "3\trun")];
        assert_eq!(NotReady::list(&components), "db: cold; calls: 3\\trun");
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn hook_panics_and_timeouts_become_errors() {
        let service = HookScope(1);
        assert_eq!(service.call(SECOND, async { 7 }).await, Ok(7));
        let panicked = service.call(SECOND, async { panic!("oh") }).await;
        assert_eq!(panicked, Err::<(), _>("panicked: oh".into()));
        let hung = service.call(SECOND, std::future::pending::<()>()).await.unwrap_err();
        assert_eq!(hung, "timed out after 1s");
        log_panic("test this", || panic!("oh"));
    }

    #[tokio::test(start_paused = true)]
    async fn hook_panic_on_drop_is_caught() {
        struct Bad;
        impl Drop for Bad {
            fn drop(&mut self) {
                panic!("oh")
            }
        }
        let bad = async || {
            let _bad = Bad;
            std::future::pending::<()>().await;
        };
        let service = HookScope(1);
        let hung = service.call(SECOND, bad()).await.unwrap_err();
        assert_eq!(hung, "timed out after 1s");
        // The same applies if the caller drops the future before the timeout.
        assert!(timeout(SECOND, service.call(2 * SECOND, bad())).await.is_err());
        assert!(timeout(SECOND, service.catch_panics(bad())).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn within_hook_is_true_only_in_hooks_of_the_same_service() {
        let inside = HookScope(1).call(SECOND, async {
            let spawned = tokio::spawn(async { HookScope(1).within_hook() });
            let other = HookScope(2).call(SECOND, async { HookScope(1).within_hook() }).await;
            (HookScope(1).within_hook(), HookScope(2).within_hook(), spawned.await.unwrap(), other)
        });
        assert_eq!(inside.await, Ok((true, false, false, Ok(false))));
        assert!(!HookScope(1).within_hook());
    }

    #[test]
    fn all_reads_of_a_status_cell_return_the_last_stored_status() {
        // LC-19: the lock-free read reflects each transition.
        let fresh = ServiceStatus::fresh(SystemTime::UNIX_EPOCH);
        let cell = StatusCell::new(fresh.clone(), |_, _| {});
        let mut watch = cell.watch();
        for admin in DesiredState::ALL {
            for running in ServiceState::ALL {
                for draining in [false, true] {
                    let status = ServiceStatus { admin, running, draining, ..fresh.clone() };
                    cell.set(Arc::new(status.clone()));
                    assert_eq!(cell.running(), running);
                    assert_eq!(*cell.status(), status);
                    assert!(watch.has_changed().unwrap());
                    assert_eq!(**watch.borrow_and_update(), status);
                }
            }
        }
    }
}
