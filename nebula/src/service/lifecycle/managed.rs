//! Contains the interface between the lifecycle driver and the service.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::text::Safe;
use tokio::sync::mpsc;

use super::status::ServiceStatus;

/// The source of a failure that no plugin caused.
pub(crate) const SERVICE: &str = "service";

/// A service with its plugins, as the lifecycle driver uses it.
///
/// The driver calls `start` and `stop` alternately, never concurrently, and awaits both to
/// completion. The other futures may be dropped at any await. Each hook of a plugin has its own
/// timeout, and its panics are caught.
pub(crate) trait ManagedService: Send + Sync + 'static {
    /// Starts all plugins, bottom-up. If this fails, the driver calls `stop`, which stops the
    /// plugins that were started. `reporter` receives later failures.
    fn start(&self, reporter: FailureReporter) -> BoxFuture<'_, Result<(), FailureCause>>;

    /// Stops the started plugins top-down, each once. `limit` is the timeout of each single hook,
    /// so a slow hook does not shorten the time of the others. Children have their own grace
    /// periods.
    fn stop(&self, limit: Duration) -> BoxFuture<'_, ()>;

    /// Advertises the service in the cluster.
    fn advertise(&self);

    /// Withdraws the service from the cluster.
    fn withdraw(&self);

    /// Calls the status hooks of all plugins top-down, each with a timeout of `limit`. A failed
    /// hook does not stop the others.
    fn changed(
        &self,
        old: &ServiceStatus,
        new: &ServiceStatus,
        limit: Duration,
    ) -> BoxFuture<'_, ()>;

    /// Returns whether there are readiness hooks. If not, `ready` is never called.
    fn watches_readiness(&self) -> bool;

    /// Returns the parts that are not ready for calls, with reasons. An empty list means ready.
    /// Called only while the service runs. A hook that exceeds `limit` counts as not ready.
    fn ready(&self, limit: Duration) -> BoxFuture<'_, Vec<NotReady>>;

    /// Returns the parts that still have work from before the drain, with a description. A hook
    /// that exceeds `limit` counts as having work.
    fn drained(&self, limit: Duration) -> BoxFuture<'_, Vec<NotReady>>;

    /// Waits until no call is running or queued.
    fn idle(&self) -> BoxFuture<'_, ()>;

    /// Returns the number of running calls and of queued calls.
    fn load(&self) -> (usize, usize);
}

/// A failure: its source and its message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct FailureCause {
    /// The name of a plugin, or [`SERVICE`].
    pub(crate) who: Arc<str>,
    pub(crate) message: Arc<str>,
}

impl FailureCause {
    pub(crate) fn new(who: impl Into<Arc<str>>, message: impl Into<Arc<str>>) -> Self {
        Self { who: who.into(), message: message.into() }
    }
}

/// A part of a service that is not ready or not drained yet.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct NotReady {
    /// The part: the name of a plugin, `calls`, or `service`.
    pub who: Arc<str>,
    /// The reason, as the part describes it.
    pub reason: String,
}

impl NotReady {
    pub(crate) fn new(who: impl Into<Arc<str>>, reason: impl Into<String>) -> Self {
        Self { who: who.into(), reason: reason.into() }
    }

    /// Formats all of them in one line.
    pub(crate) fn list(all: &[Self]) -> String {
        all.iter().map(Self::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", Safe(&self.who), Safe(&self.reason))
    }
}

/// Reports to the driver that a started part of the service has failed.
///
/// It belongs to one start. Reports after the following stop are ignored, so that an earlier run
/// cannot make the current one fail.
#[derive(Clone, Debug)]
pub(crate) struct FailureReporter(mpsc::Sender<FailureCause>);

impl FailureReporter {
    pub(crate) fn new() -> (Self, mpsc::Receiver<FailureCause>) {
        let (sender, receiver) = mpsc::channel(1);
        (Self(sender), receiver)
    }

    /// Reports a failure. Only the first report of a start counts, since later failures are usually
    /// its consequences.
    pub(crate) fn failed(&self, who: impl Into<Arc<str>>, message: impl Into<Arc<str>>) {
        let _ = self.0.try_send(FailureCause::new(who, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_reporter_keeps_only_the_first_failure() {
        let (reporter, mut reports) = FailureReporter::new();
        reporter.clone().failed("a", "gave up");
        reporter.failed("b", "lost a");
        assert_eq!(reports.try_recv(), Ok(FailureCause::new("a", "gave up")));
        assert!(reports.is_empty());
        drop(reports);
        reporter.failed("c", "nobody listens");
    }

    #[test]
    fn not_ready_list_is_one_line() {
        let all = [NotReady::new("db", "cold"), NotReady::new("calls", "3\trun")];
        assert_eq!(NotReady::list(&all), "db: cold; calls: 3\\trun");
    }
}
