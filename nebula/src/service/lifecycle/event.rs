//! Defines the events and actions of the state machine in [`reconcile`](super::reconcile).
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::Arc;
use std::time::SystemTime;

use tokio::time::Instant;

use super::managed::FailureCause;
use super::status::{DesiredState, ServiceStatus};

/// A point in time on both clocks: the monotonic one for computations, the system clock for
/// display.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DualClockTime {
    pub(crate) at: Instant,
    pub(crate) time: SystemTime,
}

/// An input of the state machine.
#[derive(Clone, Debug)]
pub(crate) enum LifecycleEvent {
    /// The operator requests a state, with a reason.
    SetAdmin(DesiredState, Arc<str>),
    /// The operator requests a drain.
    Drain,
    /// The start has ended. A failed start has already been cleaned up.
    Started(Result<(), FailureCause>),
    Stopped,
    /// No calls are left, or the grace period is over.
    Drained,
    /// A started part of the service has failed.
    ChildFailed(FailureCause),
    /// The readiness hooks have returned whether the service is ready.
    Ready(bool),
    /// The time of [`LifecycleMachine::retry_at`](super::reconcile::LifecycleMachine::retry_at) is reached.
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
    Announce(Arc<ServiceStatus>, Arc<ServiceStatus>),
    /// Set the new status without calling hooks, because `running` has not changed.
    Publish(Arc<ServiceStatus>),
    /// Begin this work.
    Begin(LifecycleWork),
    /// Cancel the current drain.
    Cancel,
    Advertise,
    Withdraw,
    /// End the driver. This is the last action.
    Finish,
}
