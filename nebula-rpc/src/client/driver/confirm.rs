//! Finds a candidate that is alive: after a node was lost, or while a dial is slow.

use std::collections::BTreeSet;
use std::task::{Context, Poll};

use futures_util::FutureExt;

use super::{CallDriver, CandidateSearch};
use crate::client::attempt::RunningAttempt;
use crate::client::calling_node::{enter, in_runtime};
use crate::client::candidates::{Candidates, cancelled};
use crate::client::error::CallError;
use crate::client::peers;

impl CallDriver {
    /// Failures are correlated, so after a loss, each further node must answer a ping. A proxy has
    /// already pinged all its nodes.
    pub(super) fn must_ping_after_loss(&self) -> bool {
        self.route.failover.is_next_loss_fatal() && !self.plan.via.is_exclusive()
    }

    /// Continues with the next candidate that answers a ping, or else with the fallback.
    pub(crate) fn ping_candidates<'a>(mut self: Box<Self>) -> CandidateSearch<'a> {
        if self.plan.via.is_exclusive() {
            // Only the proxy can tell which nodes respond.
            self.plan.via.needs_ping = true;
            return self.search(None, None);
        }

        let node = self.local_node.clone();
        let ping_candidates = async move {
            let Self { local_node, plan, candidates, route, log, .. } = &mut *self;
            let local_node = local_node.as_deref();
            if let Some((local_node, providers)) =
                local_node.zip(candidates.providers(local_node, plan))
            {
                let race = peers::ping_candidates(
                    &local_node.mesh,
                    route,
                    &providers,
                    plan.time_budget.deadline(),
                );
                let has_answer = tokio::select! {
                    biased;
                    () = cancelled(plan.cancellation.as_ref()) => {
                        return Err(CallError::Cancelled(self.end_attempts()));
                    }
                    has_answer = race => has_answer,
                };
                // Before the first attempt, silence only means that the connections were stale.
                if !has_answer && !log.attempts().is_empty() {
                    if self.adopt_new_candidates() {
                        return self.ping_candidates().await;
                    }
                    self.switch_to_fallback();
                }
            }
            self.should_start_next = true;
            Ok(self)
        };
        in_runtime(node, ping_candidates).boxed()
    }

    /// Begins a new round if this node has learned of further candidates since the last one.
    fn adopt_new_candidates(&mut self) -> bool {
        let Self { local_node: Some(local_node), plan, candidates, repick: None, .. } = &*self
        else {
            return false;
        };
        let Ok(current) = Candidates::find_now(local_node, plan) else { return false };
        let known = BTreeSet::from_iter(candidates.nodes.iter().map(|node| node.id));
        let has_new = candidates.route.is_none()
            && current.route.is_none()
            && current.nodes.iter().any(|node| !known.contains(&node.id));
        if has_new {
            self.begin_round(current);
        }
        has_new
    }

    /// Drops the attempt if it still waits for its dial while another candidate has answered.
    #[inline]
    pub(super) fn abandon_if_dial_race_lost(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(race) = &mut self.dial_race else { return false };
        if matches!(&self.running, Some(RunningAttempt::Remote(attempt)) if !attempt.has_sent()) {
            let _entered = enter(self.local_node.as_deref());
            let Poll::Ready(winner) = race.poll_unpin(cx) else { return false };
            if let Some(index) = winner {
                self.running = None;
                self.route.switch_to(index);
                self.should_start_next = true;
            }
        }
        self.dial_race = None;
        self.should_start_next
    }
}
