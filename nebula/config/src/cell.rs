//! Holds the current configuration of a service instance, and notifies watchers of changes.
//!
//! Guarantee: updates are atomic, and reads never block. A change is first planned, which validates
//! it without side effects, and then committed in one step. A plan is rejected if the configuration
//! has changed since the plan was made.
//!
//! The configuration is an immutable `ConfigSnapshot` with one *section* for the service and one
//! for each plugin. A plan holds the snapshots before and after its change, and a commit is a
//! compare-and-swap of the two. Snapshots and section values are compared by `Arc` identity.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use toml::Table;

use crate::logic::error::{ConfigError, SectionId};
use crate::logic::section::{AnyConfig, SectionDefinitions};
use crate::logic::snapshot::{ConfigChange, ConfigPlan, ConfigSnapshot};

tokio::task_local! {
    /// The snapshots before and after the plan that the current task previews.
    static PREVIEW: (Arc<ConfigSnapshot>, Arc<ConfigSnapshot>);
}

impl ConfigPlan {
    /// Runs `future` as if this plan were committed. Other tasks keep the current configuration.
    pub async fn preview<T>(&self, future: impl Future<Output = T>) -> T {
        PREVIEW.scope((Arc::clone(&self.before), Arc::clone(&self.after)), future).await
    }
}

/// Reads the snapshot that the current task sees: the previewed one, or else the committed one.
#[inline]
fn read<T>(state: &ArcSwap<ConfigSnapshot>, access: impl FnOnce(&ConfigSnapshot) -> T) -> T {
    let current = state.load();
    // A preview applies only to the snapshot that its plan was made from, so it affects neither
    // another cell nor this cell after a commit.
    let previewed = PREVIEW
        .try_with(|(before, after)| Arc::ptr_eq(before, &current).then(|| Arc::clone(after)))
        .unwrap_or(None);
    access(previewed.as_ref().unwrap_or(&*current))
}

/// The current configuration, shared by a service instance and its plugins.
pub struct ConfigCell {
    state: Arc<ArcSwap<ConfigSnapshot>>,
    /// The version of the state, or [`CLOSED_VERSION`].
    version: watch::Sender<u64>,
}

impl ConfigCell {
    /// Creates the initial configuration from the sections and layers in `changes`.
    ///
    /// # Errors
    ///
    /// The configuration is invalid.
    pub fn new(changes: Vec<ConfigChange>) -> Result<Self, ConfigError> {
        let cell = Self { state: Arc::default(), version: watch::Sender::new(0) };
        cell.commit(cell.plan(changes)?)?;
        Ok(cell)
    }

    /// Validates these changes together, without applying them.
    ///
    /// # Errors
    ///
    /// The first error in the changes. Nothing has changed.
    pub fn plan(&self, changes: Vec<ConfigChange>) -> Result<ConfigPlan, ConfigError> {
        self.state.load_full().plan(changes)
    }

    /// Applies a plan and wakes the watchers. Returns the plan for [`roll_back`](Self::roll_back).
    ///
    /// # Errors
    ///
    /// [`Stale`](ConfigError::Stale) if there was another change after the plan was made. Nothing
    /// has changed.
    pub fn commit(&self, plan: ConfigPlan) -> Result<ConfigPlan, ConfigError> {
        self.swap(&plan.before, &plan.after)?;
        for key in &plan.unused {
            tracing::warn!(target: "nebula::service::config::cell", key = %key.key, "{key}");
        }
        Ok(plan)
    }

    /// Restores the configuration from before a change, if that change was the last one.
    ///
    /// # Errors
    ///
    /// [`Stale`](ConfigError::Stale) if there was another change since. Nothing has changed.
    pub fn roll_back(&self, committed: ConfigPlan) -> Result<(), ConfigError> {
        let mut restored = Arc::unwrap_or_clone(committed.before);
        // The version stays monotonic, because watchers use it to detect changes.
        restored.version = committed.after.version + 1;
        self.swap(&committed.after, &Arc::new(restored))
    }

    /// Notifies the watchers that there will be no further changes.
    pub fn end(&self) {
        self.version.send_replace(CLOSED_VERSION);
    }

    /// Returns the configuration of a section, if it has type `C`. Never blocks.
    pub fn get<C: Send + Sync + 'static>(&self, section_id: &SectionId) -> Option<Arc<C>> {
        read(&self.state, |snapshot| snapshot.get(section_id))
    }

    /// Returns the configuration of a section, whatever its type.
    pub fn value(&self, section_id: &SectionId) -> Option<AnyConfig> {
        read(&self.state, |snapshot| snapshot.value(section_id).cloned())
    }

    /// Returns the table of a section after all layers are merged. It may contain secrets.
    pub fn table(&self, section_id: &SectionId) -> Option<Table> {
        read(&self.state, |snapshot| snapshot.table(section_id))
    }

    /// Returns all sections.
    pub fn sections(&self) -> SectionDefinitions {
        self.state.load().sections.clone()
    }

    /// Watches a section, if it has a configuration of this type.
    pub fn watch<C: Send + Sync + 'static>(&self, section_id: &SectionId) -> Option<Watched<C>> {
        Watched::new(self.state.clone(), self.version.subscribe(), section_id.clone())
    }

    /// Replaces the snapshot `base` by `next` and wakes the watchers. Fails with `Stale` if `base`
    /// is no longer current.
    fn swap(
        &self,
        base: &Arc<ConfigSnapshot>,
        next: &Arc<ConfigSnapshot>,
    ) -> Result<(), ConfigError> {
        let previous = self.state.compare_and_swap(base, next.clone());
        if !Arc::ptr_eq(&previous, base) {
            return Err(ConfigError::Stale);
        }

        // Concurrent commits race to this line, so never lower the version.
        self.version.send_if_modified(|version| {
            let is_newer = *version < next.version;
            *version = next.version.max(*version);
            is_newer
        });
        Ok(())
    }
}

impl fmt::Debug for ConfigCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.state.load().version;
        f.debug_struct("ConfigCell").field("version", &version).finish_non_exhaustive()
    }
}

/// The sentinel version that signals that the service has stopped.
pub(super) const CLOSED_VERSION: u64 = u64::MAX;

/// A receiver for the configuration of a service or a plugin.
///
/// The receiver can outlive the service and does not keep it alive. A clone has seen the same
/// changes as the original.
pub struct Watched<C> {
    state: Arc<ArcSwap<ConfigSnapshot>>,
    version: watch::Receiver<u64>,
    section_id: SectionId,
    /// The value that `changed` last returned, or the value at the creation of this receiver.
    last_seen: Arc<C>,
}

impl<C: Send + Sync + 'static> Watched<C> {
    pub(super) fn new(
        state: Arc<ArcSwap<ConfigSnapshot>>,
        version: watch::Receiver<u64>,
        section_id: SectionId,
    ) -> Option<Self> {
        let last_seen = read(&state, |snapshot| snapshot.get(&section_id))?;
        Some(Self { state, version, section_id, last_seen })
    }

    /// Returns the current configuration of the service or plugin. A plugin is looked up by name,
    /// so this works even after the plugin was replaced. Never blocks.
    ///
    /// If no configuration of this type exists any more, for example because the plugin was
    /// removed, returns the last one seen. Does not mark a change as seen:
    /// [`changed`](Self::changed) still returns it.
    pub fn current(&self) -> Arc<C> {
        let current = read(&self.state, |snapshot| snapshot.get(&self.section_id));
        current.unwrap_or_else(|| self.last_seen.clone())
    }

    /// Waits for a configuration change, and returns the latest configuration. Returns `None` once
    /// the service has stopped.
    ///
    /// Changes are detected against the configuration that this method last returned. The first
    /// call compares against the configuration that was current when the receiver was created.
    /// Changes to other sections are ignored.
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Option<Arc<C>> {
        loop {
            // Read the version before the configuration, so that a later change is not missed.
            let is_closed = *self.version.borrow_and_update() == CLOSED_VERSION;
            let current = self.current();
            // A section keeps its `Arc` when only other sections change.
            if !Arc::ptr_eq(&current, &self.last_seen) {
                self.last_seen = current.clone();
                return Some(current);
            }

            if is_closed || self.version.changed().await.is_err() {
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
            section_id: self.section_id.clone(),
            last_seen: self.last_seen.clone(),
        }
    }
}

impl<C> fmt::Debug for Watched<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").field("part", &self.section_id).finish_non_exhaustive()
    }
}
