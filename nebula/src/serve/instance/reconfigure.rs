//! Reconfigures a running service atomically, and restarts plugins while the service receives
//! calls.
//!
//! A change is first *proposed* to the `updated` hooks, while calls and watchers keep the previous
//! configuration. It is *committed* once all hooks have accepted it. Two effects can precede a
//! rejection, and are rolled back: a hook may apply the proposal to its own state, and a plugin can
//! only be restarted with a committed configuration.

use std::sync::Arc;

use crate::serve::settings::{ConfigChange, ConfigPlan, Patch, SectionId};
use crate::serve::supervisor::lifecycle::LifecycleError;
use crate::serve::supervisor::lifecycle::managed::{FailureReporter, SERVICE};

use super::change_plugins::HOOK_TIMEOUT;
use super::error::ROLLED_BACK;
use super::installed_plugin::InstalledPlugin;
use super::retire::Retirement;
use super::{Instance, ServiceError};
use crate::serve::plugin::erased::HostedPlugin;
use crate::serve::plugin::{Hooks, Updated};

/// A plugin that has accepted a proposal.
struct Update {
    entry: Arc<InstalledPlugin>,
    progress: Progress,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum Progress {
    /// The plugin has only checked the proposal, and applies it when it is notified again.
    Deferred,
    /// The plugin has applied the proposal without a restart.
    Applied,
    /// The plugin still runs with the previous configuration.
    AwaitsRestart,
    /// The plugin was stopped for its restart, which may have failed.
    Restarted,
}

impl Instance {
    /// Overrides values of the configuration. Each plugin whose section changes is notified, and
    /// restarted if it requests that.
    ///
    /// Without a patch, this removes all values that were overridden at run time.
    pub(super) async fn reconfigure(
        self: Arc<Self>,
        patch: Option<Patch>,
    ) -> Result<(), ServiceError> {
        let change_guard = self.lock_changes().await?;
        let change = patch.map_or(ConfigChange::Reset, ConfigChange::Update);
        let result = self.apply_config(change).await;
        drop(change_guard);
        self.recheck_readiness_if_needed().await;
        result
    }

    /// Proposes and commits a change, or rolls it back. The caller must hold the change lock.
    async fn apply_config(&self, change: ConfigChange) -> Result<(), ServiceError> {
        let plan = self.config.plan(vec![change])?;
        let Some(reporter) = self.plugin_set.lock().reporter.clone() else {
            // The plugins are not started. They read the new configuration when they start.
            self.config.commit(&plan);
            return Ok(());
        };

        // Propose. The first rejection undoes the change for the plugins that have accepted it.
        let mut updates = Vec::new();
        for entry in self.affected_plugins(&plan) {
            match plan.preview(self.propose(&entry)).await {
                Ok(progress) => updates.push(Update { entry, progress }),
                Err(message) => {
                    entry.hosted.host.unpin_config();
                    end_proposals(&updates);
                    self.revert(&updates, &reporter).await?;
                    let has_applied = !with_progress(&updates, Progress::Applied).is_empty();
                    let note = if has_applied { ROLLED_BACK } else { "" };
                    return Err(rejection(&entry, message + note));
                }
            }
        }

        // Commit, once the calls of the plugins that restart have drained.
        let restarts = with_progress(&updates, Progress::AwaitsRestart);
        let restart_guard = match self.begin_restart(&restarts, &reporter).await {
            Ok(restart_guard) => restart_guard,
            Err(not_drained) => {
                self.resume();
                end_proposals(&updates);
                self.revert(&updates, &reporter).await?;
                return Err(not_drained.into());
            }
        };
        self.config.commit(&plan);
        end_proposals(&updates);

        // Restart. After a failure, the plugins that were stopped restart with the previous
        // configuration.
        if let Err((entry, message)) = self.restart_updated(&mut updates, &reporter).await {
            self.config.roll_back(&plan);
            self.revert(&updates, &reporter).await?;
            restart_guard.resume();
            return Err(rejection(&entry, message + ROLLED_BACK));
        }

        for entry in with_progress(&updates, Progress::Deferred) {
            self.notify_final(&entry).await;
        }
        restart_guard.resume();
        Ok(())
    }

    /// The plugins that must be notified of this plan, the innermost first.
    fn affected_plugins(&self, plan: &ConfigPlan) -> Vec<Arc<InstalledPlugin>> {
        let is_affected = |entry: &Arc<InstalledPlugin>| {
            let section_id = SectionId::Plugin(Arc::clone(entry.name()));
            entry.is_started() && entry.has(Hooks::UPDATED) && plan.changes(&section_id)
        };
        self.entries().into_iter().rev().filter(is_affected).collect()
    }

    /// Proposes the previewed configuration to a plugin.
    async fn propose(&self, entry: &InstalledPlugin) -> Result<Progress, String> {
        entry.hosted.host.propose_config();
        Ok(match self.notify_updated(entry).await? {
            Updated::Restart => Progress::AwaitsRestart,
            Updated::Kept if entry.hosted.host.has_deferred_update() => Progress::Deferred,
            Updated::Kept => Progress::Applied,
        })
    }

    /// Restarts the plugins that have requested it, up to the first that fails to start. The error
    /// is that plugin with its message.
    async fn restart_updated(
        &self,
        updates: &mut [Update],
        reporter: &FailureReporter,
    ) -> Result<(), (Arc<InstalledPlugin>, String)> {
        for Update { entry, progress } in updates {
            if *progress == Progress::AwaitsRestart {
                *progress = Progress::Restarted;
                self.stop_plugins(std::slice::from_ref(entry), HOOK_TIMEOUT).await;
                let started = self.start_plugin(entry, reporter).await;
                started.map_err(|message| (Arc::clone(entry), message))?;
            }
        }
        Ok(())
    }

    /// Notifies the plugins that were not restarted that the previous configuration applies. Then
    /// restarts the others, and those that need it in order to return to that configuration. The
    /// innermost goes first, because a plugin may start through it.
    async fn revert(
        &self,
        updates: &[Update],
        reporter: &FailureReporter,
    ) -> Result<(), ServiceError> {
        let mut restarts = Vec::new();
        for Update { entry, progress } in updates {
            if *progress == Progress::Restarted {
                continue;
            }
            // Only a plugin that has applied the proposal can need a restart to undo it.
            let updated = self.notify_final(entry).await;
            if updated == Updated::Restart && *progress == Progress::Applied {
                restarts.push(Arc::clone(entry));
            }
        }

        // Without that restart, a plugin would keep running with a rejected configuration.
        let restart_guard = self.begin_restart(&restarts, reporter).await.map_err(|error| {
            let name = restarts.first().map(|entry| entry.name().to_string()).unwrap_or_default();
            self.fail_restart(reporter, name, error.to_string())
        })?;
        for Update { entry, progress } in updates {
            let needs_restart = restarts.iter().any(|other| Arc::ptr_eq(other, entry));
            if needs_restart || *progress == Progress::Restarted {
                restart_guard.restart(entry).await?;
            }
        }
        restart_guard.resume();
        Ok(())
    }

    /// Notifies a plugin of a configuration that it has accepted before, and can no longer reject.
    async fn notify_final(&self, entry: &InstalledPlugin) -> Updated {
        self.notify_updated(entry).await.unwrap_or_else(|message| {
            tracing::error!(target: "nebula::service::instance::reconfigure",
                service = %self.name, plugin = %entry.name(), %message,
                "plugin rejected a configuration that it had accepted");
            Updated::Kept
        })
    }

    async fn notify_updated(&self, entry: &InstalledPlugin) -> Result<Updated, String> {
        let HostedPlugin { plugin, host } = &entry.hosted;
        let updated =
            self.hook_scope().call(HOOK_TIMEOUT, async { plugin.updated(host).await }).await?;
        updated.map_err(|error| format!("{error:#}"))
    }
}

fn with_progress(updates: &[Update], progress: Progress) -> Vec<Arc<InstalledPlugin>> {
    let matching = updates.iter().filter(|update| update.progress == progress);
    matching.map(|update| Arc::clone(&update.entry)).collect()
}

/// Makes the hosts of these plugins return the committed configuration again.
fn end_proposals(updates: &[Update]) {
    updates.iter().for_each(|update| update.entry.hosted.host.unpin_config());
}

fn rejection(entry: &InstalledPlugin, message: String) -> ServiceError {
    ServiceError::Plugin { name: entry.name().to_string(), message }
}

/// A guard held while plugins restart. If any of them has call hooks, no call is admitted while the
/// guard exists. If the guard is dropped before all plugins have restarted, the service fails.
pub(super) struct PluginRestartGuard<'h> {
    instance: &'h Instance,
    entries: &'h [Arc<InstalledPlugin>],
    reporter: &'h FailureReporter,
    is_complete: bool,
}

impl Instance {
    /// Closes the service, and waits for the calls of these plugins. The caller must hold the change
    /// lock. If calls outlast the grace period, it must resume the service or fail it.
    pub(super) async fn begin_restart<'h>(
        &'h self,
        entries: &'h [Arc<InstalledPlugin>],
        reporter: &'h FailureReporter,
    ) -> Result<PluginRestartGuard<'h>, LifecycleError> {
        if entries.iter().any(|entry| entry.has_call_hooks()) {
            Retirement::new(self, entries).close_service().await?;
        }
        Ok(PluginRestartGuard { instance: self, entries, reporter, is_complete: false })
    }

    /// Marks the service as failed, because a stopped plugin did not restart.
    fn fail_service(&self, reporter: &FailureReporter, component: &str, message: &str) {
        // Plugins that are added from now on are not started until the service restarts, which
        // happens before calls pass through them.
        self.plugin_set.lock().reporter = None;
        self.core().fail_restart();
        reporter.failed(component, message);
    }

    /// Fails the service because of the plugin of this name, and returns the error.
    fn fail_restart(
        &self,
        reporter: &FailureReporter,
        name: String,
        message: String,
    ) -> ServiceError {
        self.fail_service(reporter, &format!("the plugin `{name}`"), &message);
        ServiceError::NotRestarted { name, message }
    }
}

impl PluginRestartGuard<'_> {
    /// Restarts one of the plugins, which may already be stopped.
    pub(super) async fn restart(&self, entry: &Arc<InstalledPlugin>) -> Result<(), ServiceError> {
        let Self { instance, reporter, .. } = self;
        instance.stop_plugins(std::slice::from_ref(entry), HOOK_TIMEOUT).await;
        let started = instance.start_plugin(entry, reporter).await;
        started
            .map_err(|message| instance.fail_restart(reporter, entry.name().to_string(), message))
    }

    /// Ends the restart after all plugins have started.
    pub(super) fn resume(mut self) {
        self.is_complete = true;
        // After a failure, some of the plugins were closed but not restarted.
        self.entries.iter().for_each(|entry| entry.in_flight.set_closed(false));
        self.instance.close_until_ready(self.entries);
        self.instance.resume();
    }
}

impl Drop for PluginRestartGuard<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            // No-op if a failure was already reported.
            let message = "not all stopped plugins were restarted";
            self.instance.fail_service(self.reporter, SERVICE, message);
        }
    }
}
