//! The errors of a bridge: [`BridgeError`].

use std::fmt;
use std::time::Duration;

use macula::text::Safe;

/// Why a bridge did not start, or did not stop in order.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum BridgeError {
    /// This is no valid name of a cluster.
    #[error("`{}` is no name of a cluster: use 1 to 32 letters, digits and `-_.`", Safe(.0))]
    Cluster(String),
    /// This cannot be exported.
    #[error(
        "`{}` cannot be exported: name a service or an event of the application, such as `Stock`, in at most 80 \
         bytes and without `@`",
        Safe(.0)
    )]
    Export(String),
    /// This cannot be imported.
    #[error(
        "`{}` cannot be imported: name a service or an event of the application and another cluster, as in \
         `Stock@hq`, or `Stock@*` for any cluster",
        Safe(.0)
    )]
    Import(String),
    /// Both nodes have the same realm or the same cookie. Without a cookie of its own, the outer node takes the one
    /// in `MACULA_COOKIE`.
    #[error("the outer realm needs a name and a cookie of its own: other clusters get both")]
    SameRealm,
    /// One of its nodes has failed, for this reason.
    #[error("{0}")]
    Node(String),
    /// Calls were still under way after this grace period. The bridge has stopped anyway.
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
