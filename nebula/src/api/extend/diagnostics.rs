//! The reports that operators' tools read: served calls, failed calls and their causes, problems,
//! and lost nodes. [`Diagnostics`] and [`ClusterHandle`](crate::nodes::ClusterHandle) fetch them.
//!
//! ```
//! # use nebula::prelude::*;
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let node = Node::builder("web").realm("doc-diagnostics").start().await?;
//! for other in &node.nodes() {
//!     let report = node.cluster().report(other.id()).await?;
//!     for failed in &report.failed_calls {
//!         println!("{}: {}", other.name(), failed.error);
//!     }
//! }
//! # node.shutdown().await
//! # }
//! ```
//!
//! Every node serves them through the unlisted service `nebula.node`, which the CLI and its
//! dashboard use.

pub use macula::{Incident, IncidentCause, IncidentKind};

pub use crate::call::client::route_view::{RouteCandidate, RouteView};
pub use crate::cluster::logic::conflict::TopologyConflict;
pub use crate::cluster::logic::contract_conflict::ContractConflict;
pub use crate::cluster::logic::departures::Departure;
pub use crate::cluster::logic::roster::MemberState;
pub use crate::cluster::routes::{NodeState, Route, RouteCell, RouteNode, Routes};
pub use crate::contract::info::is_internal_service;
#[cfg(all(feature = "events", feature = "json"))]
pub use crate::events::tools::watch::{EventWatch, WatchedEvent};
pub use crate::node::cluster::Diagnostics;
pub use crate::node::history::ClusterHistory;
pub use crate::node::history::figures::PastFigures;
pub use crate::node::report::{
    HubReport, MethodReport, NodeReport, PublishedEvents, QuorumReport, RefusedPeer, ServiceReport,
};
pub use crate::observe::calls::report::{FailedCall, FailureCause, OutgoingCalls, Symptom};
pub use crate::observe::report::{WorkCounts, WorkKind, WorkReport, WorkSample, WorkSamples};
pub use crate::observe::rules::WorkCondition;
