//! Finds live nodes whose topology differs from this node's.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::fmt;

use macula::directory::{NodeStatus, View};
use macula::identity::NodeId;
use nebula_util::collect::CollectMap as _;

use super::topology::TopologyHash;
use crate::cluster::logic::snapshot::NodeRef;

/// The maximum number of nodes whose reported conflicts are remembered.
const MAX_REMEMBERED_NODES: usize = 16_384;

/// A live node whose topology differs from this node's, so the two compute majorities differently.
/// `Display` is one sentence.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TopologyConflict {
    /// The other node.
    pub node: NodeRef,
    /// The hash of this node's topology.
    pub ours: TopologyHash,
    /// The hash of the other node's topology.
    pub theirs: TopologyHash,
}

impl fmt::Display for TopologyConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, ours, theirs } = self;
        write!(f, "{node} has topology {theirs}, but this node has {ours}")
    }
}

/// The hash of the topology of a live node, if it is known.
pub(crate) fn hash_of(view: &View, node: &NodeId) -> Option<TopologyHash> {
    let record = view.node(node)?.record.as_ref()?;
    record.topology.map(TopologyHash::from_bytes)
}

/// The nodes that accept calls and whose topology differs from that of `local_id`, sorted by name.
pub(crate) fn conflicts(view: &View, local_id: &NodeId) -> Vec<TopologyConflict> {
    let Some(ours) = hash_of(view, local_id) else { return Vec::new() };
    let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    let mut found: Vec<_> = records
        .filter(|record| record.status == NodeStatus::Serving)
        .filter_map(|record| {
            let theirs = record.topology.map(TopologyHash::from_bytes)?;
            let node = NodeRef { id: record.node, name: record.name.as_str().into() };
            (theirs != ours).then_some(TopologyConflict { node, ours, theirs })
        })
        .collect();
    found.sort_by(|a, b| (&a.node.name, a.node.id).cmp(&(&b.node.name, b.node.id)));
    found
}

/// The logged conflicts: for each node, its topology hash and the local one.
#[derive(Debug, Default)]
pub(crate) struct ConflictLog(BTreeMap<NodeId, (TopologyHash, TopologyHash)>);

impl ConflictLog {
    /// Given the full list of current `conflicts`, returns the entries that have not been logged
    /// yet. A node without a current record stays remembered, so a flapping node is
    /// logged once. A node whose topology has since matched is forgotten.
    pub(crate) fn take_new<'a>(
        &mut self,
        conflicts: &'a [TopologyConflict],
        has_record: impl Fn(&NodeId) -> bool,
    ) -> Vec<&'a TopologyConflict> {
        let current: BTreeMap<_, _> =
            conflicts.iter().map(|found| (found.node.id, (found.theirs, found.ours))).collect_map();
        let is_full = self.0.len() + current.len() > MAX_REMEMBERED_NODES;
        self.0.retain(|node, _| current.contains_key(node) || !is_full && !has_record(node));
        let unlogged = conflicts
            .iter()
            .filter(|found| self.0.get(&found.node.id) != Some(&(found.theirs, found.ours)))
            .collect();
        self.0.extend(current);
        unlogged
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn conflict(node: u8, ours: u8, theirs: u8) -> TopologyConflict {
        let id = NodeId::from_bytes([node; 32]);
        let node = NodeRef { id, name: format!("n{node}@h").into() };
        let hash = |byte| TopologyHash::from_bytes([byte; 8]);
        TopologyConflict { node, ours: hash(ours), theirs: hash(theirs) }
    }

    #[test]
    fn topology_conflict_message_names_both_hashes() {
        assert_eq!(
            conflict(1, 2, 3).to_string(),
            "n1@h has topology 0303030303030303, but this node has 0202020202020202"
        );
    }

    #[test]
    fn topology_conflict_is_reported_once_per_node_and_pair_of_hashes() {
        let mut logged = ConflictLog::default();
        let both = [conflict(1, 2, 3), conflict(2, 2, 4)];
        let alive = |_: &NodeId| true;
        assert_eq!(logged.take_new(&both, alive), both.iter().collect::<Vec<_>>());
        assert!(logged.take_new(&both, alive).is_empty());
        // The local topology changes, then a peer's.
        let ours = [conflict(1, 5, 3), conflict(2, 2, 4)];
        assert_eq!(logged.take_new(&ours, alive), [&ours[0]]);
        let theirs = [conflict(1, 5, 3), conflict(2, 2, 6)];
        assert_eq!(logged.take_new(&theirs, alive), [&theirs[1]]);
        // A node disconnects, and comes back unchanged.
        let gone = |node: &NodeId| *node != theirs[1].node.id;
        assert!(logged.take_new(&theirs[..1], gone).is_empty());
        assert!(logged.take_new(&theirs, alive).is_empty());
        // The peer's topology matches for a while, so its next conflict is logged again.
        assert!(logged.take_new(&theirs[..1], alive).is_empty());
        assert_eq!(logged.take_new(&theirs, alive), [&theirs[1]]);
    }
}
