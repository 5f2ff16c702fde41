//! Contains [`NodeInfo`], one node of a snapshot, and [`NodeRef`].

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use macula::Mesh;
use macula::directory::Labels;
use macula::identity::NodeId;
use macula_selector::matches_labelled;
use nebula_util::text::Safe;

use crate::cluster::labels::lookup;
use crate::cluster::logic::gauges::GaugeValues;
use crate::cluster::logic::runtime::Runtime;
use crate::cluster::{Selector, short_name};

/// The known state of a node in a [`Nodes`](crate::cluster::Nodes) snapshot.
///
/// Reading it does no I/O, and cloning only increments a reference count. Use
/// [`last_seen`](Self::last_seen) to decide whether its metrics are recent enough.
#[derive(Clone)]
pub struct NodeInfo(
    pub(super) Arc<NodeFacts>,
    /// Overrides the shared load in the snapshot of a `pick` closure.
    Option<u16>,
);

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
    /// The labels of the node; empty until they have arrived.
    pub labels: Labels,
    /// Whether the node has labels that have not arrived.
    pub(crate) awaits_labels: bool,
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
            labels: Labels::default(),
            awaits_labels: false,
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
        Self(Arc::new(facts), None)
    }

    pub(crate) fn with_load(mut self, load: usize) -> Self {
        self.1 = Some(u16::try_from(load).unwrap_or(u16::MAX));
        self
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

    /// The tags of the node.
    pub fn tags(&self) -> &BTreeSet<String> {
        &self.0.tags
    }

    /// Whether the node has this tag.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.0.tags.contains(tag)
    }

    pub(crate) fn awaits_labels(&self) -> bool {
        self.0.awaits_labels
    }

    /// The node's [labels](crate::Node::label); empty until they have arrived.
    pub fn labels(&self) -> &Labels {
        &self.0.labels
    }

    /// Whether the selector matches this node.
    pub fn matches(&self, selector: &Selector) -> bool {
        matches_labelled(selector, &self.0.name, &self.0.tags, &lookup(&self.0.labels))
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
        self.1.or(self.0.load)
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
        self.runtime().and_then(Runtime::memory_permille).unwrap_or(Self::UNKNOWN_PERMILLE)
    }

    /// The node's [CPU utilization](Runtime::cpu_permille), in thousandths (0 to 1000). 1001 if it
    /// is unknown, so that `min_by_key` never prefers a node without a sample.
    pub fn cpu_permille(&self) -> u32 {
        let measured = self.runtime().filter(|runtime| runtime.memory_total > 0);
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
