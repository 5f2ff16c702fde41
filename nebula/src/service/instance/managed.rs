//! Implements [`ManagedService`] for [`Instance`]: the operations that the lifecycle driver calls.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};

use super::Instance;
use crate::service::lifecycle::ServiceStatus;
use crate::service::lifecycle::managed::{FailureCause, FailureReporter, ManagedService, NotReady};
use crate::service::plugin::Hooks;
use crate::service::plugin::erased::HostedPlugin;

impl ManagedService for Instance {
    fn start(&self, reporter: FailureReporter) -> BoxFuture<'_, Result<(), FailureCause>> {
        async move {
            let _guard = self.change_lock.lock().await;
            for entry in self.entries().iter().rev() {
                let failed =
                    |message| FailureCause::new(format!("the plugin `{}`", entry.name()), message);
                self.start_plugin(entry, &reporter).await.map_err(failed)?;
            }
            // Plugins that are added from now on are started at once. Before this point the start
            // can still fail.
            self.plugin_set.lock().reporter = Some(reporter);
            self.resume();
            Ok(())
        }
        .boxed()
    }

    fn stop(&self, limit: Duration) -> BoxFuture<'_, ()> {
        async move {
            let _guard = self.change_lock.lock().await;
            self.plugin_set.lock().reporter = None;
            for entry in self.entries() {
                entry.stop(self.hook_scope(), limit).await;
            }
        }
        .boxed()
    }

    fn advertise(&self) {
        let core = self.core();
        core.open();
        if self.is_removed() || self.node.upgrade().is_some_and(|node| node.services.is_closed()) {
            // The service or its node is being removed: the gate stays closed.
            core.close();
            return;
        }
        self.set_advertised(true);
        self.notify_node();
    }

    fn withdraw(&self) {
        if !cfg!(mutant = "paused_service_takes_calls") {
            self.core().close();
        }
        self.set_advertised(false);
        self.notify_node();
    }

    fn changed(
        &self,
        old: &ServiceStatus,
        new: &ServiceStatus,
        limit: Duration,
    ) -> BoxFuture<'_, ()> {
        let (old, new) = (old.clone(), new.clone());
        async move {
            for entry in self.entries().iter().filter(|entry| entry.has(Hooks::STATUS)) {
                let HostedPlugin { plugin, host } = &entry.link;
                let hook = async { plugin.status_changed(host, &old, &new).await };
                // A failed hook does not keep the other hooks from being called.
                if let Err(why) = self.hook_scope().call(limit, hook).await {
                    tracing::error!(service = %self.name, plugin = %entry.name(),
                        "a status hook did not end: {why}");
                }
            }
        }
        .boxed()
    }

    fn watches_readiness(&self) -> bool {
        self.entries().iter().any(|entry| entry.has(Hooks::READY))
    }

    fn ready(&self, limit: Duration) -> BoxFuture<'_, Vec<NotReady>> {
        self.check_hooks(Hooks::READY, limit, |HostedPlugin { plugin, host }| plugin.ready(host))
            .boxed()
    }

    fn drained(&self, limit: Duration) -> BoxFuture<'_, Vec<NotReady>> {
        self.check_hooks(Hooks::DRAINED, limit, |HostedPlugin { plugin, host }| {
            plugin.drained(host)
        })
        .boxed()
    }

    fn idle(&self) -> BoxFuture<'_, ()> {
        self.core().idle().boxed()
    }

    fn load(&self) -> (usize, usize) {
        let waiting = self.core().queued();
        (self.core().load().saturating_sub(waiting), waiting)
    }
}

impl Instance {
    /// Calls this hook of all plugins concurrently. Returns the plugins that refused, with reasons.
    async fn check_hooks(
        &self,
        hook: Hooks,
        limit: Duration,
        check: impl Fn(&HostedPlugin) -> BoxFuture<'_, Result<(), String>>,
    ) -> Vec<NotReady> {
        let mut entries = self.entries();
        entries.retain(|entry| entry.has(hook));
        let checks = entries.iter().map(async |entry| {
            let result = self.hook_scope().call(limit, async { check(&entry.link).await }).await;
            result.flatten().err().map(|reason| NotReady::new(entry.name().clone(), reason))
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Advertises or withdraws the service in the cluster.
    fn set_advertised(&self, takes_calls: bool) {
        let Some(node) = self.node.upgrade() else { return };
        // A draining node has withdrawn all its services.
        if !self.global || node.mesh.is_draining() {
            return;
        }
        if let Err(error) = node.mesh.set_advertised(&self.name, takes_calls) {
            tracing::error!(service = %self.name, %error, "others are not told of a service");
        }
    }
}
