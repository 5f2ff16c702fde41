//! The columns of the routing map.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;

use macula::identity::NodeId;
use serde::{Serialize, Serializer};

use crate::cluster::short_name;

/// A node of a [`Routes`](super::Routes) map. Nodes with the same full name share a column.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RouteNode {
    /// The full name, or the start of the id while the name is unknown.
    pub name: String,
    /// Its tags, from its own record if that is known, and otherwise from the topology.
    pub tags: BTreeSet<String>,
    /// Its state.
    pub state: NodeState,
    /// Whether it is in the topology; `None` without a topology.
    pub declared: Option<bool>,
    /// The ids of the live nodes with this name. They serialize as strings.
    #[serde(serialize_with = "as_strings")]
    pub ids: BTreeSet<NodeId>,
}

/// The state of a node in the map. Of several nodes with one name, it is the best state.
///
/// Serializes as the name of the variant in lower case.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum NodeState {
    /// It is declared. Whether it is live was not checked.
    Declared,
    /// Unknown: this node has not joined its cluster.
    Unknown,
    /// It is declared and not live.
    Down,
    /// It is shutting down and refuses new calls.
    Draining,
    /// It is a member but does not respond, so calls try it last.
    Silent,
    /// It is live.
    Up,
    /// It is the node that made the map.
    Itself,
}

impl RouteNode {
    /// The part of the name before the `@`, or all of it.
    pub fn short_name(&self) -> &str {
        short_name(&self.name)
    }
}

impl NodeState {
    pub(super) fn name(self) -> &'static str {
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
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.name())
    }
}

fn as_strings<S: Serializer>(ids: &BTreeSet<NodeId>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(ids.iter().map(NodeId::to_string))
}
