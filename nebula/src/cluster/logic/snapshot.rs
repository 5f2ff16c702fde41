//! Contains [`Nodes`], a snapshot of all known nodes.
//!
//! Guarantee: reading does no I/O and never waits. A snapshot is immutable. Its iterators return
//! owned values, so a closure may return them. A live node is included even without a sample.

mod info;

use std::cmp::Reverse;
use std::fmt;
use std::iter::FusedIterator;
use std::ops::Range;
use std::sync::Arc;

use macula::identity::NodeId;

pub(crate) use self::info::path_to;
pub use self::info::{NodeFacts, NodeInfo, NodeRef, Path};
use crate::cluster::Selector;

/// A snapshot of the known nodes, sorted by full name and then by id. Cloning only increments a
/// reference count.
///
/// ```
/// # use nebula::nodes::{NodeInfo, Nodes};
/// fn emptiest(nodes: Nodes) -> Option<NodeInfo> {
///     nodes.connected().min_by_key(|node| node.memory_permille())
/// }
/// # assert!(emptiest(Nodes::new(Vec::new())).is_none());
/// ```
#[derive(Clone)]
pub struct Nodes(pub(in crate::cluster) Arc<NodeIndex>);

#[derive(Debug)]
pub(in crate::cluster) struct NodeIndex {
    by_name: Box<[NodeInfo]>,
    /// Indexes into `by_name`, sorted by id.
    by_id: Box<[(NodeId, usize)]>,
}

impl NodeIndex {
    pub(in crate::cluster) fn get(&self, id: NodeId) -> Option<&NodeInfo> {
        let index = self.by_id.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(&self.by_name[self.by_id[index].1])
    }
}

impl Nodes {
    /// Creates a snapshot of these nodes. Of several nodes with the same id, the first is kept.
    pub fn new(mut nodes: Vec<NodeInfo>) -> Self {
        // The sort is stable, so the first node with each id is kept.
        nodes.sort_by_key(NodeInfo::id);
        nodes.dedup_by_key(|node| node.id());

        nodes.sort_unstable_by(|a, b| a.name().cmp(b.name()).then_with(|| a.id().cmp(&b.id())));
        let by_name = nodes.into_boxed_slice();
        let mut by_id: Box<[_]> = by_name.iter().map(NodeInfo::id).zip(0..).collect();
        by_id.sort_unstable();
        Self(Arc::new(NodeIndex { by_name, by_id }))
    }

    /// The number of known nodes, connected or not.
    pub fn len(&self) -> usize {
        self.0.by_name.len()
    }

    /// Whether no node is known.
    pub fn is_empty(&self) -> bool {
        self.0.by_name.is_empty()
    }

    /// All nodes.
    pub fn iter(&self) -> NodesIter {
        NodesIter { nodes: self.clone(), remaining: 0..self.len() }
    }

    /// The nodes that the membership protocol considers live and reachable, including draining
    /// ones.
    pub fn connected(&self) -> impl Iterator<Item = NodeInfo> + use<> {
        self.filtered(NodeInfo::connected)
    }

    /// The nodes that match a selector, connected or not.
    pub fn matching(&self, selector: &Selector) -> impl Iterator<Item = NodeInfo> + use<> {
        let selector = selector.clone();
        self.filtered(move |node| node.matches(&selector))
    }

    /// The nodes that announce a service with this name, connected or not.
    pub fn serving(&self, service: &str) -> impl Iterator<Item = NodeInfo> + use<> {
        let service = service.to_owned();
        self.filtered(move |node| node.0.services.contains(&service))
    }

    /// The nodes for which `predicate` returns true. Only these are cloned.
    fn filtered<F: Fn(&NodeInfo) -> bool>(
        &self,
        predicate: F,
    ) -> impl Iterator<Item = NodeInfo> + use<F> {
        let inner = Arc::clone(&self.0);
        (0..inner.by_name.len()).filter_map(move |i| {
            let node = &inner.by_name[i];
            predicate(node).then(|| node.clone())
        })
    }

    /// The node with this id.
    pub fn get(&self, id: NodeId) -> Option<NodeInfo> {
        self.0.get(id).cloned()
    }

    /// The node with this full name. If several nodes have the name, connected ones have priority,
    /// and then the lowest id. To find all nodes with a short name, use
    /// [`matching`](Self::matching) with [`node`](crate::cluster::node).
    pub fn by_name(&self, name: &str) -> Option<NodeInfo> {
        let all = &self.0.by_name;
        let from = all.partition_point(|node| node.name() < name);
        let same_name = all[from..].iter().take_while(|node| node.name() == name);
        same_name.min_by_key(|node| Reverse(node.connected())).cloned()
    }
}

impl fmt::Debug for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&*self.0.by_name).finish()
    }
}

impl IntoIterator for Nodes {
    type Item = NodeInfo;
    type IntoIter = NodesIter;

    fn into_iter(self) -> NodesIter {
        self.iter()
    }
}

impl IntoIterator for &Nodes {
    type Item = NodeInfo;
    type IntoIter = NodesIter;

    fn into_iter(self) -> NodesIter {
        self.iter()
    }
}

/// An iterator over the nodes of a snapshot, which it owns.
#[derive(Clone, Debug)]
pub struct NodesIter {
    nodes: Nodes,
    remaining: Range<usize>,
}

impl Iterator for NodesIter {
    type Item = NodeInfo;

    fn next(&mut self) -> Option<NodeInfo> {
        self.remaining.next().map(|i| self.nodes.0.by_name[i].clone())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.remaining.size_hint()
    }
}

impl DoubleEndedIterator for NodesIter {
    fn next_back(&mut self) -> Option<NodeInfo> {
        self.remaining.next_back().map(|i| self.nodes.0.by_name[i].clone())
    }
}

impl ExactSizeIterator for NodesIter {}

impl FusedIterator for NodesIter {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{NodeFacts, Runtime, node, tag};

    fn id(byte: u8) -> NodeId {
        NodeId::from_bytes([byte; 32])
    }

    fn info(byte: u8, name: &str, tags: &[&str], connected: bool) -> NodeInfo {
        let tags = tags.iter().map(|tag| tag.to_string()).collect();
        NodeInfo::new(NodeFacts { tags, connected, ..NodeFacts::new(id(byte), name) })
    }

    fn sample() -> Nodes {
        Nodes::new(vec![
            info(4, "web@h2", &["web", "edge"], true),
            info(3, "db@h2", &["db"], true),
            info(9, "db@h1", &["db"], false),
            info(5, "db@h1", &["db", "edge"], false),
            info(7, "db@h1", &["db"], true),
        ])
    }

    fn ids(nodes: impl Iterator<Item = NodeInfo>) -> Vec<u8> {
        nodes.map(|node| node.id().as_bytes()[0]).collect()
    }

    #[test]
    fn snapshot_is_sorted_by_name_and_id() {
        assert_eq!(ids(sample().iter()), [5, 7, 9, 3, 4]);
        let reversed = Nodes::new(sample().iter().rev().collect());
        assert_eq!(ids(reversed.iter()), [5, 7, 9, 3, 4]);
        assert_eq!((sample().len(), sample().iter().len()), (5, 5));
        assert!(!sample().is_empty() && Nodes::new(vec![]).is_empty());
    }

    #[test]
    fn snapshot_finds_nodes_by_id_and_by_full_name() {
        let nodes = sample();
        for byte in [3, 4, 5, 7, 9] {
            assert_eq!(nodes.get(id(byte)).unwrap().id(), id(byte));
        }
        assert!(nodes.get(id(6)).is_none());
        assert_eq!(nodes.by_name("db@h1").unwrap().id(), id(7), "the connected node has priority");
        assert_eq!(nodes.by_name("web@h2").unwrap().id(), id(4));
        assert!(nodes.by_name("db").is_none() && nodes.by_name("zz").is_none());
    }

    #[test]
    fn snapshot_contains_each_id_once() {
        let twice = Nodes::new(vec![info(1, "b", &[], true), info(1, "a", &[], true)]);
        assert_eq!(twice.len(), 1);
        assert_eq!(twice.get(id(1)).unwrap().name(), "b");
    }

    #[test]
    fn snapshot_iterators_filter_nodes() {
        let nodes = sample();
        assert_eq!(ids(nodes.connected()), [7, 3, 4]);
        assert_eq!(ids(nodes.matching(&tag("edge"))), [5, 4]);
        assert_eq!(ids(nodes.matching(&(node("db") & !tag("edge")))), [7, 9, 3]);
        assert!(ids(nodes.matching(&!Selector::any())).is_empty());
    }

    #[test]
    fn snapshot_iterators_return_owned_nodes() {
        fn choose<I: IntoIterator<Item = NodeInfo>>(f: impl FnOnce(Nodes) -> I) -> Vec<u8> {
            ids(f(sample()).into_iter())
        }
        assert_eq!(choose(|nodes| nodes), [5, 7, 9, 3, 4]);
        assert_eq!(choose(|nodes| nodes.connected()), [7, 3, 4]);
        assert_eq!(choose(|nodes| nodes.matching(&tag("web"))), [4]);
        assert_eq!(choose(|nodes| nodes.matching(&tag("web"))), [4]);
    }

    #[test]
    fn min_by_key_ignores_nodes_without_a_sample() {
        let with_memory = |byte, memory_used| {
            let runtime = Runtime { memory_used, memory_total: 100, ..Runtime::default() };
            let facts = NodeFacts::new(id(byte), "n");
            NodeInfo::new(NodeFacts { runtime: Some(runtime), ..facts })
        };
        let silent = info(1, "n", &[], true);
        let nodes = Nodes::new(vec![silent, with_memory(2, 90), with_memory(3, 80)]);
        let best = nodes.connected().min_by_key(|n| n.memory_permille());
        assert_eq!(best.unwrap().id(), id(3));
    }

    fn any_id() -> NodeId {
        NodeId::from_bytes([7; 32])
    }

    #[test]
    fn node_name_has_a_short_name_and_an_optional_host() {
        let info = NodeInfo::new(NodeFacts::new(any_id(), "db-1@h1"));
        assert_eq!(info.short_name(), "db-1");
        let info = NodeInfo::new(NodeFacts::new(any_id(), "db-1"));
        assert_eq!((info.name(), info.short_name()), ("db-1", "db-1"));
    }

    #[test]
    fn min_by_key_never_prefers_a_node_without_a_sample() {
        let unknown = NodeInfo::new(NodeFacts::new(any_id(), "a"));
        assert_eq!((unknown.memory_permille(), unknown.cpu_permille()), (1001, 1001));
        assert_eq!((unknown.last_seen(), unknown.load()), (None, None));

        let unmeasured =
            NodeFacts { runtime: Some(Runtime::default()), ..NodeFacts::new(any_id(), "b") };
        let unmeasured = NodeInfo::new(unmeasured);
        assert_eq!((unmeasured.memory_permille(), unmeasured.cpu_permille()), (1001, 1001));

        let full =
            Runtime { cpu_permille: 1000, memory_used: 9, memory_total: 9, ..Runtime::default() };
        let full =
            NodeInfo::new(NodeFacts { runtime: Some(full), ..NodeFacts::new(any_id(), "c") });
        assert_eq!((full.memory_permille(), full.cpu_permille()), (1000, 1000));
        let best = [unknown, unmeasured, full].into_iter().min_by_key(NodeInfo::memory_permille);
        assert_eq!(best.unwrap().name(), "c");
    }

    #[test]
    fn node_info_matches_selectors_by_name_and_tags() {
        let tags = ["db".to_owned(), "eu".to_owned()].into();
        let info = NodeInfo::new(NodeFacts { tags, ..NodeFacts::new(any_id(), "db-1@h1") });
        assert!(info.has_tag("db") && !info.has_tag("us"));
        assert!(info.matches(&(tag("db") & node("db-1") & !tag("us"))));
        assert!(!info.matches(&!node("db-1@h1")));
    }

    #[test]
    fn services_of_a_node_are_sorted_by_name() {
        let services = ["b".to_owned(), "a".to_owned()].into();
        let info = NodeInfo::new(NodeFacts { services, ..NodeFacts::new(any_id(), "n") });
        assert_eq!(info.services().collect::<Vec<_>>(), ["a", "b"]);
    }
}
