//! Makes a drain wait for work outside of services.

use std::sync::Arc;

use crate::node::Node;

/// Marks a bridge's in-flight work. A [drain](crate::nodes::ClusterHandle::drain) of the node waits until
/// the guard is dropped.
///
/// ```
/// # fn example(node: &nebula::Node) {
/// let work = nebula::extend::bridging::DrainGuard::new(node);
/// if node.is_drained() {
///     drop(work);
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct DrainGuard {
    _ref_count: Arc<()>,
}

impl DrainGuard {
    /// Registers in-flight work on this node.
    pub fn new(node: &Node) -> Self {
        Self { _ref_count: Arc::clone(&node.feature::<super::Bridges>().drain_guards) }
    }
}
