//! Fails a call over to bridges once the local cluster's candidates are exhausted.

use super::CallDriver;
use crate::client::candidates::Candidates;
use crate::client::candidates::far::has_bridges;
use crate::client::strategy::retry::RetryFacts;

impl CallDriver {
    /// Fails over to bridges if this attempt's node is gone, overloaded or rejects the call, and
    /// the other nodes are unresponsive or were tried. A denial is the service's answer, so a
    /// denied call stays in the cluster. The retry rule then decides whether the call continues at
    /// all.
    pub(super) fn fail_over_to_bridges_after(&mut self, failed: RetryFacts) {
        if (failed.again || failed.refused || failed.busy.is_some())
            && self.is_local_cluster_exhausted()
            && let Some(bridges) = self.switch_to_bridges()
        {
            // The failed attempt counts as the first of this round.
            self.failover.recount(bridges + 1);
        }
    }

    /// Whether the cluster has bridges and every untried node is unresponsive. If only some are
    /// unresponsive, moves those to the back.
    fn is_local_cluster_exhausted(&mut self) -> bool {
        let Self { own_node: Some(own_node), order: Some(order), candidates, .. } = self else {
            return false;
        };
        let is_silent = |at: &usize| {
            candidates.nodes.get(*at).is_some_and(|node| own_node.mesh.peer(&node.id).suspect)
        };
        if !has_bridges(&own_node.mesh.view()) || order.peek().is_some_and(|at| !is_silent(&at)) {
            return false;
        }
        let (silent, answering): (Vec<_>, Vec<_>) = order.by_ref().partition(is_silent);
        let is_none_left = answering.is_empty();
        *order = [answering, silent].concat().into();
        is_none_left
    }

    /// Replaces the candidates of this cluster by bridges, if there are any, and returns their number.
    pub(super) fn switch_to_bridges(&mut self) -> Option<usize> {
        let Self { own_node, plan, draw, .. } = self;
        let own_node = own_node.as_ref().filter(|_| plan.bridged_id.is_none())?;
        let far = Candidates::far(own_node, plan, &own_node.mesh.view())?;
        plan.bridged_id = far.bridged_id;
        self.order = Some(far.order(own_node, plan, draw));
        self.candidates = far;
        Some(self.candidates.nodes.len())
    }
}
