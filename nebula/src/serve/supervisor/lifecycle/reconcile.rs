//! The state machine that reconciles a service's actual state with its desired state.
//!
//! Guarantees, for any order of events:
//! - the service reaches the most recently requested state, or fails with a reason;
//! - each successful start is followed by exactly one stop, before the next start and before the
//!   state machine finishes;
//! - the service is advertised only while it is running, ready and not draining. It is withdrawn
//!   before any other action;
//! - each change of [`ServiceState`] is announced, and only these transitions exist:
//!
//! ```text
//! Stopped  ► Starting, Pausing (started paused)
//! Starting ► Running, Failed, Pausing, Stopping (requested meanwhile)
//! Running  ► Pausing, Stopping, Failed
//! Pausing  ► Paused
//! Paused   ► Starting, Stopping, Failed
//! Stopping ► Stopped
//! Failed   ► Starting, Stopping
//! ```
//!
//! Protocol: a [`LifecycleEvent`] updates the fields. The state machine then steps until it must
//! wait, and returns the [`LifecycleAction`]s in execution order. Asynchronous [`LifecycleWork`]
//! begins with an action and completes with an event; at most one is in flight.
//!
//! Decisions:
//! - A request does not interrupt a start or a stop; it becomes the target once that work
//!   completes. The future of a start hook is never dropped, because the driver could not tell
//!   which of its effects to undo. The last request wins.
//! - A pause does not wait for in-flight calls. They keep running, as do all started parts.
//! - A service drains before it is stopped, for up to the driver's grace period. Another request
//!   cancels the drain.
//! - A failed service is stopped completely, and restarted from scratch while its desired state is
//!   active. A service that fails while paused stays failed, because a pause must not start
//!   anything. Activation restarts it immediately.
//!
//! Limits: the state has a constant size.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nebula_util::backoff::Backoff;
use rand::{Rng, RngExt};
use tokio::time::Instant;

use super::managed::FailureCause;
use super::status::{DesiredState, Failure, ServiceState, ServiceStatus};

/// The state of one service.
#[derive(Debug)]
pub(crate) struct LifecycleMachine {
    desired: DesiredState,
    state: ServiceState,
    reason: Arc<str>,
    since: SystemTime,
    failure: Option<Failure>,
    /// The last published status.
    published: Arc<ServiceStatus>,
    /// The time of the last successful start. `None` if there is nothing to stop.
    started_at: Option<Instant>,
    current_work: Option<LifecycleWork>,
    /// A failure that was reported during the start.
    early_failure: Option<FailureCause>,
    /// The number of consecutive failures.
    consecutive_failures: u32,
    retry_at: Option<Instant>,
    /// The operator has requested a drain.
    draining: bool,
    /// All calls have finished, or the grace period has expired.
    drained: bool,
    ready: bool,
    advertised: bool,
    is_shutting_down: bool,
    finished: bool,
    /// The actions that follow from the current event.
    actions: Vec<LifecycleAction>,
}

impl LifecycleMachine {
    /// Creates the state of a service that has not been started.
    pub(crate) fn new(now: SystemTime) -> Self {
        let published = Arc::new(ServiceStatus::fresh(now));
        Self {
            desired: published.admin,
            state: published.running,
            reason: Arc::clone(&published.reason),
            since: now,
            failure: None,
            published,
            started_at: None,
            current_work: None,
            early_failure: None,
            consecutive_failures: 0,
            retry_at: None,
            draining: false,
            drained: false,
            ready: false,
            advertised: false,
            is_shutting_down: false,
            finished: false,
            actions: Vec::new(),
        }
    }

    /// Returns the last published status.
    pub(crate) fn status(&self) -> &Arc<ServiceStatus> {
        &self.published
    }

    /// Returns whether no work is in progress. The state then changes only by a request, a retry or
    /// a failure.
    pub(crate) fn is_idle(&self) -> bool {
        self.current_work.is_none()
    }

    /// Returns whether the service is stopping permanently and ignores further requests.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down
    }

    /// Returns whether readiness must be checked: the service is running, and is not draining
    /// before a stop.
    pub(crate) fn needs_readiness_checks(&self) -> bool {
        self.state == ServiceState::Running && self.current_work.is_none()
    }

    /// Returns the time at which [`LifecycleEvent::RetryDue`] is due.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.current_work.is_none())
    }

    /// Applies an event and returns the actions in the order of their execution. `jitter` comes
    /// from [`jitter`](jitter).
    pub(crate) fn handle_event(
        &mut self,
        event: LifecycleEvent,
        now: DualClockTime,
        jitter: u32,
    ) -> Vec<LifecycleAction> {
        if !self.finished {
            self.apply(event, now, jitter);
            while self.step(now) {}
            self.publish_changes();
        }
        std::mem::take(&mut self.actions)
    }

    /// Takes one step from the actual state towards the desired state. Returns `false` if no step
    /// is possible before the next event.
    fn step(&mut self, now: DualClockTime) -> bool {
        use DesiredState::{Active, Inactive};
        use ServiceState::{Failed, Paused, Pausing, Running, Starting, Stopped, Stopping};

        if self.current_work == Some(LifecycleWork::Drain) && self.desired != Inactive {
            self.cancel_drain();
        }
        if self.current_work.is_some() {
            return false;
        }
        let is_started = self.started_at.is_some();
        match (self.desired, self.state) {
            (Active, Stopped | Paused) => self.enter(Starting, now),
            (Active, Starting) if is_started => self.enter(Running, now),
            (Active, Starting) => self.begin(LifecycleWork::Start),
            (Active, Running) => return false,

            (DesiredState::Paused, Stopped | Starting | Running) => self.enter(Pausing, now),
            (DesiredState::Paused, Paused) => return false,

            (Inactive, Running | Paused) if is_started && !self.drained => {
                self.begin(LifecycleWork::Drain)
            }
            (Inactive, Starting | Running | Paused | Failed) => self.enter(Stopping, now),
            (Inactive, Stopped) if self.is_shutting_down && !self.finished => {
                self.finished = true;
                self.publish_changes();
                self.actions.push(LifecycleAction::Finish);
            }
            (Inactive, Stopped) => return false,

            (_, Failed | Stopping) if is_started => self.begin(LifecycleWork::Stop),
            (Active, Failed) if self.retry_at.is_none_or(|at| at <= now.monotonic) => {
                self.enter(Starting, now);
            }
            (_, Failed) => return false,
            (_, Pausing) => self.enter(Paused, now),
            (_, Stopping) => self.enter(Stopped, now),
        }
        true
    }

    /// Cancels the current work, if there is any. Only a drain may be cancelled.
    fn cancel_drain(&mut self) {
        if self.current_work.take().is_some() {
            self.actions.push(LifecycleAction::Cancel);
        }
    }

    fn apply(&mut self, event: LifecycleEvent, now: DualClockTime, jitter: u32) {
        match event {
            LifecycleEvent::SetDesired(..) | LifecycleEvent::Shutdown(_)
                if self.is_shutting_down => {}
            LifecycleEvent::SetDesired(desired, reason) => self.set_desired(desired, reason),
            LifecycleEvent::Shutdown(reason) => {
                self.is_shutting_down = true;
                self.set_desired(DesiredState::Inactive, Arc::clone(&reason));
                self.reason = reason;
            }
            LifecycleEvent::Drain => self.draining = true,
            LifecycleEvent::Started(outcome) if self.current_work == Some(LifecycleWork::Start) => {
                self.current_work = None;
                self.started_at = outcome.is_ok().then_some(now.monotonic);
                if let Some(cause) = outcome.err().or(self.early_failure.take()) {
                    self.fail(cause, now, jitter);
                }
            }
            LifecycleEvent::Stopped if self.current_work == Some(LifecycleWork::Stop) => {
                self.current_work = None;
                self.started_at = None;
            }
            LifecycleEvent::Drained if self.current_work == Some(LifecycleWork::Drain) => {
                self.current_work = None;
                self.drained = true;
            }
            LifecycleEvent::ChildFailed(cause)
                if self.current_work == Some(LifecycleWork::Start) =>
            {
                self.early_failure.get_or_insert(cause);
            }
            LifecycleEvent::ChildFailed(cause)
                if self.started_at.is_some()
                    && matches!(self.state, ServiceState::Running | ServiceState::Paused) =>
            {
                self.cancel_drain();
                self.fail(cause, now, jitter);
            }
            LifecycleEvent::Ready(ready) if self.state == ServiceState::Running => {
                self.ready = ready
            }
            // Stale events, and `RetryDue`, which only advances the time.
            LifecycleEvent::Started(_)
            | LifecycleEvent::Stopped
            | LifecycleEvent::Drained
            | LifecycleEvent::ChildFailed(_)
            | LifecycleEvent::Ready(_)
            | LifecycleEvent::RetryDue => {}
        }
    }

    /// Sets the desired state. Idempotent, with two exceptions: activation cancels a drain, and
    /// retries a failed service without backoff.
    fn set_desired(&mut self, desired: DesiredState, reason: Arc<str>) {
        if desired == DesiredState::Active {
            self.draining = false;
        }
        let is_retry = desired == DesiredState::Active && self.state == ServiceState::Failed;
        if desired == self.desired && !is_retry {
            return;
        }
        self.desired = desired;
        self.reason = reason;
        // A new request resets the backoff.
        self.consecutive_failures = 0;
        self.retry_at = None;
        if let Some(failure) = &mut self.failure {
            failure.retry_at = None;
        }
    }

    fn fail(&mut self, cause: FailureCause, now: DualClockTime, jitter: u32) {
        if self.started_at.is_some_and(|since| now.monotonic.duration_since(since) >= MAX_BACKOFF) {
            self.consecutive_failures = 0;
        }
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        let delay = (self.desired == DesiredState::Active)
            .then(|| backoff(self.consecutive_failures, jitter));
        self.retry_at = delay.map(|delay| now.monotonic + delay);
        self.failure = Some(Failure {
            who: cause.component,
            message: cause.message,
            since: now.wall,
            attempt: self.consecutive_failures,
            retry_at: delay.map(|delay| now.wall + delay),
        });
        self.enter(ServiceState::Failed, now);
    }

    fn enter(&mut self, state: ServiceState, now: DualClockTime) {
        self.withdraw();
        self.state = state;
        self.since = now.wall;
        match state {
            ServiceState::Starting => self.retry_at = None,
            ServiceState::Running | ServiceState::Paused => self.failure = None,
            ServiceState::Stopped => {
                self.failure = None;
                self.draining = false;
            }
            ServiceState::Pausing | ServiceState::Stopping | ServiceState::Failed => {}
        }
        self.ready = false;
        self.drained = false;
        let new = Arc::new(self.snapshot());
        let old = std::mem::replace(&mut self.published, Arc::clone(&new));
        self.actions.push(LifecycleAction::Transition(old, new));
    }

    fn begin(&mut self, work: LifecycleWork) {
        self.current_work = Some(work);
        self.publish_changes();
        self.actions.push(LifecycleAction::Begin(work));
    }

    /// Publishes the status if it has changed, and advertises or withdraws the service.
    fn publish_changes(&mut self) {
        let snapshot = self.snapshot();
        let should_advertise =
            self.ready && self.current_work.is_none() && snapshot.accepts_calls();
        if !should_advertise {
            self.withdraw();
        }
        if *self.published != snapshot {
            self.published = Arc::new(snapshot);
            self.actions.push(LifecycleAction::Publish(Arc::clone(&self.published)));
        }
        if should_advertise && !self.advertised {
            self.advertised = true;
            self.actions.push(LifecycleAction::Advertise);
        }
    }

    fn withdraw(&mut self) {
        if std::mem::take(&mut self.advertised) {
            self.actions.push(LifecycleAction::Withdraw);
        }
    }

    fn snapshot(&self) -> ServiceStatus {
        ServiceStatus {
            admin: self.desired,
            running: self.state,
            reason: Arc::clone(&self.reason),
            since: self.since,
            error: self.failure.clone(),
            draining: self.draining || self.current_work == Some(LifecycleWork::Drain),
        }
    }
}

/// A timestamp on both clocks: the monotonic clock for computations, the wall clock for display.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DualClockTime {
    pub(crate) monotonic: Instant,
    pub(crate) wall: SystemTime,
}

/// An input of the state machine.
#[derive(Clone, Debug)]
pub(crate) enum LifecycleEvent {
    /// The operator requests a state, with a reason.
    SetDesired(DesiredState, Arc<str>),
    /// The operator requests a drain.
    Drain,
    /// The start has completed. A failed start has already been cleaned up.
    Started(Result<(), FailureCause>),
    Stopped,
    /// All calls have finished, or the grace period has expired.
    Drained,
    /// A started part of the service has failed.
    ChildFailed(FailureCause),
    /// The result of the readiness hooks.
    Ready(bool),
    /// The deadline from [`LifecycleMachine::retry_at`](LifecycleMachine::retry_at) has been
    /// reached.
    RetryDue,
    /// The service must stop permanently, with a reason.
    Shutdown(Arc<str>),
}

/// Asynchronous work of the driver.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LifecycleWork {
    Start,
    Stop,
    Drain,
}

/// An instruction for the driver.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum LifecycleAction {
    /// Set the new status and call the status hooks with the old and the new one.
    Transition(Arc<ServiceStatus>, Arc<ServiceStatus>),
    /// Set the new status without calling hooks, because `running` has not changed.
    Publish(Arc<ServiceStatus>),
    /// Begin this work.
    Begin(LifecycleWork),
    /// Cancel the current drain.
    Cancel,
    Advertise,
    Withdraw,
    /// Exit the driver. This is the last action.
    Finish,
}

/// The initial and the maximum backoff, before jitter.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The maximum jitter, in thousandths of the backoff. Jitter keeps services that failed together
/// from restarting together.
pub(crate) const MAX_JITTER_PERMILLE: u32 = 100;

/// Returns the exponential backoff after `attempt` consecutive failures, counted from 1: doubles
/// from one second, is capped at one minute, and varies by ± 10 %. `jitter` comes from [`jitter`].
pub(crate) fn backoff(attempt: u32, jitter: u32) -> Duration {
    let delay = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF).delay(attempt.saturating_sub(1));
    delay * (1000 - MAX_JITTER_PERMILLE + jitter.min(2 * MAX_JITTER_PERMILLE)) / 1000
}

/// Returns a random jitter for [`backoff`], in thousandths, from zero to twice
/// [`MAX_JITTER_PERMILLE`].
pub(crate) fn jitter(rng: &mut impl Rng) -> u32 {
    rng.random_range(0..=2 * MAX_JITTER_PERMILLE)
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod backoff_tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn backoff_doubles_up_to_a_minute() {
        let seconds = |attempt| backoff(attempt, MAX_JITTER_PERMILLE).as_secs();
        let waits: Vec<_> = (1..=8).map(seconds).collect();
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(seconds(0), 1);
        assert_eq!(seconds(u32::MAX), 60);
    }

    proptest! {
        #[test]
        fn jitter_is_at_most_a_tenth(attempt: u32, jitter: u32) {
            let (exact, delay) = (backoff(attempt, MAX_JITTER_PERMILLE), backoff(attempt, jitter));
            prop_assert!(delay >= exact * 9 / 10 && delay <= exact * 11 / 10);
        }
    }
}
