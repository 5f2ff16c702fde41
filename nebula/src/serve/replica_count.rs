//! The replica count and the replica group that a service declares to the cluster.

use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;

/// Clones share the count, so that a reload reaches all services that use the count of their node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaCount {
    count: Arc<AtomicU16>,
    group: Option<Arc<str>>,
}

impl ReplicaCount {
    /// A `count` of 0 declares none.
    pub(crate) fn new(count: u16, group: Option<&str>) -> Self {
        Self { count: Arc::new(count.into()), group: group.map(Arc::from) }
    }

    /// The declaration of a service of this node, which may have its own count.
    pub(crate) fn for_service(&self, own: Option<u16>) -> Self {
        own.map_or_else(|| self.clone(), |count| Self::new(count, self.group()))
    }

    pub(crate) fn get(&self) -> u16 {
        self.count.load(Relaxed)
    }

    /// Returns the previous count.
    pub(crate) fn replace(&self, count: u16) -> u16 {
        self.count.swap(count, Relaxed)
    }

    pub(crate) fn group(&self) -> Option<&str> {
        self.group.as_deref()
    }
}
