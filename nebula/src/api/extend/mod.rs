//! The interface for crates that extend nebula, such as the gateway, bridges, voters, jobs and the
//! CLI. An application does not need it.
//!
//! **This module is exempt from semantic versioning.** It changes in lockstep with the extensions in
//! nebula's repository, so a crate that uses it must pin the exact version of `nebula-rpc`.
//!
//! [`NodeExt`] gives an extension what its node knows beyond [`Node`](crate::Node):
//!
//! ```
//! use nebula::Node;
//! use nebula::extend::NodeExt as _;
//! use nebula::trust::access::Permission;
//!
//! /// Whether the node should relay the events with this name to external clients.
//! fn may_relay(node: &Node, event: &str) -> bool {
//!     let has_cluster = node.membership().has_joined() && !node.has_stopped_admitting();
//!     has_cluster && node.access().authorize(node.id(), Permission::Subscribe(event)).is_ok()
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let node = Node::builder("relay").realm("doc-extend").start().await?;
//! node.shutdown().await?;
//! assert!(!may_relay(&node, "Sold"));
//! # Ok(())
//! # }
//! ```
//!
//! Each submodule serves one purpose, and most need the Cargo feature of their part.

mod access;
#[cfg(feature = "bridges")]
pub mod bridging;
pub mod diagnostics;
pub mod directory;
#[cfg(feature = "events")]
pub mod events;
pub mod inspect;
pub mod jobs;
#[cfg(feature = "locks")]
pub mod locks;
mod membership;
mod node;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod settings;
pub mod util;
pub mod work;

pub use access::{Access, Trust};
pub use membership::Membership;
pub use node::{Incidents, NodeExt};

pub use crate::contract::wire_keys::MAX_KEY_BYTES;
