//! Decides how to react to a child's exit: whether and when it restarts, or whether the restart
//! limit is exceeded.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::sync::Arc;

use nebula_util::text::Safe;
use tokio::time::Instant;

use super::restart_limiter::RestartLimiter;
use super::{ChildResult, Restart};

/// The state of the children, which are identified by their position in the start order.
#[derive(Debug)]
pub(crate) struct Supervisor {
    /// The name and the policy of each child.
    children: Vec<(Arc<str>, Restart)>,
    limiter: RestartLimiter,
    escalated: bool,
    /// The scheduled start time of each child with a pending restart.
    pending_restarts: BTreeMap<usize, Instant>,
}

impl Supervisor {
    /// Creates a supervisor of running children.
    pub(crate) fn new(children: impl IntoIterator<Item = (Arc<str>, Restart)>) -> Self {
        let children = children.into_iter().collect();
        let pending_restarts = BTreeMap::new();
        Self { children, limiter: RestartLimiter::default(), escalated: false, pending_restarts }
    }

    /// Schedules the restart of a child that exited on its own, if its policy asks for one. Returns
    /// the reason to escalate if that exceeds the restart limit; no child is restarted from then on.
    pub(crate) fn on_exit(
        &mut self,
        index: usize,
        result: &ChildResult,
        now: Instant,
    ) -> Option<String> {
        let (name, restart) = self.children.get(index)?;
        let should_restart = match restart {
            Restart::Never => false,
            Restart::OnFailure => result.is_err(),
            Restart::Always => true,
        };
        if !should_restart || self.escalated {
            return None;
        }
        let Some(delay) = self.limiter.record_restart(now) else {
            self.escalated = true;
            self.pending_restarts.clear();
            let reason = Safe(result.as_ref().err().map_or("completed normally", String::as_str));
            let name = Safe(name);
            let limit = RestartLimiter::describe_limit();
            return Some(format!("child `{name}` exited: {reason}; {limit}"));
        };

        self.pending_restarts.insert(index, now + delay);
        None
    }

    /// Returns the time of the next restart.
    pub(crate) fn next_restart_at(&self) -> Option<Instant> {
        self.pending_restarts.values().min().copied()
    }

    /// Returns the children to start now, in this order.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<usize> {
        let due = self.pending_restarts.iter().filter(|(_, at)| **at <= now);
        let due: Vec<_> = due.map(|(index, _)| *index).collect();
        self.pending_restarts.retain(|_, at| *at > now);
        due
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use Restart::{Always, Never, OnFailure};

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    /// The start time is arbitrary.
    #[allow(clippy::disallowed_methods)]
    fn start() -> Instant {
        Instant::now()
    }

    fn supervisor(restarts: &[Restart]) -> Supervisor {
        let children = restarts.iter().enumerate();
        let children =
            children.map(|(index, restart)| (Arc::from(format!("child {index}")), *restart));
        Supervisor::new(children)
    }

    fn failed() -> ChildResult {
        Err("oh".into())
    }

    #[test]
    fn restart_policy_decides_whether_a_child_restarts() {
        for (restart, result, to_restart) in [
            (Never, Ok(()), false),
            (Never, failed(), false),
            (OnFailure, Ok(()), false),
            (OnFailure, failed(), true),
            (Always, Ok(()), true),
            (Always, failed(), true),
        ] {
            let (mut supervisor, now) = (supervisor(&[restart]), start());
            assert_eq!(supervisor.on_exit(0, &result, now), None, "{restart:?} {result:?}");
            assert_eq!(supervisor.next_restart_at(), to_restart.then_some(now));
            assert_eq!(supervisor.take_due(now).len(), usize::from(to_restart));
            assert_eq!(supervisor.next_restart_at(), None);
        }
    }

    #[test]
    fn each_child_restarts_after_its_own_delay() {
        let (mut supervisor, now) = (supervisor(&[Always; 3]), start());
        supervisor.on_exit(2, &failed(), now);
        supervisor.on_exit(0, &failed(), now);
        supervisor.on_exit(1, &failed(), now);
        assert_eq!(supervisor.take_due(now), [2]);
        assert_eq!(supervisor.next_restart_at(), Some(now + 100 * MS));
        assert_eq!(supervisor.take_due(now + 99 * MS), [0_usize; 0]);
        assert_eq!(supervisor.take_due(now + 200 * MS), [0, 1]);
    }

    #[test]
    fn supervisor_gives_up_once_and_permanently_over_the_restart_limit() {
        let (mut supervisor, now) = (supervisor(&[Always; 2]), start());
        for _ in 0..3 {
            assert_eq!(supervisor.on_exit(0, &failed(), now), None);
        }
        let escalated = supervisor.on_exit(1, &Ok(()), now).unwrap();
        let message = "child `child 1` exited: completed normally; more than 3 restarts within 5s";
        assert_eq!(escalated, message);
        assert_eq!(supervisor.next_restart_at(), None);
        assert_eq!(supervisor.on_exit(0, &failed(), now + 60 * SECOND), None);
    }
}
