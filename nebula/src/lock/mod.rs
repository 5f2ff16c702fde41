//! Locks: one node of the cluster at a time, with a token that protects the data.
//!
//! [`node.lock(..)`](nebula::Node::lock) takes a [`Lock`]. [`node.leader(..)`](nebula::Node::leader) tells who holds
//! one, and [`Service::singleton`](nebula::Service::singleton) runs a service on the node that holds its lock.
//!
//! Some nodes of the cluster must be voters, by the crate `nebula-voter`. The page `docs/guide/locks.md` says what is
//! promised and what is not. This folder uses only the public APIs of nebula and macula, and the folder `builtin`.

mod acquire;
mod claim;
mod clock;
#[doc(hidden)]
pub mod contract;
mod error;
mod every;
mod held;
mod last_run;
mod leader;
#[doc(hidden)]
pub mod lease;
mod node_stop;
mod session;
#[doc(hidden)]
pub mod singleton;
mod voters;

use std::future::Future;
use std::time::Duration;

use nebula::{Node, Outcome};

pub use acquire::Acquire;
pub use error::{LockError, LockLost};
pub use every::RecurringJob;
pub use held::{FencingToken, Lock};
pub use leader::{HeldLock, Leader, LeaderWatch};

/// Requests a lock. Short for [`Node::lock`].
pub fn lock(node: &Node, name: impl Into<String>) -> Acquire<'_> {
    Acquire::new(node, name.into())
}

/// Runs a job on one node at a time. Short for [`Node::every`].
pub fn every<F, R>(node: &Node, name: impl Into<String>, period: Duration, job: F) -> RecurringJob
where
    F: Fn(FencingToken) -> R + Send + Sync + 'static,
    R: Future<Output: Outcome> + Send + 'static,
{
    every::every(node, name.into(), period, job)
}

/// Returns who holds a lock. Short for [`Node::leader`].
///
/// # Errors
///
/// As there.
pub async fn leader(node: &Node, name: impl Into<String>) -> Result<Option<Leader>, LockError> {
    leader::leader(node, name.into()).await
}

/// Returns all locks that somebody holds. Short for [`Node::held_locks`].
///
/// # Errors
///
/// As there.
pub async fn held_locks(node: &Node) -> Result<Vec<HeldLock>, LockError> {
    leader::held_locks(node).await
}

/// Watches who holds a lock. Short for [`Node::watch_leader`].
pub fn watch_leader(node: &Node, name: impl Into<String>) -> LeaderWatch {
    LeaderWatch::new(node, name.into())
}
