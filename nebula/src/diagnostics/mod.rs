//! What operators ask a node: which calls it serves, which of its calls failed and why, what is wrong with it, and which
//! nodes it has lost.
//!
//! ```
//! # use nebula::prelude::*;
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let node = Node::builder("web").realm("doc-diagnostics").start().await?;
//! for other in &node.nodes() {
//!     let report = node.report(other.id()).await?;
//!     for failed in &report.failed_calls {
//!         println!("{}: {}", other.name(), failed.error);
//!     }
//! }
//! # node.shutdown().await
//! # }
//! ```
//!
//! Each node answers through the service `nebula.node`, which no directory lists. The command line tool
//! and its dashboard use it.

pub(crate) mod ask;
mod contract;
mod departures;
mod departures_file;
mod drain;
#[cfg(feature = "json")]
mod event_watch;
mod failed_calls;
mod figures;
mod history;
#[cfg(feature = "json")]
mod json;
mod recorder;
mod service;

pub use contract::{
    ContractConflict, FailedCall, MethodReport, NodeReport, PublishedEvents, RefusedPeer,
    ServiceReport,
};
pub use departures::Departure;
#[cfg(feature = "json")]
pub use event_watch::{EventWatch, WatchedEvent};
pub use figures::PastFigures;
pub use history::ClusterHistory;
pub use macula::{Incident, IncidentKind};

/// Whether a service belongs to nebula itself, such as those that carry events and locks. Its calls
/// are not counted in the [figures](crate::nodes::Runtime) of a node.
///
/// ```
/// # use nebula::diagnostics::is_internal_service;
/// assert!(is_internal_service("nebula.locks") && !is_internal_service("Users"));
/// ```
pub fn is_internal_service(name: &str) -> bool {
    name.starts_with("nebula.") || name.starts_with("event:")
}

pub(crate) use contract::SERVICE;
pub(crate) use failed_calls::FailedCallLog;
pub(crate) use history::NodeHistory;
pub(crate) use recorder::HistoryRecorder;
pub(crate) use service::{DiagnosticsService, NodeCell};
