//! The errors of locks.

use std::time::Duration;

use nebula_util::text::Safe;

use super::contract::MAX_NAME_BYTES;
use crate::contract::status::{IntoStatus, Status};
use crate::node::support::{impl_from_service_error, impl_into_status_and_error};

/// A lock could not be acquired.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The name is too long or empty.
    #[error("invalid lock name: must be 1 to {MAX_NAME_BYTES} bytes long, got {length}")]
    Name {
        /// Its length in bytes.
        length: usize,
    },
    /// The cluster has no Raft voter.
    #[error(
        "locks need a Raft voter, but this node knows of none; add the `nebula-voter` \
         crate and call `Voter::new(\"/var/lib/my-app/votes\").start_on(&node).await?` on \
         one node, or with `.among([\"db-1\", \"db-2\", \"db-3\"])` on those three"
    )]
    NoVoters,
    /// The Raft voters are unavailable: there is no connected majority, or they have never all been
    /// online.
    #[error("the Raft voters are unavailable: {reason}")]
    Unavailable {
        /// The reason that the voters are unavailable.
        reason: String,
    },
    /// The request timed out while another node held the lock.
    #[error("timed out after {waited:?} waiting for lock `{}`{}", Safe(.name), held_by(.holder.as_deref()))]
    Timeout {
        /// The name of the lock.
        name: String,
        /// How long this node has waited.
        waited: Duration,
        /// The node that held the lock at the timeout, if known.
        holder: Option<String>,
    },
    /// There are too many locks, sessions, or waiters for this lock. The node's log says which.
    #[error(
        "lock limit reached: the Raft voters allow 1000 locks, 1000 nodes, 1000 waiting \
         requests per lock and 10,000 in total; see this node's log for which limit was \
         reached"
    )]
    Full,
    /// The internal service that closes the session on node shutdown failed to start.
    #[error("cannot acquire locks on this node: {0}")]
    Service(String),
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
    /// The [access policy](crate::guide::policy) lets no node be a voter, or does not let this node
    /// serve the service to which the lock belongs.
    #[error("the access policy denies the lock: {reason}")]
    Denied {
        /// The node, the action and the rule.
        reason: String,
    },
}

fn held_by(holder: Option<&str>) -> String {
    holder.map(|node| format!(", held by {}", Safe(node))).unwrap_or_default()
}

/// An invalid name is a bad request; every other error means that the service is unavailable.
impl IntoStatus for LockError {
    fn status(&self) -> Status {
        match self {
            Self::Name { .. } => Status::bad_request(self.to_string()),
            Self::Denied { .. } => Status::service_not_available(""),
            _ => Status::service_not_available(self.to_string()),
        }
    }
}

impl_from_service_error!(LockError);
impl_into_status_and_error!(LockError);

/// A lock was lost: this node could not reach the Raft voters for too long, was paused, or is
/// stopping.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("lost lock `{}`: this node did not reach the Raft voters in time, or is stopping", Safe(.name))]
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
