//! The immutable snapshot of the directory that calls read: the live nodes, and for each method the
//! nodes that serve it, its *providers*. A method is identified by its wire id.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::record::{NodeRecord, NodeStatus};
use crate::identity::NodeId;

/// One node's snapshot of the cluster: the live members and their records.
///
/// A view is immutable. After a change the node publishes a new one, which shares all unchanged
/// parts with the previous view.
#[derive(Clone, Debug, Default)]
pub struct View {
    nodes: Vec<NodeView>,
    /// The providers of each method. A list is shared until a record of one of its nodes changes.
    providers: BTreeMap<u64, Arc<[Provider]>>,
    /// The number of live nodes whose records have not arrived.
    missing_records: usize,
    /// Whether an access policy is enforced. If so, each record here lacks the services that the
    /// policy does not let its node serve.
    has_enforced_policy: bool,
    /// The number of views before this one.
    pub(crate) version: u64,
}

/// The nodes that changed since a view, with `None` for removed nodes.
pub type Changes = BTreeMap<NodeId, Option<NodeView>>;

/// A live node.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The id of the node.
    pub id: NodeId,
    /// The address at which the node can be dialled.
    pub addr: SocketAddr,
    /// The record of the node; `None` until it has arrived.
    pub record: Option<Arc<NodeRecord>>,
}

/// A node that serves a method.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Provider {
    /// The id of the node.
    pub node: NodeId,
    /// The hash of the method's types on that node.
    pub key: [u8; 8],
}

impl View {
    /// Returns a new view with these changes. It copies the node list, and the provider list of
    /// each method that a changed node serves or used to serve. All other lists are shared.
    pub fn after(&self, changes: Changes) -> Self {
        let changed_methods = self.provider_changes(&changes);
        let mut providers = self.providers.clone();
        for (method, changes) in changed_methods {
            let merged =
                merge(self.providers(method), changes.into_iter(), |provider| provider.node);
            if merged.is_empty() {
                providers.remove(&method);
            } else {
                providers.insert(method, merged.into());
            }
        }

        let nodes = merge(&self.nodes, changes.into_iter(), |node| node.id);
        let missing_records = nodes.iter().filter(|node| node.record.is_none()).count();
        Self { nodes, providers, missing_records, version: self.version + 1, ..*self }
    }

    /// Returns the edits that `changes` make to the provider list of each method, in the order of
    /// the node ids. A node with a new record is removed (`None`) from the lists of its old
    /// methods, and then added to those of its new ones.
    fn provider_changes(
        &self,
        changes: &Changes,
    ) -> BTreeMap<u64, Vec<(NodeId, Option<Provider>)>> {
        let mut changed_methods: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for (id, node) in changes {
            let record = |node: &NodeView| node.record.clone();
            let before = self.node(id).and_then(record);
            let after = node.as_ref().and_then(record);
            let is_same_record = match (&before, &after) {
                (Some(before), Some(after)) => Arc::ptr_eq(before, after),
                (before, after) => before.is_none() && after.is_none(),
            };
            if is_same_record {
                continue;
            }

            for (method, _) in before.iter().flat_map(|record| served_methods(record)) {
                changed_methods.entry(method).or_default().push((*id, None));
            }
            for (method, key) in after.iter().flat_map(|record| served_methods(record)) {
                let provider = Provider { node: *id, key };
                changed_methods.entry(method).or_default().push((*id, Some(provider)));
            }
        }
        changed_methods
    }

    /// Creates a view of these nodes, for tests of code that reads views. For duplicate ids, the
    /// last node wins.
    #[cfg(feature = "testing")]
    pub fn of(nodes: impl IntoIterator<Item = NodeView>) -> Self {
        Self::default().after(nodes.into_iter().map(|node| (node.id, Some(node))).collect())
    }

    /// Returns the live nodes, including this one, in the order of their ids.
    pub fn nodes(&self) -> &[NodeView] {
        &self.nodes
    }

    /// Returns a live node.
    pub fn node(&self, id: &NodeId) -> Option<&NodeView> {
        let index = self.nodes.binary_search_by_key(id, |node| node.id).ok()?;
        self.nodes.get(index)
    }

    /// Returns the nodes that serve the method with this wire id and accept calls, in the order of
    /// their ids.
    pub fn providers(&self, method: u64) -> &[Provider] {
        self.provider_list(method).map_or(&[], |list| list)
    }

    /// Returns the provider list as the `Arc` shared between views. It is replaced
    /// ([`Arc::ptr_eq`]) only if the record of a current or former provider changes, or if
    /// enforcement of the access policy starts or stops. Returns `None` if the method has no
    /// provider.
    pub fn provider_list(&self, method: u64) -> Option<&Arc<[Provider]>> {
        self.providers.get(&method)
    }

    /// Whether the access policy lets a provider receive the calls of the service whose name
    /// `is_service` accepts. Being a provider is not enough: the policy grants names, and a node
    /// can list any wire id under a name that it may serve.
    pub fn permits(&self, provider: &NodeId, is_service: impl Fn(&str) -> bool) -> bool {
        let lists_service =
            |record: &NodeRecord| record.services.iter().any(|service| is_service(&service.name));
        !self.has_enforced_policy
            || self
                .node(provider)
                .and_then(|node| node.record.as_deref())
                .is_some_and(lists_service)
    }

    /// Sets whether the access policy is enforced. A change copies each provider list into a new
    /// `Arc`, because callers cache the result of [`permits`](Self::permits) while a list lives.
    pub(crate) fn set_enforced_policy(&mut self, is_enforced: bool) {
        if self.has_enforced_policy != is_enforced {
            self.has_enforced_policy = is_enforced;
            self.providers.values_mut().for_each(|list| *list = list.to_vec().into());
        }
    }

    /// Returns whether the record of each live node has arrived.
    pub fn is_complete(&self) -> bool {
        self.missing_records == 0
    }
}

/// Copies `old`, replacing or removing the entries of each changed node. Both inputs are sorted by
/// node id. If a node has several changes, all of their `Some` values are added.
fn merge<T: Clone>(
    mut old: &[T],
    changes: impl ExactSizeIterator<Item = (NodeId, Option<T>)>,
    node_id: impl Fn(&T) -> NodeId,
) -> Vec<T> {
    let mut merged = Vec::with_capacity(old.len() + changes.len());
    for (id, new) in changes {
        let (unchanged, rest) = old.split_at(old.partition_point(|entry| node_id(entry) < id));
        merged.extend_from_slice(unchanged);
        merged.extend(new);
        let replaced = rest.iter().take_while(|entry| node_id(entry) == id).count();
        old = &rest[replaced..];
    }
    merged.extend_from_slice(old);
    merged
}

/// Returns the wire id and type hash of each method in `record`, or nothing if the node does not
/// accept calls.
fn served_methods(record: &NodeRecord) -> impl Iterator<Item = (u64, [u8; 8])> {
    let serving = record.status == NodeStatus::Serving;
    let services = record.services.iter().filter(move |_| serving);
    services.flat_map(|service| &service.methods).map(|method| (method.id, method.key))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::super::record::{MethodRecord, ServiceRecord};
    use super::*;

    /// Returns a node with the methods that it serves, or without a record.
    fn node(n: u8, methods: Option<&[u64]>, status: NodeStatus) -> NodeView {
        let id = NodeId::from_bytes([n; 32]);
        let method = |id: &u64| MethodRecord { name: id.to_string(), id: *id, key: [n; 8] };
        let record = methods.map(|methods| NodeRecord {
            node: id,
            incarnation: 1,
            version: 1,
            name: n.to_string(),
            tags: BTreeSet::new(),
            addrs: Vec::new(),
            status,
            services: vec![ServiceRecord {
                name: "s".into(),
                methods: methods.iter().map(method).collect(),
                ..ServiceRecord::default()
            }],
            topology: None,
            optional: Default::default(),
        });
        NodeView { id, addr: ([10, 0, 0, n], 1).into(), record: record.map(Arc::new) }
    }

    #[test]
    fn enforcing_the_policy_replaces_the_provider_lists_once() {
        let mut view = View::of([node(1, Some(&[7]), NodeStatus::Serving)]);
        let mut is_replaced_by = |is_enforced| {
            let before = Arc::clone(view.provider_list(7).unwrap());
            view.set_enforced_policy(is_enforced);
            assert_eq!(view.providers(7), &*before);
            !Arc::ptr_eq(&before, view.provider_list(7).unwrap())
        };
        assert_eq!([false, true, true, false].map(&mut is_replaced_by), [false, true, false, true]);
    }

    #[test]
    fn view_shares_provider_lists_of_unchanged_nodes() {
        let serving = |n, methods: &[u64]| node(n, Some(methods), NodeStatus::Serving);
        let first = View::of([serving(1, &[7, 8]), serving(2, &[8]), serving(3, &[9])]);
        let ids = |view: &View, method| -> Vec<u8> {
            view.providers(method).iter().map(|provider| provider.key[0]).collect()
        };
        assert_eq!(
            (ids(&first, 7), ids(&first, 8), ids(&first, 9)),
            (vec![1], vec![1, 2], vec![3])
        );
        let same = |view: &View, method| {
            let list = |view: &View| view.provider_list(method).cloned();
            list(&first).zip(list(view)).is_some_and(|(a, b)| Arc::ptr_eq(&a, &b))
        };
        let gone = first.after([(NodeId::from_bytes([2; 32]), None)].into());
        assert_eq!((ids(&gone, 7), ids(&gone, 8)), (vec![1], vec![1]));
        assert!(same(&gone, 7) && same(&gone, 9) && !same(&gone, 8));
        let more = first.after([(NodeId::from_bytes([4; 32]), Some(serving(4, &[9])))].into());
        assert_eq!(ids(&more, 9), [3, 4]);
        assert!(same(&more, 7) && same(&more, 8) && !same(&more, 9));
        // A new record with the same methods still replaces the list: the node's name may differ.
        let anew = first.after([(NodeId::from_bytes([3; 32]), Some(serving(3, &[9])))].into());
        assert_eq!(ids(&anew, 9), [3]);
        assert!(!same(&anew, 9) && same(&anew, 8));
        let elsewhere = NodeView { addr: ([10, 9, 9, 9], 1).into(), ..first.nodes()[2].clone() };
        let moved = first.after([(elsewhere.id, Some(elsewhere.clone()))].into());
        assert!(same(&moved, 9));
        assert_eq!(moved.node(&elsewhere.id).unwrap().addr, elsewhere.addr);
    }

    fn nodes() -> impl Strategy<Value = NodeView> {
        let methods =
            prop::option::weighted(0.8, prop::sample::subsequence(vec![1_u64, 2, 3], 0..=3));
        let status = prop::sample::select(vec![NodeStatus::Serving, NodeStatus::Draining]);
        (0..12_u8, methods, status)
            .prop_map(|(n, methods, status)| node(n, methods.as_deref(), status))
    }

    proptest! {
        #[test]
        fn view_does_not_depend_on_how_changes_are_grouped(
            steps in prop::collection::vec(
                prop::collection::vec((nodes(), any::<bool>()), 0..5), 0..12),
        ) {
            let (mut stepped, mut merged) = (View::default(), BTreeMap::new());
            for step in steps {
                let step = step.into_iter().map(|(node, stays)| (node.id, stays.then_some(node)));
                let changes: Changes = step.collect();
                for (id, after) in &changes {
                    match after {
                        Some(node) => merged.insert(*id, node.clone()),
                        None => merged.remove(id),
                    };
                }
                stepped = stepped.after(changes);
                let whole = View::of(merged.values().cloned());
                let ids = |view: &View| view.nodes.iter().map(|node| node.id).collect::<Vec<_>>();
                prop_assert_eq!(ids(&stepped), ids(&whole));
                prop_assert_eq!(&stepped.providers, &whole.providers);
                prop_assert_eq!(stepped.missing_records, whole.missing_records);
                prop_assert!(stepped.nodes.iter().zip(&whole.nodes).all(|(a, b)| a.record == b.record));
            }
        }
    }
}
