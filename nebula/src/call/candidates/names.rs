//! Resolves names to nodes. A node that has restarted with a new key shares its name with its
//! predecessor, until the exit of that node is detected. All lists here are sorted by name.

use std::sync::Arc;

use macula::Mesh;

use crate::call::reply::NodeRef;

/// The nodes with this name.
pub(crate) fn with_name<'a>(nodes: &'a [NodeRef], name: &str) -> &'a [NodeRef] {
    let rest = &nodes[nodes.partition_point(|node| *node.name < *name)..];
    &rest[..rest.partition_point(|node| *node.name == *name)]
}

/// The most recently started of the responsive nodes, or else of all.
pub(crate) fn newest<'a>(
    mesh: &Mesh,
    nodes: impl IntoIterator<Item = &'a NodeRef>,
) -> Option<&'a NodeRef> {
    let rank = |node: &NodeRef| {
        let started =
            mesh.with_view(|view| Some(view.node(&node.id)?.record.as_ref()?.incarnation));
        (!mesh.peer(&node.id).suspect, started)
    };
    nodes.into_iter().reduce(|best, node| if rank(node) > rank(best) { node } else { best })
}

/// Keeps the [`newest`] node of each name.
pub(crate) fn one_per_name(mesh: &Mesh, nodes: &Arc<[NodeRef]>) -> Arc<[NodeRef]> {
    without_predecessors(mesh, nodes, |_| true)
}

/// Removes a node if the [`newest`] node of its name has taken over its address, or if
/// `is_replaced` says so. Otherwise both may be alive, because names need not be unique.
pub(crate) fn without_predecessors(
    mesh: &Mesh,
    nodes: &Arc<[NodeRef]>,
    is_replaced: impl Fn(&NodeRef) -> bool,
) -> Arc<[NodeRef]> {
    // In a sorted list, distinct neighbours prove that all names are unique.
    if nodes.is_sorted_by(|a, b| a.name != b.name) {
        return Arc::clone(nodes);
    }

    let view = mesh.view();
    // Nodes behind different NATs may have the same address.
    let address = |node: &NodeRef| {
        let node_view = view.node(&node.id)?;
        (!node_view.record.as_ref()?.needs_relay()).then_some(node_view.addr)
    };

    let mut remaining = Vec::with_capacity(nodes.len());
    for same_name in nodes.chunk_by(|a, b| a.name == b.name) {
        let Some(newest) = newest(mesh, same_name) else { continue };
        let is_kept = |node: &&NodeRef| {
            let has_lost_address = address(node).is_some_and(|own| Some(own) == address(newest));
            node.id == newest.id || !(has_lost_address || is_replaced(node))
        };
        remaining.extend(same_name.iter().filter(is_kept).cloned());
    }
    remaining.into()
}
