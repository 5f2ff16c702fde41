//! Tells a cluster without other replicas from one whose replicas are unreachable.

use crate::node::Node;

/// Whether this node has not joined its cluster, or is alone after it has lost a replica.
pub(super) fn is_isolated(node: &Node) -> bool {
    !node.mesh().has_joined() || (node.mesh().view().nodes().len() <= 1 && has_lost_replica(node))
}

/// Whether a replica that has disappeared may only be partitioned.
pub(super) fn has_lost_replica(node: &Node) -> bool {
    let departures = node.live().departures.lock();
    departures.iter().any(|lost| lost.may_still_run() && lost.was_replica != Some(false))
}
