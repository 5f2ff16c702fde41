//! Remembers what each node has served, also after it was lost or drained.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use macula::Mesh;
use macula::directory::{MAX_METHODS, NodeRecord, NodeStatus, View};
use macula::identity::NodeId;
use macula::trust::access::Permission;
use tokio::time::Instant;

use super::LiveCluster;
use crate::cluster::logic::roster::{Roster, SeenNode};
use crate::cluster::logic::snapshot::NodeRef;
use crate::cluster::{Selector, Topology};

/// The maximum number of remembered nodes.
const MAX_REMEMBERED_NODES: usize = 16_384;
/// For this time after its join, a node may still be starting its services.
const STARTUP_TIME: Duration = Duration::from_secs(10);

/// The latest node with a given name that has served methods and has not left gracefully.
#[derive(Clone, Debug)]
pub(super) struct SeenProvider {
    record: Arc<NodeRecord>,
    methods: BTreeSet<u64>,
    /// The methods that the node served earlier but no longer serves, at most [`MAX_METHODS`].
    withdrawn: BTreeSet<u64>,
    /// Whether an operator has said that the node is not expected back.
    is_forgotten: bool,
    /// When the node joined, unless it was a member before this node.
    joined_at: Option<Instant>,
}

impl LiveCluster {
    /// Compares the current providers of a method with the nodes that should exist.
    pub(crate) fn roster(
        &self,
        mesh: &Mesh,
        (service, method): (&str, u64),
        providers: &[NodeRef],
        selector: &Selector,
        topology: Option<&Topology>,
    ) -> Roster {
        self.record_providers(mesh, &mesh.view());
        let nodes = self.nodes();
        let drained = nodes.iter().filter(|it| it.runtime().is_some_and(|it| it.is_drained));
        let drained = BTreeSet::from_iter(drained.map(|node| node.id()));
        // A live node that the access policy denies the service is not expected to serve it.
        let view = mesh.view();
        let needed = Permission::to_serve(service, |_| None);
        let is_denied = |id: &NodeId| needed.is_some_and(|it| mesh.denial(*id, it).is_some());
        let known = view.nodes().iter().filter(|it| it.record.is_some());
        let denied = BTreeSet::from_iter(known.map(|it| it.id).filter(is_denied));
        let seen = self.seen.lock();
        let seen = seen.iter().map(|(name, node)| {
            let may_serve = !denied.contains(&node.record.node);
            let serves = may_serve && node.methods.contains(&method);
            // A node that was drained before this node joined may have served anything.
            let has_withdrawn = node.withdrawn.contains(&method)
                || (node.withdrawn.is_empty() && drained.contains(&node.record.node));
            let is_expected = may_serve && (serves || has_withdrawn) && !node.is_forgotten;
            SeenNode {
                name,
                tags: &node.record.tags,
                serves,
                may_be_starting: node.methods.is_empty()
                    || node.joined_at.is_some_and(|at| at.elapsed() < STARTUP_TIME),
                is_expected,
            }
        });
        Roster::new(providers, selector, topology, seen)
    }

    /// Stops listing a lost node as missing, unless it is declared or named.
    pub(crate) fn forget(&self, name: &str) {
        if self.nodes().by_name(name).is_none()
            && let Some(node) = self.seen.lock().get_mut(name)
        {
            node.is_forgotten = true;
            self.revision.send_modify(|revision| *revision += 1);
        }
    }

    /// Whether the live node with this name serves the method or has served it, also before a
    /// crash.
    pub(crate) fn has_served(&self, name: &str, method: u64) -> bool {
        let seen = self.seen.lock();
        seen.get(name)
            .is_some_and(|seen| seen.methods.contains(&method) || seen.withdrawn.contains(&method))
    }

    /// Maps each node name that `filter` accepts to the wire ids of the methods that the node has
    /// served. Includes crashed nodes, but not nodes that have left gracefully.
    pub(crate) fn seen(
        &self,
        mesh: &Mesh,
        filter: impl Fn(&str) -> bool,
    ) -> BTreeMap<String, BTreeSet<u64>> {
        self.record_providers(mesh, &mesh.view());
        let seen = self.seen.lock();
        let seen = seen.iter().filter(|(name, _)| filter(name));
        seen.map(|(name, seen)| (name.clone(), seen.methods.clone())).collect()
    }

    pub(super) fn record_providers(&self, mesh: &Mesh, view: &View) {
        let mut seen = self.seen.lock();
        for record in view.nodes().iter().filter_map(|node| node.record.as_ref()) {
            let previous = seen.get(&record.name);
            if previous.is_some_and(|seen| Arc::ptr_eq(&seen.record, record) && !seen.is_forgotten)
            {
                continue;
            }
            if record.status != NodeStatus::Serving {
                if previous.is_some_and(|seen| seen.record.node == record.node) {
                    seen.remove(&record.name);
                }
            } else if seen.len() < MAX_REMEMBERED_NODES || previous.is_some() {
                let methods = record.services.iter().flat_map(|service| &service.methods);
                let methods: BTreeSet<_> = methods.map(|method| method.id).collect();
                // The replacement of a crashed node may start its services one by one.
                let same_or_replaced = previous.filter(|seen| {
                    seen.record.node == record.node
                        || (seen.record.tags == record.tags && !seen.is_forgotten)
                });
                let previous_methods = same_or_replaced
                    .into_iter()
                    .flat_map(|seen| seen.methods.union(&seen.withdrawn));
                let withdrawn =
                    previous_methods.filter(|id| !methods.contains(id)).take(MAX_METHODS);
                let withdrawn = withdrawn.copied().collect();
                let joined_at = match previous {
                    Some(seen) if seen.record.node == record.node => seen.joined_at,
                    _ => self.has_synced.load(Relaxed).then(Instant::now),
                };
                let node = SeenProvider {
                    record: record.clone(),
                    methods,
                    withdrawn,
                    is_forgotten: false,
                    joined_at,
                };
                seen.insert(record.name.clone(), node);
            }
        }
        forget_departed(&mut seen, view, |node| mesh.record(node));
    }
}

/// Removes the nodes that have left gracefully. Their last record may have arrived together with
/// the notice of their departure.
pub(super) fn forget_departed(
    seen: &mut BTreeMap<String, SeenProvider>,
    view: &View,
    last_record: impl Fn(&NodeId) -> Option<Arc<NodeRecord>>,
) {
    seen.retain(|_, seen| {
        let node = &seen.record.node;
        view.node(node).is_some()
            || last_record(node).is_none_or(|last_record| last_record.status == NodeStatus::Serving)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn departed_nodes_are_forgotten_and_crashed_ones_kept() {
        let id = |number| NodeId::from_bytes([number; 32]);
        let names = ["left", "crashed", "long gone"];
        let record = |node: &NodeId, status| NodeRecord {
            node: *node,
            incarnation: 1,
            version: 1,
            name: "any".into(),
            tags: [].into(),
            addrs: Vec::new(),
            status,
            services: Vec::new(),
            topology: None,
        };
        let seen = |number| {
            let record = record(&id(number), NodeStatus::Serving).into();
            SeenProvider {
                record,
                methods: [7].into(),
                withdrawn: BTreeSet::new(),
                is_forgotten: false,
                joined_at: None,
            }
        };
        let mut all = names.into_iter().zip(1..).map(|(name, n)| (name.into(), seen(n))).collect();
        forget_departed(&mut all, &View::default(), |node| match *node {
            node if node == id(1) => Some(record(&node, NodeStatus::Draining).into()),
            node if node == id(2) => Some(record(&node, NodeStatus::Serving).into()),
            _ => None,
        });
        assert_eq!(all.into_keys().collect::<Vec<_>>(), ["crashed", "long gone"]);
    }
}
