//! Errors from starting a voter or changing the membership: [`VoterError`].

use std::path::PathBuf;

use nebula::{Error, ServiceError};

/// An error from starting a Raft voter or changing the set of voters.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum VoterError {
    /// There must be at least one voter.
    #[error("the voter list is empty; name at least one node")]
    NoNames,
    /// This node is not among the voters.
    #[error("this node ({node}) is not among the voters {}", .voters.join(", "))]
    NotAmong {
        /// The name of this node.
        node: String,
        /// The voters.
        voters: Vec<String>,
    },
    /// A voter is listed twice.
    #[error("{0} appears twice in the voter list")]
    NamedTwice(String),
    /// There are too many voters.
    #[error("too many voters ({0}): every write needs a majority; use 3, 5 or 7")]
    TooMany(usize),
    /// The data directory is unusable, or in use by another process.
    #[error("cannot use {} for voter storage: {reason}", .dir.display())]
    Storage {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The voter cannot start on this node, for example because the node already has one.
    #[error("cannot start the voter: {0}")]
    Service(String),
    /// The voters were not ready to grant locks within the timeout.
    #[error("the voters are not ready: {0}")]
    NotReady(String),
    /// The membership was not changed.
    #[error("cannot change the voters: {0}")]
    NotChanged(String),
    /// The membership change was not confirmed in time and may have taken effect. Retry it, or
    /// check [`RunningVoter::voters`](crate::RunningVoter::voters) once locks are available again.
    #[error("the membership change was not confirmed and may have taken effect: {0}")]
    Unconfirmed(String),
}

impl From<ServiceError> for VoterError {
    fn from(error: ServiceError) -> Self {
        Self::Service(error.to_string())
    }
}

impl From<VoterError> for Error {
    fn from(error: VoterError) -> Self {
        Self::new(error)
    }
}
