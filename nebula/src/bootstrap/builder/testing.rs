//! Additions to the builder for the `testing` feature, which restarts nodes.

use macula::identity::SecretKey;

use super::NodeBuilder;

impl NodeBuilder {
    /// A copy of the builder with the same settings and services.
    pub(crate) fn clone_for_restart(&self) -> Self {
        // Services with a lifecycle cannot be copied: the caller adds them again.
        let settings = self.settings.clone();
        let services = self.services.clone();
        Self { settings, services, managed: Vec::new() }
    }

    /// Whether the builder has services that [`clone_for_restart`](Self::clone_for_restart) cannot
    /// copy.
    pub(crate) fn has_managed_services(&self) -> bool {
        !self.managed.is_empty()
    }

    /// Whether the builder has any seeds.
    pub(crate) fn has_seeds(&self) -> bool {
        !self.settings.mesh.seeds.is_empty() || !self.settings.mesh.seed_files.is_empty()
    }

    /// Uses this key instead of a key file. `incarnation` is the node's start count.
    pub(crate) fn key(mut self, key: SecretKey, incarnation: u64) -> Self {
        self.settings.identity = None;
        self.settings.key = Some((key, incarnation));
        self
    }
}
