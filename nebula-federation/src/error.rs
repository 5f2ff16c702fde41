//! The error type of a bridge: [`BridgeError`].

use std::fmt;
use std::time::Duration;

use macula::text::Safe;

/// Why a bridge failed to start or to shut down gracefully.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum BridgeError {
    /// The cluster name is invalid.
    #[error("`{}` is no name of a cluster: use 1 to 32 letters, digits and `-_.`", Safe(.0))]
    Cluster(String),
    /// The name cannot be exported.
    #[error(
        "`{}` cannot be exported: name a service or an event of the application, such as `Stock`, in at most 80 \
         bytes and without `@`",
        Safe(.0)
    )]
    Export(String),
    /// The name cannot be imported.
    #[error(
        "`{}` cannot be imported: name a service or an event of the application and another cluster, as in \
         `Stock@hq`, or `Stock@*` for any cluster",
        Safe(.0)
    )]
    Import(String),
    /// Both nodes have the same realm or the same cluster secret. Unless it is given its own
    /// secret, the outer node uses `MACULA_COOKIE`.
    #[error("the outer realm needs a name and a cookie of its own: other clusters get both")]
    SameRealm,
    /// One of the bridge's nodes failed, for the given reason.
    #[error("{0}")]
    Node(String),
    /// Calls were still in flight after the given grace period. The bridge has stopped regardless.
    #[error(
        "calls were still crossing the bridge after its grace period of {0:?}: give it a longer one"
    )]
    CallsCutOff(Duration),
}

impl BridgeError {
    pub(crate) fn node(error: impl fmt::Display) -> Self {
        Self::Node(error.to_string())
    }
}

impl From<BridgeError> for nebula::Error {
    fn from(error: BridgeError) -> Self {
        Self::msg(error.to_string())
    }
}
