//! The task that drives one service: it sends events to the state machine, executes the returned
//! actions, and answers the commands of handles.
//!
//! Each turn of the loop waits for one input: finished work, a failed child task, the restart
//! timer, a readiness result or a command. Slow *work* (start, stop, drain) is a future that the
//! loop polls, so commands are accepted meanwhile. Status hooks are awaited inline, and delay them.
//!
//! A command takes effect immediately, and then becomes a *waiter*. After each turn, the driver
//! replies to the waiters whose state has been reached or has become unreachable.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::SystemTime;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use nebula_util::task;
use nebula_util::wait::or_pending;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use super::managed::{FailureCause, FailureReporter, NotReady, log_panic};
use super::reconcile::{
    DualClockTime, LifecycleAction, LifecycleEvent, LifecycleMachine, LifecycleWork, jitter,
};
pub(crate) use super::runner::HookRunner;
use super::runner::ReadinessPoller;
use super::status::{DesiredState, Failure, ServiceState, ServiceStatus};

/// The maximum number of waiting callers for each service. Further commands stay in the channel.
const MAX_WAITERS: usize = 64;

/// A request from a handle to the driver.
pub(super) enum LifecycleCommand {
    /// Transition to the initial state. If a state was already requested, only wait for that one.
    Start,
    /// Transition to this state, with a reason.
    SetDesired(DesiredState, Arc<str>),
    /// Stop permanently, with a reason.
    Shutdown(Arc<str>),
    /// Reject new calls. Does not wait for in-flight calls.
    Drain,
    /// Re-run the readiness hooks, if readiness is being checked.
    Refresh(Meanwhile),
}

/// The readiness of a service while its hooks are re-run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Meanwhile {
    Unchanged,
    NotReady,
}

/// A command whose caller waits for its completion.
pub(super) struct LifecycleRequest {
    pub(super) command: LifecycleCommand,
    pub(super) reply: oneshot::Sender<Result<(), LifecycleError>>,
}

/// Spawns the driver. Aborting it does not stop the service.
pub(super) fn spawn(
    hooks: HookRunner,
    initial: DesiredState,
    commands: mpsc::Receiver<LifecycleRequest>,
) -> AbortHandle {
    let machine = LifecycleMachine::new(SystemTime::now());
    hooks.cell.set(Arc::clone(machine.status()));

    let driver = LifecycleDriver {
        hooks,
        machine,
        readiness: None,
        initial: Some(initial),
        work: None,
        failures: None,
        waiters: Vec::new(),
        finished: false,
    };
    task::spawn(driver.run(commands).boxed()).abort_handle()
}

struct LifecycleDriver {
    hooks: HookRunner,
    machine: LifecycleMachine,
    /// `None` in the states in which readiness is not checked.
    readiness: Option<ReadinessPoller>,
    /// The initial state, which [`LifecycleCommand::Start`] requests. `None` after the first
    /// request for any state.
    initial: Option<DesiredState>,
    /// The operation in progress. Its result is the next event for the state machine.
    work: Option<BoxFuture<'static, LifecycleEvent>>,
    /// Receives the first failure of the child tasks spawned by the most recent start.
    failures: Option<mpsc::Receiver<FailureCause>>,
    /// The commands that were applied, but not yet answered.
    waiters: Vec<LifecycleRequest>,
    /// Whether the service has stopped permanently, which ends the loop.
    finished: bool,
}

impl LifecycleDriver {
    async fn run(mut self, mut commands: mpsc::Receiver<LifecycleRequest>) {
        while !self.finished {
            let Self { hooks, machine, readiness, work, failures, waiters, .. } = &mut self;
            let has_capacity = waiters.len() < MAX_WAITERS;
            tokio::select! {
                biased;
                event = or_pending(work.as_mut()) => {
                    self.work = None;
                    self.handle_event(event).await;
                }
                Some(cause) = or_pending(failures.as_mut().map(mpsc::Receiver::recv)) => {
                    self.failures = None;
                    self.handle_event(LifecycleEvent::ChildFailed(cause)).await;
                }
                () = or_pending(machine.retry_at().map(sleep_until)) => {
                    self.handle_event(LifecycleEvent::RetryDue).await;
                }
                is_ready = or_pending(readiness.as_mut().map(|poller| poller.next(hooks))) => {
                    self.handle_event(LifecycleEvent::Ready(is_ready)).await;
                }
                Some(request) = commands.recv(), if has_capacity => self.on_command(request).await,
                // At capacity, a caller that stops waiting lets the next command in.
                () = waiter_cancelled(waiters), if !has_capacity => {}
            }
            self.reply_to_waiters();
        }

        // The service has stopped permanently. Of the waiting and the queued commands, those that
        // request a stop succeed, and all others fail.
        commands.close();
        let mut waiters = std::mem::take(&mut self.waiters);
        waiters.extend(std::iter::from_fn(|| commands.try_recv().ok()));

        // Drop the driver before replying, so that it no longer references the service when the
        // callers resume.
        drop(self);
        for LifecycleRequest { command, reply } in waiters {
            let result = match command {
                LifecycleCommand::Shutdown(_)
                | LifecycleCommand::SetDesired(DesiredState::Inactive, _) => Ok(()),
                _ => Err(LifecycleError::Stopped),
            };
            reply.send(result).discard("the receiver may be gone");
        }
    }

    /// Applies a command, and adds it to the waiters unless it is rejected.
    async fn on_command(&mut self, request: LifecycleRequest) {
        match &request.command {
            LifecycleCommand::Start | LifecycleCommand::SetDesired(..)
                if self.machine.is_shutting_down() =>
            {
                request
                    .reply
                    .send(Err(LifecycleError::Stopped))
                    .discard("the receiver may be gone");
                return;
            }
            LifecycleCommand::Start => {
                if let Some(desired) = self.initial.take() {
                    self.handle_event(LifecycleEvent::SetDesired(desired, "start".into())).await;
                }
            }
            LifecycleCommand::SetDesired(desired, reason) => {
                // A later `Start` must not override this request.
                self.initial = None;
                self.handle_event(LifecycleEvent::SetDesired(*desired, Arc::clone(reason))).await;
            }
            LifecycleCommand::Shutdown(reason) => {
                self.handle_event(LifecycleEvent::Shutdown(Arc::clone(reason))).await;
            }
            LifecycleCommand::Drain => self.handle_event(LifecycleEvent::Drain).await,
            LifecycleCommand::Refresh(meanwhile) => {
                // Dropping the poller cancels its checks. Its replacement checks immediately.
                self.readiness = None;
                if *meanwhile == Meanwhile::NotReady {
                    self.step(LifecycleEvent::Ready(false)).await;
                }
                self.sync_readiness_poller().await;
            }
        }

        self.waiters.push(request);
    }

    /// Sends an event to the state machine, executes its actions, and updates the readiness checks.
    async fn handle_event(&mut self, event: LifecycleEvent) {
        self.step(event).await;
        self.sync_readiness_poller().await;
    }

    /// Sends an event to the state machine and executes its actions. Leaves the poller as it is.
    async fn step(&mut self, event: LifecycleEvent) {
        let now = DualClockTime { monotonic: Instant::now(), wall: SystemTime::now() };
        let jitter = jitter(&mut rand::rng());
        for action in self.machine.handle_event(event, now, jitter) {
            match action {
                LifecycleAction::Transition(old, new) => {
                    self.hooks.notify_transition(&old, new).await
                }
                LifecycleAction::Publish(status) => self.hooks.cell.set(status),
                LifecycleAction::Begin(work) => self.begin(work),
                LifecycleAction::Cancel => self.work = None,
                LifecycleAction::Advertise => {
                    log_panic("advertise", || self.hooks.managed.advertise())
                }
                LifecycleAction::Withdraw => {
                    log_panic("withdraw", || self.hooks.managed.withdraw())
                }
                LifecycleAction::Finish => self.finished = true,
            }
        }
    }

    /// Stores the future for `work`, which `run` then polls.
    fn begin(&mut self, work: LifecycleWork) {
        let hooks = self.hooks.clone();
        self.work = Some(match work {
            LifecycleWork::Start => {
                let (reporter, failures) = FailureReporter::new();
                self.failures = Some(failures);
                Box::pin(async move { LifecycleEvent::Started(hooks.start(reporter).await) })
            }
            LifecycleWork::Stop => {
                self.failures = None;
                Box::pin(async move {
                    hooks.stop().await;
                    LifecycleEvent::Stopped
                })
            }
            LifecycleWork::Drain => Box::pin(async move {
                hooks.drain().await;
                LifecycleEvent::Drained
            }),
        });
    }

    /// Starts or stops the readiness checks, depending on the state.
    async fn sync_readiness_poller(&mut self) {
        if !self.machine.needs_readiness_checks() {
            self.readiness = None;
        } else if self.readiness.is_none() {
            if self.hooks.managed.watches_readiness() {
                self.readiness = Some(ReadinessPoller::new());
            } else {
                // This poller never yields a result, so readiness is reported once, here.
                self.readiness = Some(ReadinessPoller::without_hooks());
                self.step(LifecycleEvent::Ready(true)).await;
            }
        }
    }

    /// Replies to the callers whose requested state has been reached or is unreachable.
    fn reply_to_waiters(&mut self) {
        let status = self.machine.status();
        // A start is complete only when the readiness hooks have returned once.
        let is_checked = self.readiness.as_ref().is_none_or(ReadinessPoller::has_result);
        let is_settled = self.machine.is_idle() && is_checked;

        let is_complete = |waiter: &mut LifecycleRequest| match waiter.command {
            _ if waiter.reply.is_closed() => true,
            LifecycleCommand::Start => is_settled,
            // `status.admin` is the desired state. It differs if a later request has won.
            LifecycleCommand::SetDesired(desired, _) => is_settled || desired != status.admin,
            // `run` replies after the driver has been dropped.
            LifecycleCommand::Shutdown(_) => false,
            // The handle itself waits for the calls in flight.
            LifecycleCommand::Drain => true,
            LifecycleCommand::Refresh(_) => is_checked,
        };

        for LifecycleRequest { command, reply } in self.waiters.extract_if(.., is_complete) {
            reply.send(reply_to(&command, status)).discard("the receiver may be gone");
        }
    }
}

/// Returns the result of a command that has completed with the service in `status`.
fn reply_to(command: &LifecycleCommand, status: &ServiceStatus) -> Result<(), LifecycleError> {
    let superseded = match command {
        LifecycleCommand::Drain | LifecycleCommand::Refresh(_) => return Ok(()),
        // A start ends in `Stopped` only if a stop was requested.
        LifecycleCommand::Start => status.running == ServiceState::Stopped,
        LifecycleCommand::SetDesired(desired, _) => *desired != status.admin,
        LifecycleCommand::Shutdown(_) => false,
    };

    if superseded {
        return Err(LifecycleError::Superseded);
    }
    match &status.error {
        Some(failure) => Err(LifecycleError::Failed(failure.clone())),
        None => Ok(()),
    }
}

/// Waits until one of the callers has dropped its future.
async fn waiter_cancelled(waiters: &mut [LifecycleRequest]) {
    poll_fn(|cx| {
        if waiters.iter_mut().any(|waiter| waiter.reply.poll_closed(cx).is_ready()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// The error of an operation that did not reach the requested state.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum LifecycleError {
    /// The service failed and is neither active nor paused. It is restarted automatically while its
    /// requested state is active.
    #[error("the service has failed: {0}")]
    Failed(Failure),
    /// The service has stopped permanently, or is shutting down. Nothing was changed.
    #[error("the service has been stopped permanently; start a new instance")]
    Stopped,
    /// A newer request superseded this one before it completed. The last request wins.
    #[error("the request was superseded by a newer state change request")]
    Superseded,
    /// These components still had work in flight at the timeout. After a drain, the service keeps
    /// rejecting new calls: drain it again, or stop it. After the restart of a plugin, it has
    /// reopened unchanged.
    #[error("the service is not drained: {}", NotReady::list(.0))]
    NotDrained(Vec<NotReady>),
    /// The operation was called in a hook of the same service, where it would deadlock. Nothing was
    /// changed.
    #[error("a hook cannot wait for its own service; spawn a task to wait instead")]
    WithinHook,
}

#[cfg(test)]
mod tests;
