//! Tells a cluster without other replicas from one whose replicas are unreachable.

use crate::node::Node;

/// Whether this node has not joined its cluster, or has lost all other members.
pub(super) fn is_isolated(node: &Node) -> bool {
    !node.mesh().has_joined() || (node.mesh().view().nodes().len() <= 1 && has_lost_member(node))
}

/// Whether a node that has disappeared may only be partitioned.
pub(super) fn has_lost_member(node: &Node) -> bool {
    node.history().departure_table.lock().iter().any(|it| it.may_still_run())
}
