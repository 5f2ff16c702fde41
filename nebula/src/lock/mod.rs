//! Distributed locks and leader election, based on leases and fencing tokens.
//!
//! [`node.lock(..)`](nebula::Node::lock) acquires a [`Lock`].
//! [`node.cluster().leader(..)`](nebula::ClusterHandle::leader) returns a lock's holder, and
//! [`Service::singleton`](nebula::Service::singleton) runs a service on the node that holds its
//! lock.
//!
//! Some nodes of the cluster must be Raft voters, using the `nebula-voter` crate. See [Locks and
//! jobs](crate::guide::locks) for the guarantees and their limits.

mod acquire;
mod clock;
#[doc(hidden)]
pub mod contract;
mod error;
mod holder;
mod jobs;
mod last_run;
#[doc(hidden)]
pub mod lease;
mod limits;
mod node;
mod session;
pub(crate) mod singleton;
mod standby;
mod voters;

use std::future::Future;
use std::time::Duration;

use nebula_supervisor::children::Outcome;

use crate::node::Node;
pub use acquire::Acquire;
pub use error::{LockError, LockLost};
pub use holder::{FencingToken, HeldLock, Leader, LeaderWatch, Lock};
pub use jobs::RecurringJob;

#[deprecated(note = "use `node.lock(..)`")]
#[doc(hidden)]
pub fn lock(node: &Node, name: impl Into<String>) -> Acquire<'_> {
    node.lock(name)
}

#[deprecated(note = "use `node.every(..)`")]
#[doc(hidden)]
pub fn every<F, R>(node: &Node, name: impl Into<String>, period: Duration, job: F) -> RecurringJob
where
    F: Fn(FencingToken) -> R + Send + Sync + 'static,
    R: Future<Output: Outcome> + Send + 'static,
{
    node.every(name, period, job)
}

#[deprecated(note = "use `node.cluster().leader(..)`")]
#[doc(hidden)]
pub async fn leader(node: &Node, name: impl Into<String>) -> Result<Option<Leader>, LockError> {
    node.cluster().leader(name).await
}

#[deprecated(note = "use `node.cluster().held_locks(..)`")]
#[doc(hidden)]
pub async fn held_locks(node: &Node) -> Result<Vec<HeldLock>, LockError> {
    node.cluster().held_locks().await
}

#[deprecated(note = "use `node.cluster().watch_leader(..)`")]
#[doc(hidden)]
pub fn watch_leader(node: &Node, name: impl Into<String>) -> LeaderWatch {
    node.cluster().watch_leader(name)
}
