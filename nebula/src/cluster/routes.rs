//! The routing map, which shows which node serves which method.
//!
//! Guarantee: a map is an immutable snapshot of local state. It contains each configured and each
//! known node once, by full name, and each method that this process knows or that a node announces.
//!
//! Limits: 1024 nodes and 4096 methods; the map counts those left out.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod build;
mod json;
mod render;

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::task::{self, Poll};

use futures_util::stream::{BoxStream, Stream, StreamExt};
use macula::identity::NodeId;
use serde::{Serialize, Serializer};

use super::{Selector, Topology};
use crate::cluster::short_name;
pub use render::Coloured;

/// Shows which node serves which method: rows are methods, columns are nodes.
///
/// `Display` draws it as text, with a vertical line for each node; [`coloured`](Self::coloured)
/// does so with colours. Names come from other nodes, so control characters are escaped in both.
/// The map implements `Serialize`, and [`to_json`](Self::to_json) returns it as JSON.
///
/// ```
/// # use nebula::Topology;
/// # use nebula::nodes::{RouteMethod, Routes, TopologyError, tag};
/// # fn main() -> Result<(), TopologyError> {
/// let topology = Topology::new().node("db@h1", ["db"])?.node("web@h2", ["web"])?;
/// let methods = [RouteMethod::new("Users", "find").on(tag("db"))];
/// assert_eq!(
///     Routes::configured(&topology, methods).to_string(),
///     "Routes, as configured
/// 1 method on 2 nodes
///
/// ┌ db  &db
/// │ ┌ web  &web  (serves nothing)
/// │ │
/// ● │  Users.find  &db
///
/// ● served  │ not served
/// "
/// );
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Routes {
    view: RoutesSource,
    /// The node that built the map.
    node: Option<String>,
    joined: bool,
    off_topology: bool,
    nodes: Vec<RouteNode>,
    methods: Vec<Route>,
    nodes_left_out: usize,
    methods_left_out: usize,
}

/// The data from which a map is built.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum RoutesSource {
    /// The topology and the selectors only.
    Configured,
    /// One node's view of the cluster.
    Live,
}

/// A method, with its state on each node.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Route {
    /// The wire name of the service.
    pub service: String,
    /// The wire name of the method.
    pub method: String,
    /// The selector from the method's attributes, in short form. `None` if there is no selector, or
    /// if this node does not know the attributes.
    pub selector: Option<String>,
    /// The state on each of [`Routes::nodes`], in that order.
    pub cells: Vec<RouteCell>,
}

/// The state of a method on a node.
///
/// Serializes as the name of the variant in `snake_case`.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum RouteCell {
    /// The node does not serve the method and is not expected to.
    NotServed,
    /// Unknown: this node has not joined its cluster, or the record of the other node has not
    /// arrived.
    Unknown,
    /// The node is declared for the method or has served it, and is down.
    Down,
    /// The node is declared for the method and is live, but does not serve it, or no longer does.
    WorkerDown,
    /// The node serves the method with different types, so this process cannot call it.
    Incompatible,
    /// The node is declared for the method. Its liveness was not checked.
    Expected,
    /// The node serves the method.
    Available,
    /// The local node serves the method.
    Local,
}

/// The order of the methods.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum RouteOrder {
    /// By service, then by method.
    #[default]
    Service,
    /// By method, then by service.
    Name,
    /// By the number of nodes that serve them, highest first.
    Locality,
}

/// A method to include in a map that is built from configuration only.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use = "a `RouteMethod` does nothing until it is passed to `Routes::configured`"]
pub struct RouteMethod {
    service: String,
    method: String,
    selector: Option<Selector>,
}

impl RouteMethod {
    /// A method that is expected on every configured node.
    pub fn new(service: impl Into<String>, method: impl Into<String>) -> Self {
        Self { service: service.into(), method: method.into(), selector: None }
    }

    /// Expects the method only on nodes that match the selector.
    pub fn on(mut self, selector: Selector) -> Self {
        self.selector = Some(selector);
        self
    }
}

impl Routes {
    /// Builds the expected map from only the topology and the method selectors. A method without a
    /// selector is expected on every node.
    pub fn configured(topology: &Topology, methods: impl IntoIterator<Item = RouteMethod>) -> Self {
        build::configured(None, topology, methods.into_iter().collect())
    }

    /// Keeps the methods for which `keep` returns true:
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// let of_users = node.cluster().routes().only(|route| route.service == "Users");
    /// # }
    /// ```
    pub fn only(mut self, keep: impl FnMut(&Route) -> bool) -> Self {
        self.methods.retain(keep);
        self
    }

    /// Sorts the methods.
    pub fn sorted(mut self, sort: RouteOrder) -> Self {
        let serving = |route: &Route| route.cells.iter().filter(|cell| cell.serves()).count();
        self.methods.sort_by(|a, b| {
            let by_service = || (&a.service, &a.method).cmp(&(&b.service, &b.method));
            match sort {
                RouteOrder::Service => by_service(),
                RouteOrder::Name => a.method.cmp(&b.method).then_with(by_service),
                RouteOrder::Locality => serving(b).cmp(&serving(a)).then_with(by_service),
            }
        });
        self
    }

    /// The columns: configured and known nodes, sorted by full name.
    pub fn nodes(&self) -> &[RouteNode] {
        &self.nodes
    }

    /// The rows: the methods.
    pub fn methods(&self) -> &[Route] {
        &self.methods
    }

    /// The state of a method on the node with this full name, if both are in the map.
    pub fn cell(&self, service: &str, method: &str, node: &str) -> Option<RouteCell> {
        let column = self.nodes.iter().position(|column| column.name == node)?;
        let mut rows = self.methods.iter();
        let row = rows.find(|row| row.service == service && row.method == method)?;
        row.cells.get(column).copied()
    }

    /// Whether the node that built the map had joined its cluster. True for a map built from
    /// configuration.
    pub fn joined(&self) -> bool {
        self.joined
    }

    /// Whether the node that built the map is missing from its own topology.
    pub fn is_off_topology(&self) -> bool {
        self.off_topology
    }

    /// The numbers of nodes and methods that were left out because of the limits.
    pub fn left_out(&self) -> (usize, usize) {
        (self.nodes_left_out, self.methods_left_out)
    }

    /// Like `Display`, with the colours of an ANSI terminal.
    pub fn coloured(&self) -> Coloured<'_> {
        Coloured(self)
    }

    /// The map as a JSON object in one line: `view`, `node`, `joined`, `off_topology`, `nodes`
    /// (each with `name`, `tags`, `state`, `declared`, `ids`), `methods` (each with `service`,
    /// `method`, `selector`, and `cells` in the order of the nodes), `nodes_left_out`,
    /// `methods_left_out`. `Serialize` gives the same structure.
    pub fn to_json(&self) -> String {
        json::write(self)
    }
}

impl RouteCell {
    /// Whether the node serves the method or, in a map built from configuration, is expected to.
    pub fn serves(self) -> bool {
        matches!(self, Self::Expected | Self::Available | Self::Local)
    }

    fn name(self) -> &'static str {
        match self {
            Self::NotServed => "not_served",
            Self::Unknown => "unknown",
            Self::Down => "down",
            Self::WorkerDown => "worker_down",
            Self::Incompatible => "incompatible",
            Self::Expected => "expected",
            Self::Available => "available",
            Self::Local => "local",
        }
    }
}

impl RoutesSource {
    fn name(self) -> &'static str {
        match self {
            Self::Configured => "configured",
            Self::Live => "live",
        }
    }
}

impl Serialize for RouteCell {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Serialize for RoutesSource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A node of a [`Routes`](Routes) map. Nodes with the same full name share a column.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RouteNode {
    /// The full name, or a prefix of the node id while the name is unknown.
    pub name: String,
    /// The node's tags, from its own record if that is known, and otherwise from the topology.
    pub tags: BTreeSet<String>,
    /// The node's state.
    pub state: NodeState,
    /// Whether the node is in the topology; `None` without a topology.
    pub declared: Option<bool>,
    /// The ids of the live nodes with this name. They serialize as strings.
    #[serde(serialize_with = "as_strings")]
    pub ids: BTreeSet<NodeId>,
}

/// The state of a node in the map. If several nodes share a name, this is the best of their states.
///
/// Serializes as the name of the variant in lower case.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum NodeState {
    /// The node is declared. Its liveness was not checked.
    Declared,
    /// Unknown: this node has not joined its cluster.
    Unknown,
    /// The node is declared but not live.
    Down,
    /// The node is shutting down and rejects new calls.
    Draining,
    /// The node is a member but unresponsive, so calls try it last.
    Silent,
    /// The node is live.
    Up,
    /// The node that built the map.
    Itself,
}

impl RouteNode {
    /// The part of the name before the `@`, or all of it.
    pub fn short_name(&self) -> &str {
        short_name(&self.name)
    }
}

impl NodeState {
    fn name(self) -> &'static str {
        match self {
            Self::Declared => "declared",
            Self::Unknown => "unknown",
            Self::Down => "down",
            Self::Draining => "draining",
            Self::Silent => "silent",
            Self::Up => "up",
            Self::Itself => "itself",
        }
    }
}

impl Serialize for NodeState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

fn as_strings<S: Serializer>(ids: &BTreeSet<NodeId>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(ids.iter().map(NodeId::to_string))
}

/// A stream of the routing maps of a node: see [`ClusterHandle::watch_routes`](crate::nodes::ClusterHandle::watch_routes).
///
/// It also implements `Stream`. Intermediate maps may be skipped: a slow reader gets the current
/// one.
///
/// Reading the stream is cancel safe: a dropped `next()` loses no item.
#[must_use = "nothing is watched until it is polled"]
pub struct RoutesWatch(BoxStream<'static, Routes>);

impl RoutesWatch {
    pub(crate) fn new(maps: impl Stream<Item = Routes> + Send + 'static) -> Self {
        Self(maps.boxed())
    }

    /// Returns the next map: immediately on the first call, and afterwards when the map has
    /// changed. Returns `None` once the node has stopped. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Routes> {
        self.0.next().await
    }
}

impl Stream for RoutesWatch {
    type Item = Routes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<Routes>> {
        self.0.poll_next_unpin(cx)
    }
}

impl fmt::Debug for RoutesWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RoutesWatch").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
