//! The error type of a bridge: [`BridgeError`].

use std::fmt;
use std::time::Duration;

use nebula::extend::util::text::Safe;

/// Why a bridge failed to start or to shut down gracefully.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum BridgeError {
    /// The cluster name is invalid.
    #[error("invalid cluster name `{}`: must be 1 to 32 letters, digits or `-_.`", Safe(.0))]
    Cluster(String),
    /// The name cannot be exported.
    #[error(
        "invalid export `{}`: must name an application service or event, such as \
         `Stock`, in at most 80 bytes and without `@`",
        Safe(.0)
    )]
    Export(String),
    /// The name cannot be imported.
    #[error(
        "invalid import `{}`: must name an application service or event and another \
         cluster, such as `Stock@hq`, or `Stock@*` for any cluster",
        Safe(.0)
    )]
    Import(String),
    /// Both nodes have the same realm or the same cluster secret. Unless it is given its own
    /// secret, the outer node uses `MACULA_COOKIE`.
    #[error(
        "the outer realm must have its own name and cluster secret (`cookie`), because \
     both are shared with other clusters"
    )]
    SameRealm,
    /// One of the bridge's nodes failed, for the given reason.
    #[error("{0}")]
    Node(String),
    /// Calls were still in flight after the given grace period. The bridge has stopped regardless.
    #[error(
        "calls were still in flight on the bridge after its grace period of {0:?}; \
         increase the grace period"
    )]
    CallsCutOff(Duration),
    /// The outer node has a certificate without this tag, which proves the cluster name.
    #[error(
        "the certificate of the outer node must have the tag `{0}`, which proves the cluster name; \
         issue one with that tag, and give the node the same tag"
    )]
    MissingTag(String),
}

impl BridgeError {
    pub(crate) fn node(error: impl fmt::Display) -> Self {
        Self::Node(error.to_string())
    }
}

impl From<BridgeError> for nebula::Error {
    fn from(error: BridgeError) -> Self {
        Self::new(error)
    }
}
