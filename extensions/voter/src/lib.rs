//! Raft voters for the locks, leader election and singletons of a [`nebula`] cluster.
//!
//! Nodes acquire locks with [`Node::lock`](nebula::Node::lock), which needs only the `nebula`
//! crate. The voters use Raft to decide who holds each lock, even when nodes fail or are
//! partitioned. A voter is a node of the same cluster that starts a [`Voter`] and keeps a small
//! file.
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
//! The guide page `nebula::guide::locks` in the [`nebula`] documentation describes what is and is
//! not guaranteed.
//!
//! # The log
//!
//! A voter stores its votes and the locks in `votes`, a write-ahead log with checksums. The log is
//! compacted at each start, and whenever it exceeds both 1 MiB and twice its compacted size.
//!
//! After a crash, the voter drops a torn last write, which it never acknowledged. Any other damage
//! fails the start with [`VoterError::Storage`], because a lost vote could be cast twice. A voter
//! cannot detect that its file was replaced by an older copy. Nor can it detect the truncation of
//! the last record before a power loss, or of a file of format 1, which has no header. A leader to
//! which it had acknowledged the lost entries logs a warning, and a new leader resends them without
//! one.
//!
//! If the voters' clocks are correct, fencing tokens keep increasing even after all logs are lost.
//! If a data directory moves to another node, the voter adopts that node's name within a second.
//! If it is copied, and both voters run, the copy stops voting permanently.

// Control flow: `locks` serves the nodes. `engine` appends their commands for `state_machine` to
// `openraft`'s log, confirms its leadership before answering a renewal, and expires sessions. `raft`
// stores that log in the write-ahead log `journal`, and `membership` initializes it.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

mod admin;
mod disqualification;
mod engine;
mod error;
mod journal;
mod lifecycle;
mod locks;
mod membership;
mod peers;
mod raft;
mod state_machine;
#[cfg(test)]
mod tests;
mod voter;
mod wire_keys;

pub use admin::running::RunningVoter;
pub use admin::status::{VoterState, VoterStatus};
pub use admin::voters::Voters;
pub use error::VoterError;
pub use voter::Voter;

/// Runs the guide's examples as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/features/locks.md")]
struct Guide;
