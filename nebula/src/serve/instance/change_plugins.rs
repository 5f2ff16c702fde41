//! Adds, removes, replaces and restarts plugins of a running service. Each operation is planned,
//! checked and applied in one step, or changes nothing.
//!
//! `ServiceHandle` runs each operation in a task, under the service's change lock. `add`, `remove`
//! and `replace` only edit the list of *requested* plugins, and `set_plugins` applies that list.
//! An *entry* is an installed plugin, either requested or a dependency. To *retire* an entry is to
//! wait for its calls and then stop it. The *requester* is the handler, if any, that awaits the
//! operation.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::serve::supervisor::lifecycle::LifecycleError;
use crate::serve::supervisor::lifecycle::managed::FailureReporter;
use futures_util::FutureExt as _;
use futures_util::future::join;
use nebula_config::{
    ConfigChange, LayerValues, Patch, SectionDefinition, SectionDefinitions, SectionId,
};
use nebula_util::discard::Discard as _;
use tokio::sync::OwnedMutexGuard;

use super::installed_plugin::InstalledPlugin;
use super::retire::{Requester, Retirement};
use super::{Instance, PluginSet, ServiceError};
use crate::serve::plugin::erased::{ErasedPlugin, HostedPlugin};
use crate::serve::plugin::order::resolve;
use crate::serve::plugin::{Hooks, KEYED_PLUGIN};

/// The timeout of each hook in an operation, except start hooks.
pub(super) const HOOK_TIMEOUT: Duration = Duration::from_secs(60);

impl Instance {
    /// Returns the configuration sections of these plugins. If `is_installed` accepts a plugin, its
    /// section is copied from `known`.
    pub(super) fn sections(
        plugins: &[Arc<dyn ErasedPlugin>],
        known: &SectionDefinitions,
        is_installed: impl Fn(&Arc<dyn ErasedPlugin>) -> bool,
    ) -> Result<SectionDefinitions, ServiceError> {
        let mut sections = SectionDefinitions::new();
        if let Some(section) = known.get(&SectionId::Service) {
            sections.insert(SectionId::Service, section.clone());
        }

        for plugin in plugins {
            let section_id = SectionId::Plugin(plugin.name().into());
            let section: Option<SectionDefinition> = match known.get(&section_id) {
                Some(section) if is_installed(plugin) => Some(section.clone()),
                _ => plugin.config().map(|schema| schema.section(&section_id)).transpose()?,
            };
            sections.extend(section.map(|section| (section_id, section)));
        }
        Ok(sections)
    }

    /// Adds a plugin. Returns false if a plugin of this name exists.
    pub(super) async fn add(
        self: Arc<Self>,
        plugin: Arc<dyn ErasedPlugin>,
        config: Option<Patch>,
        requester: Requester,
    ) -> Result<bool, ServiceError> {
        let name: Arc<str> = plugin.name().into();
        let change_guard = self.lock_changes().await?;
        let PluginSet { mut requested, entries, .. } = self.plugin_set.lock().clone();
        if entries.iter().any(|entry| *entry.name() == name) {
            return Ok(false);
        }
        requested.push(plugin);
        let patch = config.map(|config| (name, config));
        self.set_plugins(change_guard, requested, patch, requester).await?;
        Ok(true)
    }

    /// Removes a plugin that no other plugin needs.
    pub(super) async fn remove(
        self: Arc<Self>,
        name: String,
        requester: Requester,
    ) -> Result<(), ServiceError> {
        let change_guard = self.lock_changes().await?;
        let PluginSet { mut requested, entries, .. } = self.plugin_set.lock().clone();
        let removed = &find_entry(&entries, &name)?.hosted.plugin;
        self.check_not_keyed(&name)?;
        check_not_needed(&entries, removed, None)?;
        requested.retain(|plugin| !Arc::ptr_eq(plugin, removed));
        self.set_plugins(change_guard, requested, None, requester).await
    }

    /// Without the plugin that hosts its actors, a keyed service would answer no call.
    fn check_not_keyed(&self, plugin: &str) -> Result<(), ServiceError> {
        if plugin == KEYED_PLUGIN && self.core().info().is_keyed() {
            return Err(ServiceError::Needed {
                name: plugin.to_owned(),
                by: self.name.to_string(),
            });
        }
        Ok(())
    }

    /// Replaces the plugin of the same name.
    pub(super) async fn replace(
        self: Arc<Self>,
        plugin: Arc<dyn ErasedPlugin>,
        requester: Requester,
    ) -> Result<(), ServiceError> {
        let change_guard = self.lock_changes().await?;
        let PluginSet { mut requested, entries, .. } = self.plugin_set.lock().clone();
        let removed = &find_entry(&entries, &plugin.name())?.hosted.plugin;
        self.check_not_keyed(&plugin.name())?;
        check_not_needed(&entries, removed, Some(&plugin))?;
        match requested.iter_mut().find(|requested| Arc::ptr_eq(requested, removed)) {
            Some(slot) => *slot = plugin,
            // The old plugin was only a dependency; the new one is requested explicitly.
            None => requested.push(plugin),
        }
        self.set_plugins(change_guard, requested, None, requester).await
    }

    /// Replaces the plugins of the service with the `requested` ones and their dependencies.
    /// Plugins that are already installed are kept. New plugins are started before calls pass
    /// through them; removed plugins are retired once no new call passes through them.
    ///
    /// `patch` is the name of an added plugin, with values for its configuration section.
    async fn set_plugins(
        self: &Arc<Self>,
        change_guard: OwnedMutexGuard<()>,
        requested: Vec<Arc<dyn ErasedPlugin>>,
        patch: Option<(Arc<str>, Patch)>,
        requester: Requester,
    ) -> Result<(), ServiceError> {
        // Resolve the dependencies, and validate the configuration. Nothing changes yet.
        let PluginSet { entries: previous, reporter, .. } = self.plugin_set.lock().clone();
        let installed: Vec<_> =
            previous.iter().map(|entry| Arc::clone(&entry.hosted.plugin)).collect();
        let plugins = resolve(&requested, &installed)?;
        let installed_entry = |plugin: &Arc<dyn ErasedPlugin>| {
            previous.iter().find(|entry| Arc::ptr_eq(&entry.hosted.plugin, plugin)).cloned()
        };

        let known = self.config.sections();
        let sections =
            Self::sections(&plugins, &known, |plugin| installed_entry(plugin).is_some())?;
        let mut changes = vec![ConfigChange::Sections(sections)];
        if let Some((plugin, patch)) = patch {
            changes.push(ConfigChange::Layer(LayerValues::plugin(&plugin, patch)?));
        }
        let plan = self.config.plan(changes)?;

        let entries: Vec<Arc<InstalledPlugin>> = plugins
            .iter()
            .map(|plugin| installed_entry(plugin).unwrap_or_else(|| self.new_entry(plugin)))
            .collect();
        let obsolete: Vec<_> = previous
            .iter()
            .filter(|entry| !entries.iter().any(|other| Arc::ptr_eq(other, entry)))
            .cloned()
            .collect();

        // Removed plugins keep reading their old configuration until they have stopped.
        let cancel_removal = || obsolete.iter().for_each(|entry| entry.hosted.host.unpin_config());
        obsolete.iter().for_each(|entry| entry.hosted.host.pin_config());
        let committed = self.config.commit(plan).inspect_err(|_| cancel_removal())?;

        // Start only the new plugins. If an existing plugin is down, it has failed and will be
        // restarted with the service.
        let is_new =
            |entry: &&Arc<InstalledPlugin>| !previous.iter().any(|known| Arc::ptr_eq(known, entry));
        let new: Vec<_> = entries.iter().filter(is_new).cloned().collect();
        // Without a reporter the service is not started, and its next start includes them.
        if let Some(reporter) = reporter {
            for entry in new.iter().rev() {
                if let Err(message) = self.start_plugin(entry, &reporter).await {
                    self.stop_plugins(&new, HOOK_TIMEOUT).await;
                    self.config.roll_back(committed)?;
                    cancel_removal();
                    return Err(ServiceError::Plugin { name: entry.name().to_string(), message });
                }
            }
        }

        // Nothing can fail from here on. Switch new calls to the new plugins.
        {
            let mut plugin_set = self.plugin_set.lock();
            plugin_set.requested = requested;
            plugin_set.entries = entries.clone();
            plugin_set.retiring = obsolete.clone();
        }
        self.close_until_ready(&new);
        self.set_chain(&entries);
        if self.is_removed() {
            // The node was dropped while the plugins were being started.
            entries.iter().chain(&obsolete).for_each(|entry| entry.abandon());
        }

        let has_calls = obsolete.iter().any(|entry| entry.in_flight.calls() > 0);
        let retired = Arc::clone(self).retire(obsolete, change_guard).boxed();
        let is_awaited_by_handler = requester.strong_count() > 0;
        if has_calls && is_awaited_by_handler {
            // The calls of the obsolete plugins may be waiting for that handler, directly or
            // through other calls. To avoid a deadlock, the retirement runs in the background.
            self.release_handler(&requester);
            tokio::spawn(retired);
            self.recheck_readiness().await;
        } else {
            join(retired, self.recheck_readiness()).await;
        }
        Ok(())
    }

    /// Drains and stops plugins that have left the chain, and then releases the change lock.
    async fn retire(
        self: Arc<Self>,
        entries: Vec<Arc<InstalledPlugin>>,
        _change_guard: OwnedMutexGuard<()>,
    ) {
        Retirement::new(&self, &entries).drain().await;
        self.stop_plugins(&entries, HOOK_TIMEOUT).await;
        self.plugin_set.lock().retiring.clear();
    }

    /// Restarts a single plugin. A no-op if the plugin is not started. If the restart fails, no
    /// call is admitted until the whole service has restarted.
    pub(super) async fn restart_plugin(self: Arc<Self>, name: String) -> Result<(), ServiceError> {
        let change_guard = self.lock_changes().await?;
        let PluginSet { entries, reporter, .. } = self.plugin_set.lock().clone();
        let entry = find_entry(&entries, &name)?;
        let Some(reporter) = reporter.filter(|_| entry.is_started()) else { return Ok(()) };
        let restart_guard = self.begin_restart(std::slice::from_ref(entry), &reporter).await;
        restart_guard.restart(entry).await?;
        restart_guard.resume();
        drop(change_guard);
        self.recheck_readiness_if_needed().await;
        Ok(())
    }

    /// Starts one plugin. If it has a `resync` hook, the service must resynchronize before it
    /// serves again.
    pub(super) async fn start_plugin(
        &self,
        entry: &InstalledPlugin,
        reporter: &FailureReporter,
    ) -> Result<(), String> {
        if entry.has(Hooks::RESYNC) {
            self.invalidate_state();
        }
        let started = entry.start(self.hook_scope(), self.start_timeout, reporter).await;
        if self.is_removed() {
            entry.abandon();
            return Err("the node has stopped".to_owned());
        }
        started
    }

    pub(super) fn new_entry(
        self: &Arc<Self>,
        plugin: &Arc<dyn ErasedPlugin>,
    ) -> Arc<InstalledPlugin> {
        let section_id = SectionId::Plugin(plugin.name().into());
        InstalledPlugin::new(HostedPlugin {
            plugin: Arc::clone(plugin),
            host: self.host(section_id),
        })
    }

    /// Checks readiness again, because the hooks have changed. Do not call this while holding the
    /// change lock: the lifecycle task may need the lock first.
    async fn recheck_readiness(&self) {
        let needs_readiness_check = self.needs_readiness_check.swap(false, SeqCst);
        self.lifecycle().refresh(needs_readiness_check).await.discard("the service has stopped");
    }

    /// Checks readiness again if there are plugins whose readiness is unknown.
    pub(super) async fn recheck_readiness_if_needed(&self) {
        if self.needs_readiness_check.load(SeqCst) {
            self.recheck_readiness().await;
        }
    }

    /// Acquires the change lock, which serializes operations on the service.
    pub(super) async fn lock_changes(&self) -> Result<OwnedMutexGuard<()>, ServiceError> {
        let change_guard = Arc::clone(&self.change_lock).lock_owned().await;
        if self.is_removed() { Err(LifecycleError::Stopped.into()) } else { Ok(change_guard) }
    }
}

/// Returns the plugin of this name.
fn find_entry<'c>(
    entries: &'c [Arc<InstalledPlugin>],
    name: &str,
) -> Result<&'c Arc<InstalledPlugin>, ServiceError> {
    entries.iter().find(|entry| &**entry.name() == name).ok_or_else(|| {
        let known = entries.iter().map(|entry| entry.name().to_string()).collect();
        ServiceError::UnknownPlugin { name: name.to_owned(), known }
    })
}

/// Returns an error if another plugin depends on `removed`, unless `replacement` or a remaining
/// plugin has the same type.
fn check_not_needed(
    entries: &[Arc<InstalledPlugin>],
    removed: &Arc<dyn ErasedPlugin>,
    replacement: Option<&Arc<dyn ErasedPlugin>>,
) -> Result<(), ServiceError> {
    let others = entries.iter().map(|entry| &entry.hosted.plugin);
    let mut others = others.filter(|other| !Arc::ptr_eq(other, removed));
    if others.clone().chain(replacement).any(|other| other.plugin_type() == removed.plugin_type()) {
        return Ok(());
    }

    match others.find(|other| other.order().requires(removed.plugin_type())) {
        None => Ok(()),
        Some(other) => {
            let name = removed.name().into_owned();
            let by = other.name().into_owned();
            Err(ServiceError::Needed { name, by })
        }
    }
}
