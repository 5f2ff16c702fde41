//! The errors of starting and changing voters: [`VoterError`].

use std::path::PathBuf;

use nebula::{Error, ServiceError};

/// A voter was not started, or the voters were not changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum VoterError {
    /// There must be at least one voter.
    #[error("there are no voters: name at least one node")]
    NoNames,
    /// This node is not among the voters.
    #[error("this node is called {node}, which is not among the voters {}", .voters.join(", "))]
    NotAmong {
        /// The name of this node.
        node: String,
        /// The voters.
        voters: Vec<String>,
    },
    /// A voter is named twice.
    #[error("{0} is named twice among the voters")]
    NamedTwice(String),
    /// There are too many voters.
    #[error("{0} voters are too many: each change needs most of them, so write 3, 5 or 7")]
    TooMany(usize),
    /// The directory cannot be used, or another process uses it.
    #[error("{} cannot be used for a voter: {reason}", .dir.display())]
    Storage {
        /// The directory.
        dir: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The voter does not start on this node, for example because there is one already.
    #[error("the voter does not start: {0}")]
    Service(String),
    /// The voters could not grant locks in time.
    #[error("the voters cannot decide yet: {0}")]
    NotReady(String),
    /// The voters were not changed.
    #[error("the voters were not changed: {0}")]
    NotChanged(String),
    /// Nobody has said in time whether the voters were changed. Repeat the change, or look at
    /// [`RunningVoter::voters`](crate::RunningVoter::voters) when they grant locks again.
    #[error("the voters may have been changed, and none has confirmed it: {0}")]
    Unconfirmed(String),
}

impl From<ServiceError> for VoterError {
    fn from(error: ServiceError) -> Self {
        Self::Service(error.to_string())
    }
}

impl From<VoterError> for Error {
    fn from(error: VoterError) -> Self {
        Self::msg(error.to_string())
    }
}
