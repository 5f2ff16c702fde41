//! Decides whether a call's targets, labels, filter and pick select a node.
//!
//! Labels and filters *narrow* the providers of a call. Both may leave a node *undecided*: its labels
//! have not arrived, or the filter panics. Such a node gets no attempt, and a result that needs
//! all nodes lists it as missing.

use std::sync::Arc;

use macula::Mesh;
use macula::directory::NodeRecord;
use macula::identity::NodeId;

use crate::call::plan::outgoing::{Choice, TargetFilter};
use crate::call::plan::proxy::ProviderQuery;
use crate::call::reply::NodeRef;
use crate::cluster::live::node_facts;
use crate::cluster::{NodeInfo, labels, short_name};

impl TargetFilter {
    /// Whether the node matches, or `None` if that is undecided.
    pub(super) fn matches(&self, mesh: &Mesh, record: &NodeRecord) -> Option<bool> {
        match self {
            Self::AnyNode => Some(true),
            Self::Selector(selector) => labels::selects(mesh, selector, record),
            Self::Node(id) => Some(*id == record.node),
            Self::Among(set) => Some(set.contains(&record.name)),
        }
    }

    /// Why the node does not match, if it does not.
    pub(crate) fn exclusion_reason(&self, mesh: &Mesh, record: &NodeRecord) -> Option<String> {
        let reason = match self {
            Self::Selector(selector) => return labels::exclusion_reason(mesh, selector, record),
            _ if self.matches(mesh, record) == Some(true) => return None,
            Self::Among(set) if set.contains(short_name(&record.name)) => {
                "is listed by its short name, but `to` or `among` needs the full name"
            }
            Self::Among(_) => "is not in the replica set",
            Self::AnyNode | Self::Node(_) => "is not the target node",
        };
        Some(reason.to_owned())
    }
}

impl ProviderQuery<'_> {
    /// Whether the call selects the node with this id, or `None` if that is undecided.
    pub(crate) fn selects(&self, id: &NodeId) -> Option<bool> {
        let mesh = &self.local_node.mesh;
        match &self.call.choice {
            Choice::Picked(ids) => Some(ids.contains(id)),
            Choice::Kept(ids) if ids.contains(id) => Some(true),
            _ if !self.call.targets.matches(mesh, &*mesh.record(id)?)? => Some(false),
            _ => self.run_filter(id).ok(),
        }
    }

    /// Why the call's targets or its pick exclude the node, if they do.
    pub(super) fn target_exclusion(&self, record: &NodeRecord) -> Option<String> {
        match &self.call.choice {
            Choice::Picked(ids) => {
                (!ids.contains(&record.node)).then(|| "was not picked".to_owned())
            }
            _ => self.call.targets.exclusion_reason(&self.local_node.mesh, record),
        }
    }

    /// Why the call's filter excludes the node, if it does.
    pub(super) fn filter_exclusion(&self, id: &NodeId) -> Option<String> {
        match self.run_filter(id) {
            Ok(is_accepted) => (!is_accepted).then(|| "is excluded by the filter".to_owned()),
            Err(why_undecided) => Some(why_undecided),
        }
    }

    /// Keeps the nodes that the call's filter accepts.
    #[inline]
    pub(super) fn apply_filter(&self, nodes: Arc<[NodeRef]>) -> Arc<[NodeRef]> {
        if self.call.filter.is_none() {
            return nodes;
        }
        nodes.iter().filter(|node| self.run_filter(&node.id) == Ok(true)).cloned().collect()
    }

    fn run_filter(&self, id: &NodeId) -> Result<bool, String> {
        let Some(filter) = &self.call.filter else { return Ok(true) };
        let mesh = &self.local_node.mesh;

        let accepts = |node: &NodeInfo| {
            if node.awaits_labels() {
                return Err(labels::NOT_ARRIVED.to_owned());
            }
            filter.accepts(node).map_err(|panic| format!("the `filter` closure panicked: {panic}"))
        };

        // A node may be too new for the snapshot.
        self.local_node.live.read_node(*id, accepts).unwrap_or_else(|| {
            let Some(record) = mesh.record(id) else { return Ok(false) };
            accepts(&NodeInfo::new(node_facts(mesh, &record, None)))
        })
    }
}
