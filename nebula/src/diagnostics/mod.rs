//! Reports on a node and its cluster, for operators.
//!
//! `monitor.rs` collects the statistics every second, and `metrics/` exports them. `service.rs`
//! answers queries under the unlisted name `nebula.node` (`contract.rs`), and `client.rs` makes
//! them. The public path of the reports is [`crate::extend::diagnostics`].

mod calls;
mod client;
pub(crate) mod contract;
#[cfg(feature = "metrics")]
mod metrics;
pub(crate) mod monitor;
pub(crate) mod quorums;
pub(crate) mod roster;
pub(crate) mod service;
mod snapshot;
