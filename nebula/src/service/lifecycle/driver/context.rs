//! Runs the hooks of a service for its driver: start, stop, drain and status changes.

use std::sync::Arc;
use std::time::Duration;

use crate::service::lifecycle::cell::StatusCell;
use crate::service::lifecycle::drain::drained;
use crate::service::lifecycle::managed::{
    FailureCause, FailureReporter, ManagedService, NotReady, SERVICE,
};
use crate::service::lifecycle::status::{ServiceState, ServiceStatus};

/// The timeout of each stop hook. Also the time for stopping the children of a plugin one by one,
/// before the rest is stopped at once.
const STOP_LIMIT: Duration = Duration::from_secs(60);
/// The timeout of each status hook for one change.
const STATUS_LIMIT: Duration = Duration::from_secs(5);

/// Runs the hooks of one service for its driver, and logs their failures.
#[derive(Clone)]
pub(crate) struct HookRunner {
    /// The name of the service in the log.
    pub(crate) name: Arc<str>,
    pub(crate) cell: Arc<StatusCell>,
    pub(crate) managed: Arc<dyn ManagedService>,
    /// The grace period for calls and drain hooks before a stop.
    pub(crate) grace: Duration,
}

impl HookRunner {
    pub(super) async fn announce(&self, old: &ServiceStatus, new: Arc<ServiceStatus>) {
        self.cell.set(Arc::clone(&new));
        if new.running == ServiceState::Failed {
            tracing::error!(service = %self.name, "{new}");
        } else {
            tracing::info!(service = %self.name, "{new}");
        }
        let hooks = async { self.managed.changed(old, &new, STATUS_LIMIT).await };
        if let Err(why) = self.cell.hook_scope().contain(hooks).await {
            tracing::error!(service = %self.name, "a status hook did not end: {why}");
        }
    }

    pub(super) async fn start(&self, reporter: FailureReporter) -> Result<(), FailureCause> {
        let hooks = async { self.managed.start(reporter).await };
        let started = self.cell.hook_scope().contain(hooks).await.unwrap_or_else(|why| {
            Err(FailureCause::new(SERVICE, format!("a start hook did not end: {why}")))
        });
        if started.is_err() {
            // Stops the parts that were started before the failure.
            self.stop().await;
        }
        started
    }

    pub(super) async fn stop(&self) {
        // There is no timeout for all hooks together, because the remaining plugins would never be
        // stopped. Each hook has its own.
        let hooks = async { self.managed.stop(STOP_LIMIT).await };
        if let Err(why) = self.cell.hook_scope().contain(hooks).await {
            tracing::error!(service = %self.name, "a stop hook did not end: {why}");
        }
    }

    pub(super) async fn drain(&self) {
        if let Err(left) = drained(&*self.managed, self.cell.hook_scope(), self.grace).await {
            tracing::warn!(service = %self.name, "stopped with work left: {}", NotReady::list(&left));
        }
    }
}
