//! Decides how to react to a child's exit: which children restart and when, or whether the restart
//! limit is exceeded.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::sync::Arc;

use nebula_util::text::Safe;
use tokio::time::Instant;

use super::restart_limiter::RestartLimiter;
use super::{ChildResult, Restart, Strategy};

/// The reaction to a child's exit.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum ChildExitReaction {
    /// The child is not restarted, and its siblings keep running.
    Nothing,
    /// Stop these children now, in this order. [`Supervisor::take_due`] returns those to restart.
    Stop(Vec<usize>),
    /// The limit is exceeded: no child is restarted. The message names the child that exited last.
    Escalate(String),
}

/// The state of the children, which are identified by their position in the start order.
#[derive(Debug)]
pub(crate) struct Supervisor {
    /// The name and the policy of each child.
    children: Vec<(Arc<str>, Restart)>,
    strategy: Strategy,
    limiter: RestartLimiter,
    escalated: bool,
    /// The scheduled start time of each child with a pending restart.
    pending_restarts: BTreeMap<usize, Instant>,
}

impl Supervisor {
    /// Creates a supervisor of running children.
    pub(crate) fn new(
        children: impl IntoIterator<Item = (Arc<str>, Restart)>,
        strategy: Strategy,
        limiter: RestartLimiter,
    ) -> Self {
        let children = children.into_iter().collect();
        let pending_restarts = BTreeMap::new();
        Self { children, strategy, limiter, escalated: false, pending_restarts }
    }

    /// Returns the reaction to a child that exited on its own.
    pub(crate) fn on_exit(
        &mut self,
        index: usize,
        result: &ChildResult,
        now: Instant,
    ) -> ChildExitReaction {
        let Some((name, restart)) = self.children.get(index) else {
            return ChildExitReaction::Nothing;
        };
        let should_restart = match restart {
            Restart::Never => false,
            Restart::OnFailure => result.is_err(),
            Restart::Always => true,
        };
        if !should_restart || self.escalated {
            return ChildExitReaction::Nothing;
        }
        let Some(delay) = self.limiter.record_restart(now) else {
            self.escalated = true;
            self.pending_restarts.clear();
            let reason = Safe(result.as_ref().err().map_or("completed normally", String::as_str));
            let name = Safe(name);
            let limit = self.limiter.describe_limit();
            return ChildExitReaction::Escalate(format!(
                "child `{name}` exited: {reason}; {limit}"
            ));
        };
        let affected = match self.strategy {
            Strategy::OneForOne => index..index + 1,
            Strategy::OneForAll => 0..self.children.len(),
            Strategy::RestForOne => index..self.children.len(),
        };
        // A child with `Restart::Never` is not restarted with the others.
        let to_restart = affected.clone().filter(|other| {
            self.children.get(*other).is_some_and(|(_, restart)| *restart != Restart::Never)
        });
        self.pending_restarts.extend(to_restart.map(|other| (other, now + delay)));
        ChildExitReaction::Stop(affected.rev().filter(|other| *other != index).collect())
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
    use Strategy::{OneForAll, OneForOne, RestForOne};

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    /// The start time is arbitrary.
    #[allow(clippy::disallowed_methods)]
    fn start() -> Instant {
        Instant::now()
    }

    fn supervisor(restarts: &[Restart], strategy: Strategy) -> Supervisor {
        let children = restarts.iter().enumerate();
        let children =
            children.map(|(index, restart)| (Arc::from(format!("child {index}")), *restart));
        Supervisor::new(children, strategy, RestartLimiter::new(3, 5 * SECOND))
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
            let (mut supervisor, now) = (supervisor(&[restart], OneForOne), start());
            let reaction = if to_restart {
                ChildExitReaction::Stop(Vec::new())
            } else {
                ChildExitReaction::Nothing
            };
            assert_eq!(supervisor.on_exit(0, &result, now), reaction, "{restart:?} {result:?}");
            assert_eq!(supervisor.next_restart_at(), to_restart.then_some(now));
            assert_eq!(supervisor.take_due(now).len(), usize::from(to_restart));
            assert_eq!(supervisor.next_restart_at(), None);
        }
    }

    #[test]
    fn strategy_decides_which_children_restart_together() {
        let restarts = [OnFailure, Always, Never, OnFailure];
        for (strategy, stopped, started) in [
            (OneForOne, vec![], vec![1]),
            (OneForAll, vec![3, 2, 0], vec![0, 1, 3]),
            (RestForOne, vec![3, 2], vec![1, 3]),
        ] {
            let (mut supervisor, now) = (supervisor(&restarts, strategy), start());
            assert_eq!(
                supervisor.on_exit(1, &failed(), now),
                ChildExitReaction::Stop(stopped),
                "{strategy:?}"
            );
            assert_eq!(supervisor.take_due(now), started);
        }
    }

    #[test]
    fn each_child_restarts_after_its_own_delay() {
        let (mut supervisor, now) = (supervisor(&[Always; 3], OneForOne), start());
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
        let (mut supervisor, now) = (supervisor(&[Always; 2], OneForOne), start());
        for _ in 0..3 {
            assert_eq!(supervisor.on_exit(0, &failed(), now), ChildExitReaction::Stop(Vec::new()));
        }
        let ChildExitReaction::Escalate(escalated) = supervisor.on_exit(1, &Ok(()), now) else {
            panic!()
        };
        let message = "child `child 1` exited: completed normally; more than 3 restarts within 5s";
        assert_eq!(escalated, message);
        assert_eq!(supervisor.next_restart_at(), None);
        assert_eq!(supervisor.on_exit(0, &failed(), now + 60 * SECOND), ChildExitReaction::Nothing);
    }
}
