//! Continues a call through bridges when no node of its own cluster is left.

use super::CallDriver;
use crate::client::candidates::Candidates;
use crate::client::strategy::retry::RetryFacts;

impl CallDriver {
    /// Takes bridges as the next candidates if the node of this attempt is gone, full or does not take the call,
    /// and the others are silent or were asked. A denial is an answer of the service, so it stays in the cluster.
    /// The rule for retries decides afterwards whether the call goes on at all.
    pub(super) fn go_far_after(&mut self, failed: RetryFacts) {
        let (Some(own_node), Some(order)) = (&self.own_node, &self.order) else { return };
        let next = order.peek().and_then(|at| self.candidates.nodes.get(at));
        let is_none_left =
            order.len() == 0 || next.is_some_and(|next| own_node.mesh.peer(&next.id).suspect);
        if is_none_left
            && (failed.again || failed.refused || failed.busy.is_some())
            && let Some(bridges) = self.go_far()
        {
            // The attempt that has failed is the first of this round.
            self.failover.recount(bridges + 1);
        }
    }

    /// Replaces the candidates of this cluster by bridges, if there are any, and returns their number.
    pub(super) fn go_far(&mut self) -> Option<usize> {
        let Self { own_node, plan, draw, .. } = self;
        let own_node = own_node.as_ref().filter(|_| plan.bridged_id.is_none())?;
        let far = Candidates::far(own_node, plan, &own_node.mesh.view())?;
        plan.bridged_id = far.bridged_id;
        self.order = Some(far.order(own_node, plan, draw));
        self.candidates = far;
        Some(self.candidates.nodes.len())
    }
}
