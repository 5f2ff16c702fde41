//! Work outside of services for which a drain waits.

use std::sync::Arc;

use crate::node::Node;

/// Work of a bridge for which a [drain](crate::ClusterHandle::drain) of its node waits, until this is dropped.
///
/// ```
/// # fn example(node: &nebula::Node) {
/// let work = nebula::bridging::DrainGuard::new(node);
/// if node.is_drained() {
///     drop(work);
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct DrainGuard {
    _counted: Arc<()>,
}

impl DrainGuard {
    /// Begins such work on this node.
    pub fn new(node: &Node) -> Self {
        Self { _counted: Arc::clone(&node.history().drain_guards) }
    }
}
