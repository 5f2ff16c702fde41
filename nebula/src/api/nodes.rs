//! Types for node settings, membership, node selection and service discovery.
//!
//! A [`Topology`](crate::Topology) contains the configured nodes, and a [`Nodes`] snapshot contains
//! the live nodes with their load. A [`Selector`](crate::Selector)
//! chooses the nodes that a call may go to, and a [`Policy`] ranks
//! them.
//!
//! ```
//! use nebula::Topology;
//! use nebula::nodes::tag;
//!
//! # fn main() -> nebula::Result<()> {
//! let topology = Topology::new().node("db-1", ["db"])?.node("web-1", ["web"])?;
//! assert_eq!(topology.configured(&tag("db")), ["db-1"]);
//! # Ok(())
//! # }
//! ```

pub use macula::directory::{LabelError, Labels};
pub use macula::identity::NodeId;
pub use macula::{Io, Label, Reach, RelayLimits, StartError};
#[cfg(feature = "json")]
pub use nebula_schema::SchemaDefinitions;

pub use crate::bootstrap::roles::Roles;
pub use crate::cluster::gauge::{Gauge, GaugeError};
pub use crate::cluster::logic::gauges::GaugeValues;
pub use crate::cluster::routing::{Routing, ShareError};
pub use crate::cluster::{
    BadVersion, IntoSelector, NodeFacts, NodeInfo, NodeName, Nodes, NodesIter, Runtime,
    SelectorFault, SelectorParseError, Tag, TopologyError, TopologyHash, UnknownInSelector,
    VersionRequirement, label, node, parse, tag,
};
pub use crate::contract::info::description::{
    ArgumentDescription, MethodDescription, ServiceDescription,
};
pub use crate::contract::info::policy::Policy;
#[cfg(feature = "json")]
pub use crate::contract::info::schemas::MethodSchemas;
pub use crate::contract::info::sticky_key::StickyKey;
#[cfg(feature = "fleets")]
pub use crate::fleets::leaves::{LeafInfo, Leaves};
#[cfg(feature = "fleets")]
pub use crate::fleets::watch::LeafEvent;
pub use crate::node::cluster::ClusterHandle;
pub use crate::serve::discovery::{
    DiscoveryWatch, InstanceMethod, MissingServices, ServiceInstance,
};
pub use crate::serve::events::{Events, NodeEvent};
