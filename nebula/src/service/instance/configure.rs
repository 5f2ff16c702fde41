//! Changes the configuration of a running service, completely or not at all.

use std::sync::Arc;

use super::entry::InstalledPlugin;
use super::manage::HOOK;
use super::{Instance, ServiceError};
use crate::service::config::Patch;
use crate::service::config::{ConfigChange, LayerValues, SectionId};
use crate::service::lifecycle::managed::FailureReporter;
use crate::service::plugin::erased::HostedPlugin;
use crate::service::plugin::{Hooks, Updated};

impl Instance {
    /// Overrides values of the configuration. Each plugin whose section changes is notified, and
    /// restarted if it requests that. If a plugin refuses the change, the change is rolled back and
    /// the plugins that accepted it are notified again.
    ///
    /// Without a patch, this removes all values that were overridden at run time.
    pub(super) async fn reconfigure(
        self: Arc<Self>,
        patch: Option<Patch>,
    ) -> Result<(), ServiceError> {
        let change_guard = self.lock_changes().await?;
        let change = match patch {
            Some(patch) => ConfigChange::Layer(LayerValues::runtime(patch)?),
            None => ConfigChange::Reset,
        };
        let changed = self.apply_config(change).await;
        drop(change_guard);
        self.refresh_unchecked().await;
        changed
    }

    async fn apply_config(&self, change: ConfigChange) -> Result<(), ServiceError> {
        let planned = self.config.plan(vec![change])?;
        let changed = planned.changed().to_vec();
        let committed = self.config.commit(planned)?;
        let Some(reporter) = self.plugin_set.lock().reporter.clone() else { return Ok(()) };
        // The lowest plugin is notified first.
        let mut notified = self.entries();
        notified.reverse();
        notified.retain(|entry| {
            let part = SectionId::Plugin(Arc::clone(entry.name()));
            entry.is_up() && entry.has(Hooks::UPDATED) && changed.contains(&part)
        });
        let mut restart = Vec::new();
        for (at, entry) in notified.iter().enumerate() {
            match self.updated(entry).await {
                Ok(Updated::Kept) => {}
                Ok(Updated::Restart) => restart.push(Arc::clone(entry)),
                Err(message) => {
                    self.config.roll_back(committed)?;
                    let notified = notified.get(..at).unwrap_or_default();
                    self.revert(notified, &restart, 0, &reporter).await?;
                    return Err(ServiceError::Plugin { name: entry.name().to_string(), message });
                }
            }
        }
        let restart_guard = self.begin_restart(&restart, &reporter);
        for (at, entry) in restart.iter().enumerate() {
            entry.stop(self.hook_scope(), HOOK).await;
            if let Err(message) = self.start_plugin(entry, &reporter).await {
                self.config.roll_back(committed)?;
                self.revert(&notified, &restart, at + 1, &reporter).await?;
                restart_guard.resume();
                return Err(ServiceError::Plugin { name: entry.name().to_string(), message });
            }
        }
        restart_guard.resume();
        Ok(())
    }

    /// Returns plugins to their previous configuration, which is in force again. The first
    /// `started` plugins of `asked` were restarted, or failed to start: they are started again. The
    /// others are notified, and restarted if they request it now and did not before.
    async fn revert(
        &self,
        notified: &[Arc<InstalledPlugin>],
        asked: &[Arc<InstalledPlugin>],
        started: usize,
        reporter: &FailureReporter,
    ) -> Result<(), ServiceError> {
        let mut again = Vec::new();
        for entry in notified {
            let asked = asked.iter().position(|other| Arc::ptr_eq(other, entry));
            if asked.is_some_and(|at| at < started) {
                again.push(Arc::clone(entry));
                continue;
            }
            match self.updated(entry).await {
                Ok(Updated::Restart) if asked.is_none() => again.push(Arc::clone(entry)),
                Ok(_) => {}
                Err(message) => {
                    tracing::error!(service = %self.name, plugin = %entry.name(), %message,
                        "a plugin does not take its former configuration");
                }
            }
        }
        let restart_guard = self.begin_restart(&again, reporter);
        for entry in &again {
            restart_guard.start_again(entry).await?;
        }
        restart_guard.resume();
        Ok(())
    }

    async fn updated(&self, entry: &InstalledPlugin) -> Result<Updated, String> {
        let HostedPlugin { plugin, host } = &entry.link;
        let updated = self.hook_scope().call(HOOK, async { plugin.updated(host).await }).await?;
        updated.map_err(|error| format!("{error:#}"))
    }
}
