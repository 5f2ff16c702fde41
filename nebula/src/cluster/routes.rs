//! The routing map, which shows which node serves which method.
//!
//! Guarantee: a map is an immutable snapshot of local state. It contains each configured and each
//! known node once, by full name, and each method that this process knows or that a node announces.
//!
//! Limits: 1024 nodes and 4096 methods; the map counts those left out.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod build;
mod render;

use std::collections::BTreeSet;

use macula::identity::NodeId;
use serde::{Serialize, Serializer};

/// Shows which node serves which method: rows are methods, columns are nodes.
///
/// `Display` draws it as text, with a vertical line for each node, and `{:#}` adds the colours of
/// an ANSI terminal. Names come from other nodes, so control characters are escaped.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(tag = "view", rename = "live")]
pub struct Routes {
    /// The node that built the map.
    pub node: String,
    /// Whether that node had joined its cluster.
    pub joined: bool,
    /// Whether that node is missing from its own topology.
    pub off_topology: bool,
    /// The columns: configured and known nodes, sorted by full name.
    pub nodes: Vec<RouteNode>,
    /// The rows, sorted by service and method.
    pub methods: Vec<Route>,
    /// The number of nodes beyond the limit.
    pub nodes_left_out: usize,
    /// The number of methods beyond the limit.
    pub methods_left_out: usize,
}

/// A method, with its state on each node.
#[derive(Clone, Debug, Serialize)]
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
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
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
    /// The node serves the method.
    Available,
    /// The local node serves the method.
    Local,
}

impl Routes {
    /// The state of a method on the node with this full name, if both are in the map.
    #[cfg(feature = "testing")]
    pub fn cell(&self, service: &str, method: &str, node: &str) -> Option<RouteCell> {
        let column = self.nodes.iter().position(|column| column.name == node)?;
        let row = self.methods.iter().find(|row| row.service == service && row.method == method)?;
        row.cells.get(column).copied()
    }
}

/// A node of a [`Routes`] map. Nodes with the same full name share a column.
#[derive(Clone, Debug, Serialize)]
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
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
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

fn as_strings<S: Serializer>(ids: &BTreeSet<NodeId>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(ids.iter().map(NodeId::to_string))
}

#[cfg(test)]
mod tests;
