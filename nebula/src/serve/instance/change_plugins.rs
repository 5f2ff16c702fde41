//! Adds, removes, replaces and restarts plugins of a running service. Each operation is planned,
//! checked and applied in one step, or changes nothing.
//!
//! `ServiceHandle` runs each operation in a task, under the service's change lock. An *entry* is an
//! installed plugin. To *retire* an entry is to wait for its calls and then stop it. The
//! *requester* is the handler, if any, that awaits the operation.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join;
use nebula_util::discard::Discard as _;
use nebula_util::task;
use tokio::sync::OwnedMutexGuard;

use super::installed_plugin::InstalledPlugin;
use super::retire::Requester;
use super::{Instance, PluginSet, ServiceError};
use crate::serve::plugin::erased::{ErasedPlugin, HostedPlugin};
use crate::serve::plugin::{Hooks, KEYED_PLUGIN, MAX_PLUGINS};
use crate::serve::settings::{ConfigChange, Patch, SectionId};
use crate::serve::supervisor::lifecycle::managed::FailureReporter;
use crate::serve::supervisor::lifecycle::{LifecycleError, Meanwhile};

/// The timeout of each hook in an operation, except start hooks.
pub(super) const HOOK_TIMEOUT: Duration = Duration::from_secs(60);

/// A change of one plugin. With both `added` and `removed`, it is a replacement.
struct PluginChange {
    name: Arc<str>,
    added: Option<Arc<dyn ErasedPlugin>>,
    /// The values for the section of the added plugin.
    config: Option<Patch>,
    removed: Option<Arc<InstalledPlugin>>,
}

impl Instance {
    /// Adds a plugin. Returns false if a plugin of this name exists.
    pub(super) async fn add(
        self: Arc<Self>,
        plugin: Arc<dyn ErasedPlugin>,
        config: Option<Patch>,
        requester: Requester,
    ) -> Result<bool, ServiceError> {
        let name: Arc<str> = plugin.name().into();
        let change_guard = self.lock_changes().await?;
        let entries = self.entries();
        if entries.iter().any(|entry| *entry.name() == name) {
            return Ok(false);
        }
        if entries.len() == MAX_PLUGINS {
            return Err(ServiceError::TooManyPlugins(MAX_PLUGINS + 1));
        }

        let change = PluginChange { name, added: Some(plugin), config, removed: None };
        self.change_plugin(change_guard, change, requester).await?;
        Ok(true)
    }

    /// Removes the plugin of this name, and puts `added` in its place.
    pub(super) async fn replace(
        self: Arc<Self>,
        name: Arc<str>,
        added: Option<Arc<dyn ErasedPlugin>>,
        requester: Requester,
    ) -> Result<(), ServiceError> {
        let change_guard = self.lock_changes().await?;
        let removed = Some(Arc::clone(find_entry(&self.entries(), &name)?));
        // Without the plugin that hosts its actors, a keyed service would answer no call.
        if *name == *KEYED_PLUGIN && self.core().info().is_keyed() {
            return Err(ServiceError::Needed { name: name.to_string(), by: self.name.to_string() });
        }

        let change = PluginChange { name, added, config: None, removed };
        self.change_plugin(change_guard, change, requester).await
    }

    /// Applies a change. The added plugin is started before calls pass through it, and the removed
    /// one is retired once no new call passes through it.
    async fn change_plugin(
        self: &Arc<Self>,
        change_guard: OwnedMutexGuard<()>,
        change: PluginChange,
        requester: Requester,
    ) -> Result<(), ServiceError> {
        // Validate the configuration. Nothing changes yet.
        let PluginChange { name, added, config, removed } = change;
        let section_id = SectionId::Plugin(Arc::clone(&name));
        let schema = added.as_ref().and_then(|plugin| plugin.config());
        let mut changes = vec![ConfigChange::Schema(section_id.clone(), schema)];
        changes.extend(config.map(|patch| ConfigChange::Plugin(section_id, patch)));
        let plan = self.config.plan(changes)?;

        let new = Vec::from_iter(added.map(|plugin| self.new_entry(&plugin)));
        let obsolete = Vec::from_iter(removed);
        let PluginSet { mut entries, reporter, .. } = self.plugin_set.lock().clone();
        let index = entries.iter().position(|entry| *entry.name() == name).unwrap_or(entries.len());
        entries.splice(index..index + obsolete.len(), new.iter().cloned());

        // A removed plugin keeps reading its old configuration until it has stopped.
        obsolete.iter().for_each(|entry| entry.hosted.host.pin_config());
        self.config.commit(&plan);

        // Without a reporter the service is not started, and its next start includes the plugin.
        if let (Some(entry), Some(reporter)) = (new.first(), reporter)
            && let Err(message) = self.start_plugin(entry, &reporter).await
        {
            self.stop_plugins(&new, HOOK_TIMEOUT).await;
            self.config.roll_back(&plan);
            obsolete.iter().for_each(|entry| entry.hosted.host.unpin_config());
            return Err(ServiceError::Plugin { name: name.to_string(), message });
        }

        // Nothing can fail from here on. Switch new calls to the new plugins.
        {
            let mut plugin_set = self.plugin_set.lock();
            plugin_set.entries = entries.clone();
            plugin_set.retiring.extend_from_slice(&obsolete);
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
            task::spawn(retired);
            self.recheck_readiness().await;
        } else {
            join(retired, self.recheck_readiness()).await;
        }
        Ok(())
    }

    /// Restarts a single plugin. A no-op if the plugin is not started. If the restart fails, no
    /// call is admitted until the whole service has restarted.
    pub(super) async fn restart_plugin(self: Arc<Self>, name: String) -> Result<(), ServiceError> {
        let change_guard = self.lock_changes().await?;
        let PluginSet { entries, reporter, .. } = self.plugin_set.lock().clone();
        let entry = find_entry(&entries, &name)?;
        let Some(reporter) = reporter.filter(|_| entry.is_started()) else { return Ok(()) };
        let closed = self.begin_restart(std::slice::from_ref(entry), &reporter).await;
        let restart_guard = closed.inspect_err(|_| self.resume())?;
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
            self.prepare_resync().await?;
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
        let meanwhile =
            if needs_readiness_check { Meanwhile::NotReady } else { Meanwhile::Unchanged };
        self.lifecycle().refresh(meanwhile).await.discard("the service has stopped");

        // Local callers have waited for this result.
        if needs_readiness_check {
            self.core().set_awaits_readiness(false);
            self.notify_node();
        }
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
