//! The known nodes of the cluster, and how a call chooses among them.
//!
//! A [`Topology`] contains the configured nodes, and a [`Nodes`] snapshot the live ones with their
//! load. A [`Selector`] chooses the nodes that a call may go to, and a [`Policy`] puts them in
//! order.

mod balance;
pub(crate) mod callers;
pub(crate) mod choices;
pub(crate) mod conflict;
pub(crate) mod contract_conflict;
mod cpu_quota;
pub(crate) mod info;
pub(crate) mod known;
pub(crate) mod live;
pub(crate) mod node_ref;
mod outlier;
pub(crate) mod outliers;
pub(crate) mod policy;
mod rendezvous;
pub(crate) mod routes;
pub(crate) mod runtime;
pub(crate) mod sample;
pub(crate) mod served_calls;
pub(crate) mod snapshot;
pub(crate) mod topology;
mod version;

pub use conflict::TopologyConflict;
pub use info::{NodeFacts, NodeInfo};
pub use known::{IntoSelector, NodeName, Tag};
pub use macula_selector::topology::TopologyError;
pub use macula_selector::{
    Selector, SelectorFault, SelectorParseError, UnknownInSelector, node, parse, tag,
};
pub(crate) use macula_selector::{closest, short_name};
pub use policy::{Policy, UnknownPolicy};
pub use rendezvous::StickyKey;
pub use routes::{
    Coloured, NodeState, Route, RouteCell, RouteMethod, RouteNode, RouteOrder, Routes, RoutesWatch,
};
pub use runtime::Runtime;
pub use snapshot::{Nodes, NodesIter};
pub use topology::{Topology, TopologyHash};
pub(crate) use version::is_version;
pub use version::{BadVersion, VersionRequirement};
