//! `Host`, through which a plugin or a service accesses its service and node, and the `Extensions`
//! that they share.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use macula::identity::NodeId;
use nebula_util::sync::RwLock;

use crate::contract::context::current_service;
use crate::contract::info::{MethodInfo, ServiceInfo};
use crate::serve::registry::ErasedValue;
use crate::serve::settings::{AnyConfig, ConfigCell, SectionId, Watched};
use crate::serve::supervisor::lifecycle::ServiceStatus;
use crate::serve::supervisor::lifecycle::managed::log_panic;

/// The interface that a service instance exposes to its plugins.
pub(crate) trait ServiceForPlugins: Send + Sync {
    /// The description of its contract, once the service is installed.
    fn info(&self) -> Option<&'static ServiceInfo>;
    fn status(&self) -> Arc<ServiceStatus>;
    fn config(&self) -> &ConfigCell;
    fn extensions(&self) -> &Arc<Extensions>;
    /// The state of its node, while the node exists.
    fn node(&self) -> Option<Arc<dyn Any + Send + Sync>>;
}

/// A plugin's view of its service.
///
/// A service also gets a `Host` for its own [construction](crate::Service::build). A `Host` does
/// not keep the service alive: once the service is gone, only its name and its node are available.
#[derive(Clone)]
pub struct Host {
    instance: Weak<dyn ServiceForPlugins>,
    service: Arc<str>,
    node: NodeId,
    /// The configuration section that this host returns.
    section_id: SectionId,
    /// While set, `config` returns this value instead of the committed one. Shared by all clones.
    pinned_config: Arc<ArcSwapOption<PinnedConfig>>,
}

/// The configuration of a plugin, while it differs from the one that its service has committed.
enum PinnedConfig {
    /// The plugin is being removed, and keeps this value for the calls in flight.
    Last(Option<AnyConfig>),
    /// A value that a plugin may still reject. The plugin's tasks see it, but its calls do not.
    Proposed {
        value: Option<AnyConfig>,
        /// The `updated` hook has only checked the value, and applies it after the commit.
        is_deferred: AtomicBool,
    },
}

impl Host {
    /// Creates a host for a plugin of the named service, or for the service itself, on this node.
    pub(crate) fn new(
        instance: Weak<dyn ServiceForPlugins>,
        service: Arc<str>,
        node: NodeId,
        section_id: SectionId,
    ) -> Self {
        Self { instance, service, node, section_id, pinned_config: Arc::default() }
    }

    /// Pins the current configuration, so that later changes to its section are ignored.
    pub(crate) fn pin_config(&self) {
        self.pinned_config.store(Some(Arc::new(PinnedConfig::Last(self.section_value()))));
    }

    /// Pins a configuration that is not committed yet. Call this inside `ConfigPlan::preview`. A
    /// preview is visible only to the current task, but an `updated` hook may delegate to others.
    pub(crate) fn propose_config(&self) {
        let (value, is_deferred) = (self.section_value(), AtomicBool::new(false));
        self.pinned_config.store(Some(Arc::new(PinnedConfig::Proposed { value, is_deferred })));
    }

    /// Asks for a second call of the `updated` hook, once all plugins have accepted the change.
    /// Returns `false` if the configuration is already final, so that the hook must apply it now.
    pub(crate) fn defer_update(&self) -> bool {
        let pinned = self.pinned_config.load();
        let Some(PinnedConfig::Proposed { is_deferred, .. }) = pinned.as_deref() else {
            return false;
        };
        is_deferred.store(true, SeqCst);
        true
    }

    /// Whether `defer_update` was called for the current proposal.
    pub(crate) fn has_deferred_update(&self) -> bool {
        let pinned = self.pinned_config.load();
        match pinned.as_deref() {
            Some(PinnedConfig::Proposed { is_deferred, .. }) => is_deferred.load(SeqCst),
            _ => false,
        }
    }

    fn section_value(&self) -> Option<AnyConfig> {
        self.instance.upgrade()?.config().value(&self.section_id)
    }

    /// Unpins the configuration, so that the current one is returned again.
    pub(crate) fn unpin_config(&self) {
        self.pinned_config.store(None);
    }

    /// The name of the plugin, or of the service if this is the host of the service itself.
    pub(crate) fn name(&self) -> &Arc<str> {
        match &self.section_id {
            SectionId::Service => &self.service,
            SectionId::Plugin(name) => name,
        }
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// The methods of the service; empty once the service is gone.
    pub(crate) fn methods(&self) -> &'static [&'static MethodInfo] {
        let info = self.instance.upgrade().and_then(|instance| instance.info());
        info.map_or(&[], |info| info.methods())
    }

    /// The state of the node, while the service and the node exist.
    pub(crate) fn node_state(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        self.instance.upgrade()?.node()
    }

    pub(crate) fn is_keyed(&self) -> bool {
        self.instance
            .upgrade()
            .and_then(|service| service.info())
            .is_some_and(ServiceInfo::is_keyed)
    }

    /// The id of the node that runs the service.
    pub fn node_id(&self) -> NodeId {
        self.node
    }

    /// The status of the service, while the service exists.
    pub fn status(&self) -> Option<Arc<ServiceStatus>> {
        Some(self.instance.upgrade()?.status())
    }

    /// The current configuration, if it has the type `C`. Never blocks.
    ///
    /// For a plugin this is the plugin's section; for a service it is everything except the
    /// sections of its plugins. A plugin that is removed or replaced keeps its last configuration.
    pub fn config<C: Send + Sync + 'static>(&self) -> Option<Arc<C>> {
        let value = match self.pinned_config.load().as_deref() {
            Some(PinnedConfig::Last(value)) => value.clone(),
            // There is a current service only inside a call, which must not see a proposal.
            Some(PinnedConfig::Proposed { value, .. }) if current_service().is_none() => {
                value.clone()
            }
            _ => self.section_value(),
        };
        value?.downcast().ok()
    }

    /// Watches the current configuration.
    ///
    /// The watcher follows the section of this name. If the plugin is removed, it returns the last
    /// value. If the plugin is replaced, it returns the configuration of the new plugin, provided
    /// that it has the type `C`.
    pub fn watch_config<C: Send + Sync + 'static>(&self) -> Option<Watched<C>> {
        self.instance.upgrade()?.config().watch(&self.section_id)
    }

    /// The shared values of the service. They survive pauses and restarts, and are dropped with the
    /// service.
    pub fn extensions(&self) -> Option<Arc<Extensions>> {
        Some(Arc::clone(self.instance.upgrade()?.extensions()))
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host")
            .field("service", &self.service)
            .field("part", &self.section_id)
            .finish_non_exhaustive()
    }
}

/// A type map, with one value per type, shared by a service and its plugins. Use your own types as
/// keys to avoid conflicts.
///
/// It lives as long as the service. Pausing the service and stopping plugins do not change it;
/// [`ServiceHandle::stop`](crate::ServiceHandle::stop) drops all values.
///
/// The values stay in this process, and their size is not limited.
///
/// ```
/// use nebula::server::Extensions;
///
/// struct Hits(std::sync::atomic::AtomicU64);
/// let extensions = Extensions::default();
/// let hits = extensions.get_or_insert_with(|| Hits(0.into()));
/// hits.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
/// assert_eq!(extensions.get::<Hits>().unwrap().0.load(std::sync::atomic::Ordering::Relaxed), 1);
/// ```
#[derive(Default)]
pub struct Extensions(RwLock<BTreeMap<TypeId, ErasedValue>>);

impl Extensions {
    /// Returns the value of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.0.read().get(&TypeId::of::<T>())?.get()
    }

    /// Inserts a value, and returns the previous value of this type.
    pub fn insert<T: Send + Sync + 'static>(&self, value: T) -> Option<Arc<T>> {
        let previous = self.0.write().insert(TypeId::of::<T>(), ErasedValue::new(Arc::new(value)));
        previous?.get()
    }

    /// Returns the value of this type, and creates it with `make` if there is none. `make` runs
    /// once, even if several tasks call this concurrently, and must not access these extensions.
    pub fn get_or_insert_with<T: Send + Sync + 'static>(&self, make: impl FnOnce() -> T) -> Arc<T> {
        if let Some(value) = self.get() {
            return value;
        }
        let mut values = self.0.write();
        if let Some(value) = values.get(&TypeId::of::<T>()).and_then(ErasedValue::get) {
            return value;
        }
        let value = Arc::new(make());
        values.insert(TypeId::of::<T>(), ErasedValue::new(Arc::clone(&value)));
        value
    }

    /// Removes the value of this type, and returns it.
    pub fn remove<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let previous = self.0.write().remove(&TypeId::of::<T>())?;
        previous.get()
    }

    /// Removes all values.
    pub(crate) fn clear(&self) {
        // The destructors may access these extensions, and may panic.
        let all = std::mem::take(&mut *self.0.write());
        for value in all.into_values() {
            log_panic("drop a service extension", || drop(value));
        }
    }
}

impl fmt::Debug for Extensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.read().values().map(|value| value.type_name)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_hold_one_value_per_type() {
        let extensions = Extensions::default();
        assert_eq!(extensions.get::<u8>(), None);
        assert_eq!(extensions.insert(1_u8), None);
        assert_eq!(extensions.insert(2_u8).as_deref(), Some(&1));
        assert_eq!(*extensions.get_or_insert_with(|| 3_u8), 2);
        assert_eq!(*extensions.get_or_insert_with(|| "text"), "text");
        assert_eq!(extensions.remove::<u8>().as_deref(), Some(&2));
        assert_eq!(extensions.get::<u8>(), None);
        assert_eq!(format!("{extensions:?}"), r#"["&str"]"#);
        extensions.clear();
        assert_eq!(extensions.get::<&str>(), None);
    }

    #[test]
    fn clear_does_not_deadlock_when_a_destructor_reads_extensions() {
        struct ReentrantDrop(Arc<Extensions>);
        impl Drop for ReentrantDrop {
            fn drop(&mut self) {
                assert!(self.0.get::<u8>().is_none());
            }
        }
        let extensions = Arc::new(Extensions::default());
        extensions.insert(ReentrantDrop(Arc::clone(&extensions)));
        extensions.clear();
    }
}
