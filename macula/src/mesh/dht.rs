//! Connects the [DHT](crate::dht), which is built on the methods of [`Mesh`], to the node.

use super::Mesh;
use crate::dht::Dht;

impl Mesh {
    /// Returns a handle to the distributed hash table, which costs nothing until it is used.
    pub fn dht(&self) -> Dht {
        Dht::new(self.clone(), self.0.dht.clone())
    }

    /// Runs a task until the node has stopped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.core.local.tasks.spawn(task);
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.0.core.local.tasks.is_stopped()
    }

    pub(crate) fn has_leaf_role(&self) -> bool {
        let policy = self.0.core.local.trust.policy.load();
        self.is_via_hub() || policy.certs.as_ref().is_some_and(|certs| certs.certificate.is_leaf())
    }
}
