//! The errors of locks.

use std::time::Duration;

use macula::text::Safe;

use super::contract::MAX_NAME_BYTES;
use crate::builtin::{impl_from_service_error, impl_into_status_and_error};
use crate::status::{IntoStatus, Status};

/// A lock was not taken.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The name is too long or empty.
    #[error("the name of a lock has 1 to {MAX_NAME_BYTES} bytes, and this one has {length}")]
    Name {
        /// Its length in bytes.
        length: usize,
    },
    /// No node of the cluster is a voter.
    #[error(
        "locks need a voter, and no node that this one knows is one: add the crate `nebula-voter`, and write \
         `Voter::new(\"/var/lib/my-app/votes\").start_on(&node).await?` on one node, or with \
         `.among([\"db-1\", \"db-2\", \"db-3\"])` on these three"
    )]
    NoVoters,
    /// The voters cannot decide now: too few of them can reach each other, or they have never all been there.
    #[error("the voters cannot decide who has a lock: {reason}")]
    Unavailable {
        /// What is missing.
        reason: String,
    },
    /// Another node held the lock for the whole time.
    #[error("waited {waited:?} for the lock `{}`{}", Safe(.name), held_by(.holder.as_deref()))]
    Timeout {
        /// The name of the lock.
        name: String,
        /// How long this node has waited.
        waited: Duration,
        /// The node that held it at the end, if it is known.
        holder: Option<String>,
    },
    /// There are too many locks, sessions, or nodes that wait for this lock. The log of the node says which.
    #[error(
        "there is no room for another lock: the voters keep 1000 locks and 1000 nodes, and 1000 waiting requests for \
         each lock, or 10,000 for all of them; the log of this node says which limit was reached"
    )]
    Full,
    /// The service that ends the session with the node does not start.
    #[error("the node cannot take locks: {0}")]
    Service(String),
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
}

fn held_by(holder: Option<&str>) -> String {
    holder.map(|node| format!(", which {} holds", Safe(node))).unwrap_or_default()
}

/// A wrong name is the fault of the caller; all else is a service that is not available.
impl IntoStatus for LockError {
    fn status(&self) -> Status {
        match self {
            Self::Name { .. } => Status::bad_request(self.to_string()),
            _ => Status::service_not_available(self.to_string()),
        }
    }
}

impl_from_service_error!(LockError);
impl_into_status_and_error!(LockError);

/// A lock is not held any more: this node did not reach the voters for too long, was paused, or is stopping.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the lock `{}` was lost: this node did not reach the voters in time, or is stopping", Safe(.name))]
pub struct LockLost {
    /// The name of the lock.
    pub name: String,
}

impl IntoStatus for LockLost {
    fn status(&self) -> Status {
        Status::service_not_available(self.to_string())
    }
}

impl_into_status_and_error!(LockLost);
