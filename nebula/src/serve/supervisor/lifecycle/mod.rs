//! The lifecycle of a service: its desired state, its actual state, and the transitions between
//! them.
//!
//! The state machine in `reconcile` decides on transitions; see there for its guarantees. The
//! `driver`, one task per service, receives commands from a [`LifecycleHandle`], and uses the
//! `runner` to call the service through the trait in [`managed`].
//!
//! A *hook* is a callback of one of the service's plugins, such as `start` or `ready`. In a
//! [`ServiceStatus`] and in method names, `admin` is the desired state, and `running` the actual.
//!
//! Limits: all hooks have timeouts and their panics are caught. The command queue is bounded. A
//! hook that waits for its own service gets an error instead of deadlocking.

mod driver;
pub(crate) mod managed;
mod reconcile;
mod runner;
mod status;

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use self::driver::{LifecycleCommand, LifecycleRequest};
use self::managed::{ManagedService, SERVICE, StatusCell};
use self::runner::{READY_CHECK_WAIT, wait_until_drained};
pub(crate) use driver::HookRunner;
pub use driver::LifecycleError;
pub(crate) use driver::Meanwhile;
pub use managed::NotReady;
pub(crate) use runner::poll_drain_hooks;
pub use status::{DesiredState, Failure, ServiceState, ServiceStatus};

/// The capacity of the command channel. Callers wait while it is full.
const COMMAND_QUEUE_CAPACITY: usize = 16;

/// A handle for requesting state changes of one service.
///
/// The driver executes a received command even if the caller drops its future. Dropping all handles
/// does not stop the service. In a hook of the same service, operations that wait for hooks return
/// [`LifecycleError::WithinHook`].
#[derive(Clone)]
pub(crate) struct LifecycleHandle {
    commands: mpsc::Sender<LifecycleRequest>,
    cell: Arc<StatusCell>,
    /// Weak, because the service may hold its own lifecycle handle. The driver holds the strong
    /// reference.
    managed: Weak<dyn ManagedService>,
    driver: AbortHandle,
}

impl LifecycleHandle {
    /// Spawns the driver of a service, without starting the service. [`start`](Self::start) then
    /// requests the state `initial`. Must be called in a tokio runtime.
    pub(crate) fn new(hooks: HookRunner, initial: DesiredState) -> Self {
        let (commands, receiver) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let cell = Arc::clone(&hooks.cell);
        let managed = Arc::downgrade(&hooks.managed);
        Self { commands, cell, managed, driver: driver::spawn(hooks, initial, receiver) }
    }

    /// Like [`start`](Self::start), but does not wait. Call this before the handle is cloned, so
    /// that the start is the first command.
    pub(crate) fn begin(&self) {
        let (reply, _) = oneshot::channel();
        self.commands
            .try_send(LifecycleRequest { command: LifecycleCommand::Start, reply })
            .discard("the channel is empty");
    }

    /// Aborts the driver in any state. No hooks are called. The caller must stop what the service
    /// has started.
    pub(crate) fn abandon(&self, reason: impl Into<Arc<str>>) {
        self.driver.abort();
        let final_status = ServiceStatus {
            admin: DesiredState::Inactive,
            running: ServiceState::Stopped,
            reason: reason.into(),
            ..ServiceStatus::fresh(SystemTime::now())
        };
        self.cell.set(Arc::new(final_status));
    }

    /// Starts the service, or pauses it if that is its initial state. If a state was already
    /// requested, this only waits for that state.
    ///
    /// Returns once the service is running or paused, or returns the failure. A failed start is
    /// retried until the service is stopped. If the service is running, its readiness hooks have
    /// returned, and it accepts calls unless a hook reported not ready.
    pub(crate) async fn start(&self) -> Result<(), LifecycleError> {
        self.request(LifecycleCommand::Start).await
    }

    /// Sets the desired state and waits until the service is running (or failed), paused or
    /// stopped.
    ///
    /// Idempotent, with two exceptions: activation cancels a drain, and restarts a failed service
    /// immediately.
    ///
    /// If a failed service is paused, it stays failed until it is stopped or activated.
    pub(crate) async fn set_admin(
        &self,
        admin: DesiredState,
        reason: impl Into<Arc<str>>,
    ) -> Result<(), LifecycleError> {
        self.request(LifecycleCommand::SetDesired(admin, reason.into())).await
    }

    /// Withdraws the service and rejects new calls, then waits until in-flight calls have finished
    /// and no drain hook reports remaining work.
    ///
    /// After `timeout`, returns the parts that still have work. The service keeps draining, so this
    /// can be called again; [`set_admin`](Self::set_admin) to active cancels the drain. A zero
    /// timeout only checks whether the service is drained. Time spent waiting for status hooks that
    /// are already running does not count towards the timeout.
    pub(crate) async fn drain(&self, timeout: Duration) -> Result<(), LifecycleError> {
        let mut changes = self.cell.watch();
        self.request(LifecycleCommand::Drain).await?;

        // If the driver has exited in the meantime, it has already drained the service.
        let Some(managed) = self.managed.upgrade() else { return Ok(()) };
        tokio::select! {
            biased;
            outcome = wait_until_drained(&*managed, self.cell.hook_scope(), timeout) => {
                outcome.map_err(LifecycleError::NotDrained)
            }
            // The service accepts calls again, so an activation has cancelled the drain.
            _ = changes.wait_for(|status| status.accepts_calls()) => {
                Err(LifecycleError::Superseded)
            }
        }
    }

    /// Drains the service for up to its grace period, stops it, and shuts down its driver. This is
    /// irreversible.
    pub(crate) async fn stop(&self, reason: impl Into<Arc<str>>) -> Result<(), LifecycleError> {
        self.request(LifecycleCommand::Shutdown(reason.into())).await
    }

    /// Re-runs the readiness hooks after they have changed, and waits for them if the service is
    /// running.
    pub(crate) async fn refresh(&self, meanwhile: Meanwhile) -> Result<(), LifecycleError> {
        self.request(LifecycleCommand::Refresh(meanwhile)).await
    }

    /// Returns the parts that are not ready for calls, with reasons. An empty list means ready. The
    /// hooks are called only while the service runs.
    pub(crate) async fn readiness(&self) -> Vec<NotReady> {
        let not_ready = |reason: String| vec![NotReady::new(SERVICE, reason)];
        let status = self.cell.status();
        if status.running != ServiceState::Running || status.draining {
            return not_ready(status.to_string());
        }

        let Some(managed) = self.managed.upgrade() else {
            return not_ready(ServiceState::Stopped.to_string());
        };
        if !managed.watches_readiness() {
            return Vec::new();
        }

        if self.cell.hook_scope().within_hook() {
            return not_ready(
                "cannot check readiness from one of the service's own hooks, which \
             cannot wait for other hooks"
                    .into(),
            );
        }

        managed.ready(READY_CHECK_WAIT).await
    }

    /// Sends a command to the driver and waits for its reply. Fails with `Stopped` if the driver
    /// has exited.
    fn request(&self, command: LifecycleCommand) -> BoxFuture<'_, Result<(), LifecycleError>> {
        Box::pin(async move {
            if self.cell.hook_scope().within_hook() {
                return Err(LifecycleError::WithinHook);
            }

            let (reply, response) = oneshot::channel();
            let sent = self.commands.send(LifecycleRequest { command, reply }).await;
            sent.map_err(|_| LifecycleError::Stopped)?;
            response.await.unwrap_or(Err(LifecycleError::Stopped))
        })
    }
}
