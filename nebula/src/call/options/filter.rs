//! The closure with which an application narrows the nodes of a call.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nebula_util::panics::panic_message;

use crate::cluster::NodeInfo;

/// The closures of [`Call::filter`](crate::Call::filter), all of which must accept a node.
#[derive(Clone)]
pub(crate) struct NodeFilter(Arc<AssertUnwindSafe<Box<Accepts>>>);

type Accepts = dyn Fn(&NodeInfo) -> bool + Send + Sync;

impl NodeFilter {
    pub(crate) fn new(accepts: impl Fn(&NodeInfo) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(AssertUnwindSafe(Box::new(accepts))))
    }

    pub(crate) fn and(self, other: Self) -> Self {
        Self::new(move |node| (self.0.0)(node) && (other.0.0)(node))
    }

    /// Fails with the message of a panic.
    pub(crate) fn accepts(&self, node: &NodeInfo) -> Result<bool, String> {
        catch_unwind(AssertUnwindSafe(|| (self.0.0)(node))).map_err(panic_message)
    }
}

impl fmt::Debug for NodeFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeFilter")
    }
}
