//! Runs the hooks of a service for its driver: start, stop, status changes, readiness and drain.
//!
//! The *driver* is the task that decides when to start and stop the service, and a *hook* is a
//! callback of one of the service's plugins. This module has three parts:
//! - [`HookRunner`] runs one operation, and contains and logs its panics.
//! - `ReadinessPoller` calls the readiness hooks periodically while the service runs.
//! - `wait_until_drained` waits for the calls in flight, and then for the drain hooks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use nebula_util::backoff::Backoff;
use nebula_util::wait::{deadline_after, or_pending};
use tokio::time::{Instant, sleep, sleep_until};

use super::managed::HookScope;
use crate::serve::supervisor::lifecycle::managed::{
    FailureCause, FailureReporter, Load, ManagedService, NotReady, RESYNCHRONIZING, SERVICE,
    StatusCell,
};
use crate::serve::supervisor::lifecycle::status::{ServiceState, ServiceStatus};

/// The timeout of each stop hook. Also the time allowed for stopping a plugin's children one by
/// one, before the rest are stopped concurrently.
const STOP_HOOK_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of each status hook for one change.
const STATUS_HOOK_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the hooks of one service for its driver, and logs their failures.
#[derive(Clone)]
pub(crate) struct HookRunner {
    /// The name of the service in the log.
    pub name: Arc<str>,
    /// Where the service's status is published.
    pub cell: Arc<StatusCell>,
    /// The service whose hooks run.
    pub managed: Arc<dyn ManagedService>,
    /// The grace period for calls and drain hooks before a stop.
    pub grace: Duration,
}

impl HookRunner {
    /// Publishes and logs the new status, and then runs the status hooks.
    pub(super) async fn notify_transition(&self, old: &ServiceStatus, new: Arc<ServiceStatus>) {
        self.cell.set(Arc::clone(&new));

        if new.running == ServiceState::Failed {
            tracing::error!(
                target: "nebula::service::lifecycle::runner",
                service = %self.name,
                "{new}"
            );
        } else if self.managed.is_internal() || is_routine(&new) {
            tracing::debug!(
                target: "nebula::service::lifecycle::runner",
                service = %self.name,
                "{new}"
            );
        } else {
            tracing::info!(
                target: "nebula::service::lifecycle::runner",
                service = %self.name,
                "{new}"
            );
        }

        let hooks = async { self.managed.changed(old, &new, STATUS_HOOK_TIMEOUT).await };
        if let Err(reason) = self.cell.hook_scope().catch_panics(hooks).await {
            tracing::error!(
                target: "nebula::service::lifecycle::runner",
                service = %self.name,
                "status hook did not complete: {reason}"
            );
        }
    }

    /// Runs the start hooks. After a failure, nothing is left running.
    pub(super) async fn start(&self, reporter: FailureReporter) -> Result<(), FailureCause> {
        let hooks = async { self.managed.start(reporter).await };
        let started = self.cell.hook_scope().catch_panics(hooks).await.unwrap_or_else(|reason| {
            Err(FailureCause::new(SERVICE, format!("start hook did not complete: {reason}")))
        });
        if started.is_err() {
            // Stops the components that were started before the failure.
            self.stop().await;
        }
        started
    }

    pub(super) async fn stop(&self) {
        // Each hook has its own timeout. With an overall timeout, the remaining plugins would never
        // be stopped.
        let hooks = async { self.managed.stop(STOP_HOOK_TIMEOUT).await };
        if let Err(reason) = self.cell.hook_scope().catch_panics(hooks).await {
            tracing::error!(
                target: "nebula::service::lifecycle::runner",
                service = %self.name,
                "stop hook did not complete: {reason}"
            );
        }
    }

    /// Waits for up to the grace period until the service is drained. A timeout is only logged.
    pub(super) async fn drain(&self) {
        if let Err(remaining) =
            wait_until_drained(&*self.managed, self.cell.hook_scope(), self.grace).await
        {
            tracing::warn!(
                target: "nebula::service::lifecycle::runner",
                service = %self.name,
                "drain timed out; stopping with unfinished work: {}",
                NotReady::list(&remaining)
            );
        }
    }
}

/// Whether the state is transitional, or the service starts paused, as a standby does.
fn is_routine(status: &ServiceStatus) -> bool {
    match status.running {
        ServiceState::Starting | ServiceState::Pausing | ServiceState::Stopping => true,
        // The driver gives this reason when it requests the initial state.
        ServiceState::Paused => &*status.reason == "start",
        _ => false,
    }
}

/// How long a readiness check waits for a hook before it uses the hook's last result.
pub(crate) const READY_CHECK_WAIT: Duration = Duration::from_secs(1);
/// The polling interval while the service is ready.
const READY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval while the service is not ready.
const NOT_READY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), READY_POLL_INTERVAL);

/// The readiness checks of a running service.
pub(super) struct ReadinessPoller {
    /// The checks in flight. A check does not wait for a hook that an earlier check is still
    /// waiting for, so the number of hooks bounds the number of pending checks.
    checks: FuturesUnordered<BoxFuture<'static, Vec<NotReady>>>,
    /// When the next check begins. `None` if there are no hooks.
    next_check: Option<Instant>,
    /// The components that were not ready at the last check. `None` before the first result.
    last_not_ready: Option<Vec<NotReady>>,
    backoff: Backoff,
}

impl ReadinessPoller {
    /// Calls the hooks now and then periodically.
    pub(super) fn new() -> Self {
        Self {
            checks: FuturesUnordered::new(),
            next_check: Some(Instant::now()),
            last_not_ready: None,
            backoff: NOT_READY_BACKOFF,
        }
    }

    /// For a service without readiness hooks, which is always ready.
    pub(super) fn without_hooks() -> Self {
        Self { next_check: None, last_not_ready: Some(Vec::new()), ..Self::new() }
    }

    /// Returns whether the hooks have returned, or were late, at least once.
    pub(super) fn has_result(&self) -> bool {
        self.last_not_ready.is_some()
    }

    /// Waits for the next check, and returns whether the service is ready. Cancel safe.
    pub(super) async fn next(&mut self, hooks: &HookRunner) -> bool {
        let not_ready = loop {
            tokio::select! {
                biased;
                Some(not_ready) = self.checks.next() => break not_ready,
                () = or_pending(self.next_check.map(sleep_until)) => {
                    let managed = Arc::clone(&hooks.managed);
                    self.checks.push(Box::pin(async move { managed.poll_readiness().await }));
                    // If this check hangs on a slow hook, a second one reports the other hooks.
                    self.next_check = Some(Instant::now() + READY_CHECK_WAIT);
                }
            }
        };

        let is_ready = not_ready.is_empty();
        let delay = if is_ready {
            self.backoff.reset();
            READY_POLL_INTERVAL
        } else {
            self.backoff.next_delay()
        };
        self.next_check = Some(Instant::now() + delay);

        if self.last_not_ready.as_ref() != Some(&not_ready) {
            log_readiness_change(hooks, &not_ready);
        }
        self.last_not_ready = Some(not_ready);
        is_ready
    }
}

fn log_readiness_change(hooks: &HookRunner, not_ready: &[NotReady]) {
    match not_ready {
        // Internal services log their own problems.
        components if hooks.managed.is_internal() => tracing::debug!(
            target: "nebula::service::lifecycle::runner",
            service = %hooks.name,
            waiting_for = %NotReady::list(components),
            "readiness changed"
        ),
        [] => tracing::info!(
            target: "nebula::service::lifecycle::runner",
            service = %hooks.name,
            "ready"
        ),
        [only] if only.reason == RESYNCHRONIZING => tracing::info!(
            target: "nebula::service::lifecycle::runner",
            service = %hooks.name,
            "resynchronizing"
        ),
        components => tracing::warn!(
            target: "nebula::service::lifecycle::runner",
            service = %hooks.name,
            "service is not ready: {}",
            NotReady::list(components)
        ),
    }
}

/// The polling interval of the drain hooks, which have no way to signal a change.
const DRAIN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Waits for in-flight calls and then polls the drain hooks, because a call may leave background
/// work running. After `timeout`, returns the components that are still busy.
pub(crate) async fn wait_until_drained(
    managed: &dyn ManagedService,
    scope: HookScope,
    timeout: Duration,
) -> Result<(), Vec<NotReady>> {
    let deadline = deadline_after(timeout);
    let remaining = || deadline.saturating_duration_since(Instant::now());

    let idle = scope.call(remaining(), async { managed.idle().await }).await;
    if idle.is_err()
        && let Some(calls) = describe_calls(managed.load())
    {
        return Err(vec![NotReady::new("calls", calls)]);
    }

    poll_drain_hooks(remaining, |timeout| managed.drained(timeout)).await
}

/// Polls `drained`, which takes a timeout, until no component has work or no time remains.
///
/// # Errors
///
/// The components that are still busy.
pub(crate) async fn poll_drain_hooks<'a>(
    remaining: impl Fn() -> Duration,
    drained: impl Fn(Duration) -> BoxFuture<'a, Vec<NotReady>>,
) -> Result<(), Vec<NotReady>> {
    let mut last_undrained: Vec<NotReady> = Vec::new();
    let mut backoff = DRAIN_BACKOFF;
    loop {
        let mut undrained = drained(remaining()).await;
        if undrained.is_empty() {
            return Ok(());
        }

        if remaining().is_zero() {
            // Prefer the reason from the previous poll: the last poll may only report a timeout.
            for component in &mut undrained {
                let before = last_undrained.iter().find(|before| before.who == component.who);
                if let Some(before) = before {
                    component.reason.clone_from(&before.reason);
                }
            }
            return Err(undrained);
        }

        last_undrained = undrained;
        sleep(remaining().min(backoff.next_delay())).await;
    }
}

/// Formats the number of calls, like `2 running and 1 queued`. Returns `None` if there are none.
fn describe_calls(load: Load) -> Option<String> {
    let running = (load.running > 0).then(|| format!("{} running", load.running));
    let queued = (load.queued > 0).then(|| format!("{} queued", load.queued));
    match (running, queued) {
        (Some(running), Some(queued)) => Some(format!("{running} and {queued}")),
        (running, queued) => running.or(queued),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_error_counts_remaining_calls() {
        let table = [
            ((0, 0), None),
            ((1, 0), Some("1 running")),
            ((3, 0), Some("3 running")),
            ((0, 1), Some("1 queued")),
            ((2, 1), Some("2 running and 1 queued")),
            ((1, 7), Some("1 running and 7 queued")),
        ];
        for ((running, queued), message) in table {
            assert_eq!(describe_calls(Load { running, queued }).as_deref(), message);
        }
    }
}
