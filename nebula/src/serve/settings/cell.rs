//! Holds the current configuration of a service instance, and notifies watchers of changes.
//!
//! Guarantee: updates are atomic, and reads never block. A change is first planned, which validates
//! it without side effects, and then committed in one step. The owner of the cell must hold its
//! change lock from the plan to the commit or the rollback.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::error::ConfigError;
use super::schema::{AnyConfig, SectionId};
use super::snapshot::{ConfigChange, Snapshot};

tokio::task_local! {
    /// The plan that the current task previews.
    static PREVIEW: ConfigPlan;
}

/// A validated change, which can be committed and then rolled back.
#[derive(Clone)]
pub(crate) struct ConfigPlan {
    before: Arc<Snapshot>,
    after: Arc<Snapshot>,
}

impl ConfigPlan {
    /// Whether the values of an existing section change.
    pub(crate) fn changes(&self, id: &SectionId) -> bool {
        let sections = self.before.sections.get(id).zip(self.after.sections.get(id));
        sections.is_some_and(|(before, after)| !Arc::ptr_eq(&before.value, &after.value))
    }

    /// Runs `future` as if this plan were committed. Other tasks keep the current configuration.
    pub(crate) async fn preview<T>(&self, future: impl Future<Output = T>) -> T {
        PREVIEW.scope(self.clone(), future).await
    }
}

/// Reads a section as the current task sees it: previewed, or else committed.
fn value(state: &ArcSwap<Snapshot>, id: &SectionId) -> Option<AnyConfig> {
    let current = state.load();
    // A preview applies only to the snapshot that its plan was made from, so it affects neither
    // another cell nor this cell after a commit.
    let previewed = PREVIEW
        .try_with(|plan| Arc::ptr_eq(&plan.before, &current).then(|| Arc::clone(&plan.after)))
        .unwrap_or(None);
    let section = previewed.as_ref().unwrap_or(&*current).sections.get(id)?;
    Some(Arc::clone(&section.value))
}

fn get<C: Send + Sync + 'static>(state: &ArcSwap<Snapshot>, id: &SectionId) -> Option<Arc<C>> {
    value(state, id)?.downcast().ok()
}

/// The current configuration, shared by a service instance and its plugins.
pub(crate) struct ConfigCell {
    state: Arc<ArcSwap<Snapshot>>,
    /// Notifies the watchers of each change. It is true once the service has stopped.
    is_closed: watch::Sender<bool>,
}

impl ConfigCell {
    /// Creates the initial configuration from the schemas and layers in `changes`.
    pub(crate) fn new(changes: Vec<ConfigChange>) -> Result<Self, ConfigError> {
        let state = Arc::new(ArcSwap::from_pointee(Snapshot::default().apply(changes)?));
        Ok(Self { state, is_closed: watch::Sender::new(false) })
    }

    /// Validates these changes together, without applying them.
    pub(crate) fn plan(&self, changes: Vec<ConfigChange>) -> Result<ConfigPlan, ConfigError> {
        let before = self.state.load_full();
        Ok(ConfigPlan { after: Arc::new(before.apply(changes)?), before })
    }

    pub(crate) fn commit(&self, plan: &ConfigPlan) {
        self.publish(&plan.after);
    }

    /// Restores the configuration from before the last commit, which was that of `plan`.
    pub(crate) fn roll_back(&self, plan: &ConfigPlan) {
        self.publish(&plan.before);
    }

    fn publish(&self, snapshot: &Arc<Snapshot>) {
        self.state.store(Arc::clone(snapshot));
        self.is_closed.send_modify(|_| ());
    }

    /// Notifies the watchers that there will be no further changes.
    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// Returns the configuration of a section, if it has type `C`.
    pub(crate) fn get<C: Send + Sync + 'static>(&self, id: &SectionId) -> Option<Arc<C>> {
        get(&self.state, id)
    }

    /// Returns the configuration of a section, whatever its type.
    pub(crate) fn value(&self, id: &SectionId) -> Option<AnyConfig> {
        value(&self.state, id)
    }

    /// Watches a section, if it has type `C`.
    pub(crate) fn watch<C: Send + Sync + 'static>(&self, id: &SectionId) -> Option<Watched<C>> {
        Some(Watched {
            state: Arc::clone(&self.state),
            is_closed: self.is_closed.subscribe(),
            section_id: id.clone(),
            last_seen: self.get(id)?,
        })
    }
}

/// A receiver for the configuration of a service or a plugin.
///
/// The receiver can outlive the service and does not keep it alive. A clone has seen the same
/// changes as the original.
pub struct Watched<C> {
    state: Arc<ArcSwap<Snapshot>>,
    is_closed: watch::Receiver<bool>,
    section_id: SectionId,
    /// The value that `changed` last returned, or the value at the creation of this receiver.
    last_seen: Arc<C>,
}

impl<C: Send + Sync + 'static> Watched<C> {
    /// Returns the current configuration of the service or plugin. A plugin is looked up by name,
    /// so this works even after the plugin was replaced. Never blocks.
    ///
    /// If no configuration of this type exists any more, for example because the plugin was
    /// removed, returns the last one seen. Does not mark a change as seen:
    /// [`changed`](Self::changed) still returns it.
    pub fn current(&self) -> Arc<C> {
        get(&self.state, &self.section_id).unwrap_or_else(|| self.last_seen.clone())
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
            // Mark the notification as seen first, so that a later change is not missed.
            let is_closed = *self.is_closed.borrow_and_update();
            let current = self.current();
            // A section keeps its `Arc` when only other sections change.
            if !Arc::ptr_eq(&current, &self.last_seen) {
                self.last_seen = current.clone();
                return Some(current);
            }

            if is_closed || self.is_closed.changed().await.is_err() {
                return None;
            }
        }
    }
}

impl<C> Clone for Watched<C> {
    fn clone(&self) -> Self {
        Self {
            state: self.state.clone(),
            is_closed: self.is_closed.clone(),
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
