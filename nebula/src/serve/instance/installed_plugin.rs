//! A service's plugin, with its state and its child tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::sync::Notify;

use super::readiness::ReadyState;
use crate::serve::plugin::Hooks;
use crate::serve::plugin::erased::HostedPlugin;
use crate::serve::plugin::in_flight::CallsInFlight;
use crate::serve::supervisor::children::ChildrenHandle;
use crate::serve::supervisor::lifecycle::managed::{FailureReporter, HookScope};

/// A plugin of one service, which can be started and stopped.
pub(super) struct InstalledPlugin {
    pub(super) hosted: HostedPlugin,
    pub(super) in_flight: Arc<CallsInFlight>,
    pub(super) readiness: Mutex<ReadyState>,
    /// Cancels a pending periodic check before `start` and `stop`, because a check that hangs may
    /// hold a resource that these hooks need.
    pub(super) cancel_check: Notify,
    state: Mutex<PluginState>,
}

enum PluginState {
    Stopped,
    Started {
        children: ChildrenHandle,
        /// Whether the failure of a child fails the service. Cleared when the stop begins.
        reports_failures: Arc<AtomicBool>,
    },
    /// The node is gone: the plugin cannot be started again.
    Abandoned,
}

impl InstalledPlugin {
    pub(super) fn new(hosted: HostedPlugin) -> Arc<Self> {
        let state = Mutex::new(PluginState::Stopped);
        Arc::new(Self {
            hosted,
            in_flight: Arc::default(),
            readiness: Mutex::default(),
            cancel_check: Notify::new(),
            state,
        })
    }

    pub(super) fn name(&self) -> &Arc<str> {
        self.hosted.host.name()
    }

    pub(super) fn has(&self, hook: Hooks) -> bool {
        self.hosted.plugin.hooks().has(hook)
    }

    pub(super) fn has_call_hooks(&self) -> bool {
        self.has(Hooks::BEFORE) || self.has(Hooks::AROUND) || self.has(Hooks::AFTER)
    }

    /// Starts the plugin within `timeout`, and then its children, which report failures to
    /// `reporter`. There is no await between the end of the hook and the update of the state.
    pub(super) async fn start(
        &self,
        hook_scope: HookScope,
        timeout: Duration,
        reporter: &FailureReporter,
    ) -> Result<(), String> {
        let HostedPlugin { plugin, host } = &self.hosted;
        self.cancel_check.notify_waiters();
        let children = if self.has(Hooks::START) {
            let started = hook_scope.call(timeout, async { plugin.start(host).await }).await?;
            started.map_err(|error| format!("{error:#}"))?
        } else {
            Default::default()
        };

        // Only a plugin with something to stop must wait for its calls, and so count them.
        let has_state = self.has(Hooks::STOP) || self.has(Hooks::DRAINED) || !children.is_empty();
        self.in_flight.start(has_state);
        self.readiness.lock().forget();

        let name = Arc::clone(self.name());
        let reporter = reporter.clone();
        let reports_failures = Arc::new(AtomicBool::new(true));
        let is_reporting = Arc::clone(&reports_failures);
        let on_failure = move |why: String| {
            if is_reporting.load(SeqCst) {
                reporter.failed(format!("the plugin `{name}`"), why);
            }
        };

        match children.start(Arc::clone(self.name()), on_failure) {
            Ok(children) => {
                let mut state = self.state.lock();
                if let PluginState::Abandoned = *state {
                    return Err("the node has stopped".into());
                }
                *state = PluginState::Started { children, reports_failures };
                Ok(())
            }
            Err(error) => {
                self.call_stop_hook(hook_scope, timeout).await;
                Err(error)
            }
        }
    }

    /// Stops the plugin and then its children, if it is started. The hook has a timeout of `timeout`;
    /// each child then has its own grace period. Returns the failure of the hook, which is logged.
    pub(super) async fn stop(&self, hook_scope: HookScope, timeout: Duration) -> Option<String> {
        // Taken before the first await, so that the plugin is stopped only once.
        let children = self.take_children()?;
        self.cancel_check.notify_waiters();
        let failure = self.call_stop_hook(hook_scope, timeout).await;
        children.stop(timeout).await;
        failure
    }

    /// Calls the `stop` hook, if there is one. Logs and returns its error, panic or timeout.
    async fn call_stop_hook(&self, hook_scope: HookScope, timeout: Duration) -> Option<String> {
        let HostedPlugin { plugin, host } = &self.hosted;
        if !self.has(Hooks::STOP) {
            return None;
        }
        let reason = match hook_scope.call(timeout, async { plugin.stop(host).await }).await {
            Ok(Ok(())) => return None,
            Ok(Err(error)) => format!("{error:#}"),
            Err(why) => why,
        };
        tracing::warn!(
            target: "nebula::service::instance::installed_plugin",
            service = host.service(),
            plugin = %self.name(),
            %reason,
            "plugin did not stop cleanly"
        );
        Some(reason)
    }

    pub(super) fn is_started(&self) -> bool {
        matches!(*self.state.lock(), PluginState::Started { .. })
    }

    /// Aborts the children without calling the stop hook.
    pub(super) fn abandon(&self) {
        let previous = std::mem::replace(&mut *self.state.lock(), PluginState::Abandoned);
        // Dropped after the lock is released, because destructors may access this entry.
        drop(previous);
    }

    /// Marks a started plugin as stopped, and returns its children. `None` if it is not started.
    fn take_children(&self) -> Option<ChildrenHandle> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, PluginState::Stopped) {
            PluginState::Started { children, reports_failures } => {
                // The stop hook may terminate the children, which is not a failure.
                reports_failures.store(false, SeqCst);
                Some(children)
            }
            other => {
                *state = other;
                None
            }
        }
    }
}
