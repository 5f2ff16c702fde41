//! Contains [`Nodes`], a snapshot of all known nodes.
//!
//! Guarantee: reading does no I/O and never waits. A snapshot is immutable. Its iterators return
//! owned values, so a closure may return them. A live node is included even without a sample.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::iter::FusedIterator;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use macula::Mesh;
use macula::identity::NodeId;
use macula::text::Safe;

use super::gauges::GaugeValues;
use super::runtime::Runtime;
use crate::cluster::{Selector, short_name};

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
    by_id: Box<[usize]>,
    /// Nodes that only lookups return, if no other node matches.
    fallback: Option<Nodes>,
}

impl Nodes {
    /// Creates a snapshot of these nodes. Of several nodes with the same id, the first is kept.
    pub fn new(nodes: Vec<NodeInfo>) -> Self {
        Self::with_fallback(nodes, Vec::new())
    }

    /// Like `new`, but a lookup by id, name, tag or selector searches the `fallback` nodes if
    /// nothing in `nodes` matches. If `nodes` is empty, the fallback nodes are listed normally.
    pub(crate) fn with_fallback(mut nodes: Vec<NodeInfo>, mut fallback: Vec<NodeInfo>) -> Self {
        if nodes.is_empty() {
            nodes.append(&mut fallback);
        }
        let fallback = (!fallback.is_empty()).then(|| Self::new(fallback));

        // The sort is stable, so the first node with each id is kept.
        nodes.sort_by_key(NodeInfo::id);
        nodes.dedup_by_key(|node| node.id());

        nodes.sort_unstable_by(|a, b| a.name().cmp(b.name()).then_with(|| a.id().cmp(&b.id())));
        let by_name = nodes.into_boxed_slice();
        let mut by_id: Box<[usize]> = (0..by_name.len()).collect();
        by_id.sort_unstable_by_key(|i| by_name[*i].id());
        Self(Arc::new(NodeIndex { by_name, by_id, fallback }))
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

    /// The nodes with a tag, connected or not.
    pub fn with_tag(&self, tag: &str) -> impl Iterator<Item = NodeInfo> + use<> {
        let tag = tag.to_owned();
        self.filtered(move |node| node.has_tag(&tag))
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

    /// The nodes for which `predicate` returns true, or the fallback nodes for which it does if
    /// there are none. Only these are cloned.
    fn filtered<F: Fn(&NodeInfo) -> bool>(
        &self,
        predicate: F,
    ) -> impl Iterator<Item = NodeInfo> + use<F> {
        let fallback = self.0.fallback.as_ref().filter(|_| !self.0.by_name.iter().any(&predicate));
        let Self(inner) = fallback.unwrap_or(self).clone();
        (0..inner.by_name.len()).filter_map(move |i| {
            let node = &inner.by_name[i];
            predicate(node).then(|| node.clone())
        })
    }

    /// The node with this id.
    pub fn get(&self, id: NodeId) -> Option<NodeInfo> {
        let NodeIndex { by_name, by_id, fallback } = &*self.0;
        match by_id.binary_search_by_key(&id, |i| by_name[*i].id()) {
            Ok(index) => Some(by_name[by_id[index]].clone()),
            Err(_) => fallback.as_ref()?.get(id),
        }
    }

    /// The node with this full name. If several nodes have the name, connected ones have priority,
    /// and then the lowest id. To find all nodes with a short name, use
    /// [`matching`](Self::matching) with [`node`](crate::cluster::node).
    pub fn by_name(&self, name: &str) -> Option<NodeInfo> {
        let all = &self.0.by_name;
        let from = all.partition_point(|node| node.name() < name);
        let same_name = all[from..].iter().take_while(|node| node.name() == name);
        let found = same_name.min_by_key(|node| Reverse(node.connected())).cloned();
        found.or_else(|| self.0.fallback.as_ref()?.by_name(name))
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

/// The known state of a node in a [`Nodes`](crate::cluster::Nodes) snapshot.
///
/// Reading it does no I/O, and cloning only increments a reference count. Use
/// [`last_seen`](Self::last_seen) to decide whether its metrics are recent enough.
#[derive(Clone)]
pub struct NodeInfo(Arc<NodeFacts>, LiveState);

/// Live values that override the shared facts in the snapshot passed to a `pick` closure.
#[derive(Clone, Copy, Default)]
struct LiveState {
    load: Option<u16>,
    /// Whether outlier detection avoids the node. Its CPU and memory usage then read as unknown.
    is_ejected: bool,
}

/// The fields of a [`NodeInfo`]. Tests of closures that choose nodes can build them.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct NodeFacts {
    /// The public key of the node, which is unique.
    pub id: NodeId,
    /// The full name, such as `db-1@host`, or a name without any `@`.
    pub name: String,
    /// The tags of the node.
    pub tags: BTreeSet<String>,
    /// Whether membership considers the node live and reachable. Includes draining nodes.
    pub connected: bool,
    /// Whether the node is shutting down: it finishes its calls and rejects new ones.
    pub draining: bool,
    /// Whether this is the local node.
    pub is_self: bool,
    /// The age of the sample when the snapshot was taken.
    pub last_seen: Option<Duration>,
    /// The last sample, if one has arrived.
    pub runtime: Option<Runtime>,
    /// The node's last reported load: the number of running or queued calls from other nodes.
    pub load: Option<u16>,
    /// The names of the services that the node announces to the cluster.
    pub services: BTreeSet<String>,
    /// The path of the current connection to the node, if there is one.
    pub path: Option<Path>,
    /// The node's address. Behind a NAT, this is its address on its own network.
    pub addr: Option<SocketAddr>,
    /// Whether the node is behind a NAT.
    pub needs_relay: bool,
    /// Whether the node is a relay.
    pub is_relay: bool,
    /// The gauges that the node's application publishes.
    pub gauges: GaugeValues,
}

impl NodeFacts {
    /// A connected node with this full name and no other facts.
    pub fn new(id: NodeId, name: impl Into<String>) -> Self {
        Self {
            id,
            name: name.into(),
            tags: BTreeSet::new(),
            connected: true,
            draining: false,
            is_self: false,
            last_seen: None,
            runtime: None,
            load: None,
            services: BTreeSet::new(),
            path: None,
            addr: None,
            needs_relay: false,
            is_relay: false,
            gauges: GaugeValues::default(),
        }
    }
}

impl NodeInfo {
    /// The sentinel for a node without a sample: higher than any real permille value.
    const UNKNOWN_PERMILLE: u32 = 1001;

    /// Wraps these facts in a shared value.
    pub fn new(facts: NodeFacts) -> Self {
        Self(Arc::new(facts), LiveState::default())
    }

    pub(crate) fn with_load(mut self, load: usize) -> Self {
        self.1.load = Some(u16::try_from(load).unwrap_or(u16::MAX));
        self
    }

    /// Makes the node lose every comparison of load, CPU or memory.
    pub(crate) fn ejected(self) -> Self {
        Self(self.0, LiveState { load: Some(u16::MAX), is_ejected: true })
    }

    /// The public key of the node, which is unique.
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// The full name, such as `db-1@host`, or a name without any `@`.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The part of the name before the `@`, or all of it.
    pub fn short_name(&self) -> &str {
        short_name(&self.0.name)
    }

    /// The part of the name after the `@`, if it has one.
    pub fn host(&self) -> Option<&str> {
        self.0.name.split_once('@').map(|(_, host)| host)
    }

    /// The tags of the node.
    pub fn tags(&self) -> &BTreeSet<String> {
        &self.0.tags
    }

    /// Whether the node has this tag.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.0.tags.contains(tag)
    }

    /// Whether the selector matches this node.
    pub fn matches(&self, selector: &Selector) -> bool {
        selector.matches(&self.0.name, &self.0.tags)
    }

    /// Whether membership considers the node live and reachable. Includes draining nodes.
    pub fn connected(&self) -> bool {
        self.0.connected
    }

    /// Whether the node is shutting down: it finishes its calls and rejects new ones.
    pub fn draining(&self) -> bool {
        self.0.draining
    }

    /// Whether this is the local node.
    pub fn is_self(&self) -> bool {
        self.0.is_self
    }

    /// The age of the last sample when the snapshot was taken, or `None` if none has arrived.
    pub fn last_seen(&self) -> Option<Duration> {
        self.0.last_seen
    }

    /// The last sample, regardless of its age, or `None` if none has arrived.
    pub fn runtime(&self) -> Option<&Runtime> {
        self.0.runtime.as_ref()
    }

    /// The number of running or queued calls from other nodes: the local node's calls in flight,
    /// plus the other calls that the node reported with its last reply, or else in its last
    /// [sample](Self::runtime). `None` without a connection.
    ///
    /// The other callers' share can be seconds old, so callers that choose the minimum may all
    /// choose the same node. In a [`pick`](crate::Call::pick) closure, the value is never `None`.
    pub fn load(&self) -> Option<u16> {
        self.1.load.or(self.0.load)
    }

    /// The value of one of the node's [gauges](crate::Node::gauge). `None` if the node has not set
    /// it since its start, or has sent no gauges for 15 s.
    pub fn gauge(&self, name: &str) -> Option<f64> {
        self.0.gauges.get(name)
    }

    /// All gauges of the node, with their age.
    pub fn gauges(&self) -> &GaugeValues {
        &self.0.gauges
    }

    /// The path of the current connection to the node: direct or relayed. `None` without a
    /// connection.
    pub fn path(&self) -> Option<Path> {
        self.0.path
    }

    /// The address that the node announces. Behind a NAT, this is its address on its own network,
    /// and `None` until a relay has answered.
    pub fn addr(&self) -> Option<SocketAddr> {
        self.0.addr
    }

    /// Whether the node is behind a NAT, so that other nodes initially reach it through a relay.
    pub fn needs_relay(&self) -> bool {
        self.0.needs_relay
    }

    /// Whether the node is a relay.
    pub fn is_relay(&self) -> bool {
        self.0.is_relay
    }

    /// The node's [machine name](Runtime::machine). `None` until a sample has arrived, and if the
    /// machine has no name.
    pub fn machine(&self) -> Option<&str> {
        Some(&*self.runtime()?.machine).filter(|name| !name.is_empty())
    }

    /// The names of the services that the node announces to the cluster, sorted.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.0.services.iter().map(String::as_str)
    }

    /// The utilization of the node's [tightest memory limit](Runtime::memory_total), in thousandths
    /// (0 to 1000). 1001 if it is unknown, so that `min_by_key` never prefers a node without a sample.
    pub fn memory_permille(&self) -> u32 {
        let measured = self.runtime().filter(|_| !self.1.is_ejected);
        measured.and_then(Runtime::memory_permille).unwrap_or(Self::UNKNOWN_PERMILLE)
    }

    /// The node's [CPU utilization](Runtime::cpu_permille), in thousandths (0 to 1000). 1001 if it
    /// is unknown, so that `min_by_key` never prefers a node without a sample.
    pub fn cpu_permille(&self) -> u32 {
        let measured =
            self.runtime().filter(|runtime| runtime.memory_total > 0 && !self.1.is_ejected);
        measured.map_or(Self::UNKNOWN_PERMILLE, |runtime| runtime.cpu_permille.min(1000).into())
    }
}

impl fmt::Debug for NodeInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The identity and name of a node. `Display` is its name.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct NodeRef {
    /// The node's identity.
    pub id: NodeId,
    /// The node's name, such as `db@h1`. Names are not unique.
    pub name: Arc<str>,
}

impl From<NodeInfo> for NodeRef {
    fn from(node: NodeInfo) -> Self {
        Self { id: node.id(), name: node.name().into() }
    }
}

impl fmt::Display for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Safe(&self.name).fmt(f)
    }
}

/// The path of a call to a node.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Path {
    /// The call stays in this process.
    Local,
    /// Over a connection between the two nodes.
    Direct,
    /// Through a third node that forwards the bytes, which it cannot read.
    Relayed,
}

/// The path of the current connection to another node. `Direct` if there is no connection.
pub(crate) fn path_to(mesh: &Mesh, node: &NodeId) -> Path {
    if mesh.is_relayed(node) { Path::Relayed } else { Path::Direct }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::Direct => "direct",
            Self::Relayed => "relayed",
        })
    }
}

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
        assert_eq!(ids(nodes.with_tag("edge")), [5, 4]);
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
        assert_eq!(choose(|nodes| nodes.with_tag(&String::from("web"))), [4]);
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
        assert_eq!((info.short_name(), info.host()), ("db-1", Some("h1")));
        let info = NodeInfo::new(NodeFacts::new(any_id(), "db-1"));
        assert_eq!((info.name(), info.short_name(), info.host()), ("db-1", "db-1", None));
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
