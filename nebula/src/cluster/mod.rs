//! The known nodes of the cluster.
//!
//! A [`Topology`] contains the configured nodes, and a [`Nodes`] snapshot contains the live nodes
//! with their load. A [`Selector`] chooses the nodes that a call may go to, and a
//! [`Policy`](crate::nodes::Policy) ranks them.
//!
//! `live.rs` keeps the view up to date, and `departures/` the table of lost nodes. From both,
//! `logic/roster.rs` decides which nodes count towards a majority.

pub(crate) mod callers;
mod cgroup;
pub(crate) mod departures;
pub(crate) mod fetch;
pub(crate) mod gauge;
pub(crate) mod labels;
pub(crate) mod live;
pub(crate) mod logic;
pub(crate) mod peer_topologies;
pub(crate) mod routes;
pub(crate) mod routing;
pub(crate) mod sample;
pub(crate) mod topology_cell;

pub(crate) use macula_selector::short_name;
pub use macula_selector::topology::TopologyError;
pub use macula_selector::{
    Selector, SelectorFault, SelectorParseError, UnknownInSelector, label, node, parse, tag,
};

pub use logic::names::{IntoSelector, NodeName, Tag};
pub use logic::runtime::Runtime;
pub use logic::snapshot::{NodeFacts, NodeInfo, Nodes, NodesIter};
pub use logic::topology::{Topology, TopologyHash};
pub(crate) use logic::version::is_version;
pub use logic::version::{BadVersion, VersionRequirement};
