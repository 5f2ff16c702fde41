//! The desired state, the actual state and the complete status of a service.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use nebula_util::text::Safe;

/// The desired state of a service. The actual state, [`ServiceState`], converges to it
/// asynchronously and may never reach it.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum DesiredState {
    /// Started, and accepting calls.
    #[default]
    Active,
    /// Rejecting calls. Everything that was started keeps running; nothing else is started.
    Paused,
    /// Stopped, together with everything that was started.
    Inactive,
}

impl DesiredState {
    /// All values.
    #[cfg(test)]
    pub(crate) const ALL: [Self; 3] = [Self::Active, Self::Paused, Self::Inactive];

    /// Returns the string that [`Display`](fmt::Display) writes.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Paused => "paused",
            Self::Inactive => "inactive",
        }
    }
}

impl fmt::Display for DesiredState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The actual state of a service. A service accepts calls only while [`Running`](Self::Running). In
/// other states, calls are rejected before any part of them runs.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum ServiceState {
    /// The start hooks are running or about to run, or the service resumes after a pause.
    Starting,
    /// Started, and accepting calls unless the service is draining or a plugin is not ready.
    Running,
    /// Changing from running to paused.
    Pausing,
    /// Rejecting calls. Everything that was started keeps running.
    Paused,
    /// The stop hooks are running or about to run.
    Stopping,
    /// No part of the service is running.
    Stopped,
    /// The start failed, or a running part failed: [`ServiceStatus::error`] contains the source and
    /// the time. Everything that was started is stopped.
    Failed,
}

impl ServiceState {
    /// All values.
    pub(crate) const ALL: [Self; 7] = [
        Self::Starting,
        Self::Running,
        Self::Pausing,
        Self::Paused,
        Self::Stopping,
        Self::Stopped,
        Self::Failed,
    ];

    /// Returns the string that [`Display`](fmt::Display) writes.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Pausing => "pausing",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
        }
    }
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A snapshot of the status of a service, with its reason and its error.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ServiceStatus {
    /// The desired state.
    pub admin: DesiredState,
    /// The actual state.
    pub running: ServiceState,
    /// The reason that was given for `admin`.
    pub reason: Arc<str>,
    /// The time of the last change of `running`.
    pub since: SystemTime,
    /// The failure, while the service is [`Failed`](ServiceState::Failed) and during the start or
    /// stop that follows. `None` once the service is running, paused or stopped.
    pub error: Option<Failure>,
    /// Whether the service is draining: new calls are rejected while in-flight calls finish.
    pub draining: bool,
}

impl ServiceStatus {
    /// Returns the status of a service that has not been started.
    pub(crate) fn fresh(now: SystemTime) -> Self {
        Self {
            admin: DesiredState::Inactive,
            running: ServiceState::Stopped,
            reason: "not started yet".into(),
            since: now,
            error: None,
            draining: false,
        }
    }

    /// Returns whether the service is running and not draining. Calls are also rejected while a
    /// plugin is not ready (`Plugin::ready`), which only `ServiceHandle::accepts_calls` takes into
    /// account.
    pub fn accepts_calls(&self) -> bool {
        self.running == ServiceState::Running && !self.draining
    }

    /// Returns whether the service has stopped or failed, so that no part of it is running.
    pub fn has_ended(&self) -> bool {
        matches!(self.running, ServiceState::Stopped | ServiceState::Failed)
    }
}

/// Formats the status in one line: `paused (night)`, `running, draining (start)`, `failed: plugin
/// …`.
impl fmt::Display for ServiceStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.running)?;
        if self.draining {
            f.write_str(", draining")?;
        }
        match &self.error {
            Some(failure) => write!(f, ": {failure}"),
            None => write!(f, " ({})", Safe(&self.reason)),
        }
    }
}

/// The failure of a service that is [`Failed`](ServiceState::Failed).
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{} failed on attempt {attempt}: {}{}", Safe(.who), Safe(.message), restart_suffix(*.since, *.retry_at))]
#[non_exhaustive]
pub struct Failure {
    /// The part that failed: the name of a plugin, or `service`.
    pub who: Arc<str>,
    /// The error message.
    pub message: Arc<str>,
    /// The time of the failure.
    pub since: SystemTime,
    /// The number of consecutive failures, starting at 1. Reset after one minute of running, and by
    /// each request for another state or for an immediate start.
    pub attempt: u32,
    /// The time of the next restart. `None` if the desired state is not active.
    pub retry_at: Option<SystemTime>,
}

/// Formats the delay until the next start, if there is one.
fn restart_suffix(since: SystemTime, retry_at: Option<SystemTime>) -> String {
    let delay = retry_at.and_then(|at| at.duration_since(since).ok());
    delay.map(|delay| format!(" (restarting after {delay:.1?})")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_service_accepts_calls() {
        for running in ServiceState::ALL {
            let status = ServiceStatus { running, ..ServiceStatus::fresh(SystemTime::UNIX_EPOCH) };
            assert_eq!(status.accepts_calls(), running == ServiceState::Running);
            let has_ended = matches!(running, ServiceState::Stopped | ServiceState::Failed);
            assert_eq!(status.has_ended(), has_ended);
            assert!(!ServiceStatus { draining: true, ..status }.accepts_calls());
        }
    }

    #[test]
    fn status_displays_as_one_line() {
        let mut status = ServiceStatus::fresh(SystemTime::UNIX_EPOCH);
        assert_eq!(status.to_string(), "stopped (not started yet)");
        (status.running, status.draining) = (ServiceState::Running, true);
        assert_eq!(status.to_string(), "running, draining (not started yet)");
        (status.running, status.draining) = (ServiceState::Failed, false);
        status.error = Some(Failure {
            who: "plugin `db`".into(),
            message: "no\nroute".into(),
            since: SystemTime::UNIX_EPOCH,
            attempt: 2,
            retry_at: None,
        });
        let message = "failed: plugin `db` failed on attempt 2: no\\nroute";
        assert_eq!(status.to_string(), message);
        let error = status.error.as_mut().unwrap();
        error.retry_at = Some(SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(2040));
        assert_eq!(status.to_string(), format!("{message} (restarting after 2.0s)"));
    }
}
