use std::fmt;

use tokio::sync::watch;

/// Watches the services that a node knows.
///
/// It keeps a handle of the node, and reads the services once for each change of the cluster.
#[must_use = "nothing is watched until `changed` is awaited"]
pub struct DiscoveryWatch<T> {
    /// Reads the current value, and whether the node had stopped before.
    read: Box<dyn Fn() -> (T, bool) + Send + Sync>,
    changes: DiscoveryChanges,
    last: Option<T>,
}

/// The changes that may affect service discovery.
pub(crate) struct DiscoveryChanges {
    pub(crate) cluster: watch::Receiver<u64>,
    pub(crate) here: watch::Receiver<()>,
}

impl<T: PartialEq> DiscoveryWatch<T> {
    pub(crate) fn new(
        changes: DiscoveryChanges,
        read: impl Fn() -> (T, bool) + Send + Sync + 'static,
    ) -> Self {
        Self { read: Box::new(read), changes, last: None }
    }

    /// The current value.
    pub fn now(&self) -> T {
        (self.read)().0
    }

    /// Returns the current value at the first call, and later waits until it differs from the last
    /// one returned. Intermediate values may be skipped. `None` when the node has stopped. It is
    /// cancel safe.
    pub async fn changed(&mut self) -> Option<T>
    where
        T: Clone,
    {
        loop {
            self.changes.mark_seen();
            let (now, stopped) = (self.read)();
            if self.last.as_ref() != Some(&now) {
                self.last = Some(now.clone());
                return Some(now);
            }
            if stopped || !self.changes.changed().await {
                return None;
            }
        }
    }
}

impl DiscoveryChanges {
    /// Marks all changes so far as seen.
    pub(crate) fn mark_seen(&mut self) {
        self.cluster.mark_unchanged();
        self.here.mark_unchanged();
    }

    /// Waits for the next change. Returns false if there can be none.
    pub(crate) async fn changed(&mut self) -> bool {
        tokio::select! {
            came = self.cluster.changed() => came.is_ok(),
            came = self.here.changed() => came.is_ok(),
        }
    }
}

impl<T> fmt::Debug for DiscoveryWatch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiscoveryWatch").finish_non_exhaustive()
    }
}
