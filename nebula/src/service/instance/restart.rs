//! Restarts plugins while their service receives calls.

use std::sync::Arc;

use super::entry::InstalledPlugin;
use super::manage::HOOK;
use super::{Instance, ServiceError, any_has};
use crate::service::lifecycle::managed::{FailureReporter, SERVICE};
use crate::service::plugin::Hooks;

/// A guard for the restart of some plugins. While it exists, no call is admitted if calls pass
/// through one of them. If it is dropped before all plugins have started again, the service fails.
pub(super) struct PluginRestartGuard<'h> {
    instance: &'h Instance,
    entries: &'h [Arc<InstalledPlugin>],
    reporter: &'h FailureReporter,
    is_complete: bool,
}

impl Instance {
    /// Begins to restart these plugins. The caller must hold the change lock.
    pub(super) fn begin_restart<'h>(
        &'h self,
        entries: &'h [Arc<InstalledPlugin>],
        reporter: &'h FailureReporter,
    ) -> PluginRestartGuard<'h> {
        if any_has(entries, &[Hooks::BEFORE, Hooks::AROUND, Hooks::AFTER]) {
            self.core().hold();
        }
        PluginRestartGuard { instance: self, entries, reporter, is_complete: false }
    }

    /// Makes the service fail, because a stopped plugin did not start again.
    fn fail_service(&self, reporter: &FailureReporter, who: &str, message: &str) {
        // Plugins that are added from now on are started with the others, before calls pass through
        // them.
        self.plugin_set.lock().reporter = None;
        self.core().hold();
        reporter.failed(who, message);
    }
}

impl PluginRestartGuard<'_> {
    /// Restarts one of the plugins, which may already be stopped.
    pub(super) async fn start_again(&self, entry: &InstalledPlugin) -> Result<(), ServiceError> {
        let Self { instance, reporter, .. } = self;
        entry.stop(instance.hook_scope(), HOOK).await;
        instance.start_plugin(entry, reporter).await.map_err(|message| {
            instance.fail_service(reporter, &format!("the plugin `{}`", entry.name()), &message);
            ServiceError::NotRestarted { name: entry.name().to_string(), message }
        })
    }

    /// Ends the restart after all plugins have started.
    pub(super) fn resume(mut self) {
        self.is_complete = true;
        self.instance.close_until_ready(self.entries);
        self.instance.resume();
    }
}

impl Drop for PluginRestartGuard<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            // This has no effect after an earlier report.
            let message = "plugins were stopped, and not all of them started again";
            self.instance.fail_service(self.reporter, SERVICE, message);
        }
    }
}
