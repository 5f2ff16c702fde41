//! Voters for the locks, leaders and singletons of a [`nebula`] cluster.
//!
//! Nodes take locks by [`Node::lock`](nebula::Node::lock), which needs nothing but `nebula`. Somebody must decide who
//! has a lock, also when nodes fail or cannot reach each other: these are the voters. They are nodes of the same
//! cluster that start a [`Voter`] and keep a small file.
//!
//! ```
//! use nebula::prelude::*;
//! use nebula_voter::Voter;
//!
//! #[tokio::main]
//! async fn main() -> nebula::Result<()> {
//!     let node = Node::builder("laptop").realm("doc-voter").start().await?;
//!     Voter::in_memory().start_on(&node).await?;
//!
//!     let lock = node.lock("invoices").await?;
//!     assert!(node.lock("invoices").try_now().await?.is_none());
//!     println!("writing with the token {}", lock.token());
//!     lock.release().await;
//!     node.shutdown().await
//! }
//! ```
//!
//! The page `nebula::guide::locks` in the documentation of [`nebula`] says what is promised and what is not.

mod change;
mod disk;
mod engine;
mod error;
mod exchange;
mod first_start;
mod journal;
mod leadership_transfer;
mod locks;
mod monitor;
mod pre_vote;
mod readiness;
mod recovery;
mod role;
mod runs;
mod runtime;
mod session_times;
mod status;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod voter;
mod voters;
mod waiters;
mod writer;

pub use error::VoterError;
pub use status::{VoterState, VoterStatus};
pub use voter::Voter;
pub use voters::{RunningVoter, Voters};

/// Tests the code in the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/locks.md")]
struct Guide;
