//! Watches the configuration of a service or a plugin.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::error::SectionId;
use super::state::ConfigSnapshot;

/// The version that signals the end of the service.
pub(super) const ENDED: u64 = u64::MAX;

/// A receiver for the configuration of a service or a plugin.
///
/// It can outlive the service and does not keep it alive. A clone has seen the same changes as the
/// original.
pub struct Watched<C> {
    state: Arc<ArcSwap<ConfigSnapshot>>,
    version: watch::Receiver<u64>,
    part: SectionId,
    seen: Arc<C>,
}

impl<C: Send + Sync + 'static> Watched<C> {
    pub(super) fn new(
        state: Arc<ArcSwap<ConfigSnapshot>>,
        version: watch::Receiver<u64>,
        part: SectionId,
    ) -> Option<Self> {
        let seen = state.load().get(&part)?;
        Some(Self { state, version, part, seen })
    }

    /// Returns the current configuration for the name of the service or plugin, even after the
    /// plugin was replaced. If no configuration of this type exists any more, for example because
    /// the plugin was removed, it returns the last one seen. Never waits. This does not mark a
    /// change as seen: [`changed`](Self::changed) still returns it.
    pub fn current(&self) -> Arc<C> {
        self.state.load().get(&self.part).unwrap_or_else(|| self.seen.clone())
    }

    /// Waits until the configuration differs from the one that this method returned last, or at
    /// first from the one at the creation of the receiver. After several changes it returns the
    /// latest one. Returns `None` once the service has ended. Ignores changes of other sections.
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Option<Arc<C>> {
        loop {
            // Read before the configuration, so that a later change is not missed.
            let ended = *self.version.borrow_and_update() == ENDED;
            let now = self.current();
            if !Arc::ptr_eq(&now, &self.seen) {
                self.seen = now.clone();
                return Some(now);
            }
            if ended || self.version.changed().await.is_err() {
                return None;
            }
        }
    }
}

impl<C> Clone for Watched<C> {
    fn clone(&self) -> Self {
        Self {
            state: self.state.clone(),
            version: self.version.clone(),
            part: self.part.clone(),
            seen: self.seen.clone(),
        }
    }
}

impl<C> fmt::Debug for Watched<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").field("part", &self.part).finish_non_exhaustive()
    }
}
