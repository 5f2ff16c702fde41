//! Node diagnostics for operators: served calls, failed calls and their causes, problems, and lost
//! nodes.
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

mod calls;
pub(crate) mod client;
pub(crate) mod contract;
#[cfg(feature = "metrics")]
mod metrics;
pub(crate) mod monitor;
mod node;
pub(crate) mod quorums;
pub(crate) mod roster;
mod service;
mod snapshot;

pub use macula::{Incident, IncidentCause, IncidentKind};

pub use crate::call::client::route_view::{RouteCandidate, RouteView};
pub use crate::cluster::logic::contract_conflict::ContractConflict;
pub use crate::cluster::logic::departures::Departure;
pub use crate::contract::info::is_internal_service;
#[cfg(all(feature = "events", feature = "json"))]
pub use crate::events::tools::watch::{EventWatch, WatchedEvent};
pub use crate::node::history::ClusterHistory;
pub use crate::node::history::figures::PastFigures;
pub use crate::node::report::{
    HubReport, MethodReport, NodeReport, PublishedEvents, QuorumReport, RefusedPeer, ServiceReport,
};
pub use crate::observe::calls::report::{FailedCall, FailureCause, OutgoingCalls, Symptom};
pub use crate::observe::report::{WorkCounts, WorkKind, WorkReport, WorkSample, WorkSamples};
pub use crate::observe::rules::WorkCondition;
pub use roster::MemberState;
pub(crate) use service::{DiagnosticsService, NodeCell};
