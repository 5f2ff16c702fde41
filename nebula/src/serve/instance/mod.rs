//! A service on a node, with its name, state, plugins and configuration.
//!
//! Guarantee: an operation on a running service is applied completely or changes nothing. Changes
//! to the plugin chain and to call admission appear atomic to callers. In-flight calls keep the
//! plugins they started with.
//!
//! An `Instance` has two drivers. Its *lifecycle*, a state machine of the supervisor, starts,
//! advertises, withdraws and stops it through the trait `ManagedService`. Its `ServiceHandle`s
//! change its plugins and configuration. The *change lock* serializes those changes with each
//! other, and with the start and stop of the plugins. Calls bypass the `Instance`: they find the
//! service's *core* (its implementation and gates) and its plugin chain in the node's *slot*.
//!
//! Modules: [`builder`] describes a service and [`launch`] starts it on a node. [`handle`] is the
//! public handle. [`change_plugins`] changes the plugins and [`reconfigure`] the configuration. An
//! [`installed_plugin`] is one plugin with its state. [`retire`] waits for a plugin's work before
//! its stop, and [`readiness`] runs its checks. [`withdrawal`] opens and closes the service, and
//! [`resync`] reloads its state.

pub(crate) mod builder;
mod change_plugins;
pub(crate) mod election;
mod error;
pub(crate) mod handle;
mod installed_plugin;
mod launch;
mod readiness;
mod reconfigure;
pub(crate) mod resync;
mod retire;
mod withdrawal;

use std::any::Any;
use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula_util::sync::Mutex;

use super::plugin::chain::PluginChain;
use super::plugin::erased::HostedPlugin;
use super::plugin::host::Extensions;
use super::plugin::{Hooks, Host, ServiceForPlugins};
use super::served::ServedService;
use super::serving_node::ServingNode;
use super::slot::ServiceSlot;
use crate::contract::info::{ServiceInfo, is_internal_service};
use crate::serve::discovery::ServiceInstance;
use crate::serve::settings::{ConfigCell, SectionId};
use crate::serve::supervisor::lifecycle::managed::{
    FailureCause, FailureReporter, HookScope, Load, ManagedService, NotReady, StatusCell,
};
use crate::serve::supervisor::lifecycle::{LifecycleHandle, ServiceStatus};
pub use builder::Service;
pub use error::ServiceError;
pub use handle::ServiceHandle;
use installed_plugin::InstalledPlugin;

/// One service on one node, from its start to its stop.
pub(crate) struct Instance {
    name: Arc<str>,
    /// The data for [`ServiceHandle::info`], except the status.
    instance_info: ServiceInstance,
    this: Weak<Self>,
    node: Weak<ServingNode>,
    /// Whether the service is advertised in the cluster.
    global: bool,
    is_open_to_leaves: bool,
    /// The node's slot through which calls reach the service.
    slot: Arc<ServiceSlot>,
    config: ConfigCell,
    extensions: Arc<Extensions>,
    status_cell: Arc<StatusCell>,
    lifecycle: OnceLock<LifecycleHandle>,
    /// The implementation with its admission gates. The plugin chain is in the slot. This field is
    /// set after the instance is created, because a factory reads the configuration through a
    /// [`Host`].
    core: OnceLock<Arc<ServedService>>,
    plugin_set: Mutex<PluginSet>,
    /// The timeout of each start hook.
    start_timeout: Duration,
    /// Held while plugins or the configuration change, and while plugins start or stop.
    change_lock: Arc<tokio::sync::Mutex<()>>,
    /// The RPC handlers that await a change of this service. A change must not wait for their calls
    /// in turn: see `retire`.
    waiting_handlers: Mutex<Vec<retire::Requester>>,
    /// The service was removed from its node. Another service may use the name now.
    removed: AtomicBool,
    /// There are started plugins whose readiness has not been checked.
    needs_readiness_check: AtomicBool,
    /// Held while the service is advertised or withdrawn.
    listing_lock: Mutex<()>,
    /// The number of streams that the latest stop has aborted, until a handle reports them.
    aborted_streams: AtomicUsize,
    /// Set while a plugin has the hook `resync`.
    resync: Mutex<Option<resync::ResyncTask>>,
}

/// The plugins of a service.
#[derive(Clone, Default)]
struct PluginSet {
    /// All plugins, outermost first.
    entries: Vec<Arc<InstalledPlugin>>,
    /// The plugins that have left the chain, but have not stopped yet.
    retiring: Vec<Arc<InstalledPlugin>>,
    /// Receives failures of the plugins. Set only while they are started.
    reporter: Option<FailureReporter>,
    /// The plugin that is being stopped.
    stopping: Option<Arc<str>>,
}

impl Instance {
    fn core(&self) -> &ServedService {
        self.core.get().expect("`core` is set before the service has a lifecycle or a handle")
    }

    fn lifecycle(&self) -> &LifecycleHandle {
        self.lifecycle.get().expect("`lifecycle` is set before the service has a handle")
    }

    fn hook_scope(&self) -> HookScope {
        self.status_cell.hook_scope()
    }

    /// Creates the [`Host`] for the service itself or for one of its plugins.
    fn host(self: &Arc<Self>, section_id: SectionId) -> Host {
        let instance = Arc::downgrade(self);
        Host::new(instance, Arc::clone(&self.name), self.instance_info.node, section_id)
    }

    /// Waits for any change in progress, then removes the service from its node permanently.
    async fn remove_from_node(&self) {
        let _guard = self.change_lock.lock().await;
        // Remove only once, because another service may reuse the name afterwards.
        if self.removed.swap(true, SeqCst) {
            return;
        }

        self.unregister();
        if let Some(node) = self.node.upgrade() {
            node.services.release(&self.name);
            node.service_changed();
        }
    }

    /// Makes the service unreachable, locally and in the cluster. The name stays reserved.
    fn unregister(&self) {
        self.slot.clear();
        self.resync.lock().take();
        self.config.close();
        // The extensions are dropped before another service can use the name.
        self.extensions.clear();
        self.core().release_owner();

        let Some(node) = self.node.upgrade() else { return };
        node.contracts.withdraw(&self.name);
        if self.global {
            node.mesh.remove_service(&self.name);
        }
    }

    /// Aborts everything that the service has started, without calling hooks, because its node no
    /// longer exists.
    fn abandon(&self) {
        self.removed.store(true, SeqCst);
        self.core().close();
        self.config.close();
        let PluginSet { entries, retiring, .. } = self.plugin_set.lock().clone();
        entries.iter().chain(&retiring).for_each(|entry| entry.abandon());
    }

    /// Whether closing the service is left to the node's shutdown. The shutdown keeps it open for
    /// local calls until the work that the node has already admitted is finished.
    fn is_closed_by_shutdown(&self) -> bool {
        self.core().is_restricted_to_nested()
            && self.node.upgrade().is_some_and(|node| node.services.is_closed())
    }

    fn is_removed(&self) -> bool {
        self.removed.load(SeqCst)
    }

    /// Admits no calls until the readiness hooks of these plugins have been called. The plugins
    /// must already be started. [`recheck_readiness`](Self::recheck_readiness) calls the hooks later.
    fn close_until_ready(&self, entries: &[Arc<InstalledPlugin>]) {
        if any_has_hook(entries, &[Hooks::READY, Hooks::RESYNC]) {
            self.core().set_awaits_readiness(true);
            self.needs_readiness_check.store(true, SeqCst);
            self.core().close();
        }
    }

    /// Lifts the suspension that a plugin's restart or failure has imposed. From then on, the
    /// lifecycle alone decides whether calls are admitted.
    fn resume(&self) {
        self.core().resume();
        self.notify_node();
    }

    /// Notifies the node that a service has changed.
    fn notify_node(&self) {
        if let Some(node) = self.node.upgrade() {
            node.service_changed();
        }
    }

    /// Returns all plugins, outermost first.
    fn entries(&self) -> Vec<Arc<InstalledPlugin>> {
        self.plugin_set.lock().entries.clone()
    }

    /// Sets the plugins that new calls pass through.
    fn set_chain(self: &Arc<Self>, entries: &[Arc<InstalledPlugin>]) {
        // The gate of a service that resynchronizes acts as its outermost plugin.
        let mut plugins = Vec::from_iter(self.resync_gate(entries));
        plugins.extend(entries.iter().map(|entry| entry.hosted.clone()));
        let on_call_path = entries.iter().filter(|entry| entry.has_call_hooks());
        let in_flight = on_call_path.map(|entry| Arc::clone(&entry.in_flight)).collect();
        let chain = PluginChain::new(&plugins, in_flight, Arc::downgrade(&self.slot));
        self.slot.put(self.core().with_chain(chain));
    }
}

impl ServiceForPlugins for Instance {
    fn info(&self) -> Option<&'static ServiceInfo> {
        Some(self.core.get()?.info())
    }

    fn status(&self) -> Arc<ServiceStatus> {
        self.status_cell.status()
    }

    fn config(&self) -> &ConfigCell {
        &self.config
    }

    fn extensions(&self) -> &Arc<Extensions> {
        &self.extensions
    }

    fn node(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        self.node.upgrade()?.node.get()?.upgrade()
    }
}

/// Returns whether any plugin in `entries` implements any of `hooks`.
fn any_has_hook(entries: &[Arc<InstalledPlugin>], hooks: &[Hooks]) -> bool {
    entries.iter().any(|entry| hooks.iter().any(|hook| entry.has(*hook)))
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Instance")
            .field("name", &self.name)
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl ManagedService for Instance {
    fn start(&self, reporter: FailureReporter) -> BoxFuture<'_, Result<(), FailureCause>> {
        async move {
            let _guard = self.change_lock.lock().await;
            for entry in self.entries().iter().rev() {
                let failed =
                    |message| FailureCause::new(format!("the plugin `{}`", entry.name()), message);
                self.start_plugin(entry, &reporter).await.map_err(failed)?;
            }

            // Plugins that are added from now on are started immediately. Before this point the
            // start can still fail.
            self.plugin_set.lock().reporter = Some(reporter);
            self.resume();
            Ok(())
        }
        .boxed()
    }

    fn stop(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        async move {
            self.wait_for_barrier().await;
            self.core().set_finishes_casts(false);
            if self.is_closed_by_shutdown() {
                // The service may still be open for running work. If so, it has failed or its grace
                // period has expired, so it closes now.
                self.core().close();
            }
            self.abort_streams().await;

            let _guard = self.change_lock.lock().await;
            self.plugin_set.lock().reporter = None;

            // During a shutdown, internal services get the node's grace period in addition, because
            // the stop hook of a queue group's worker waits for its handlers.
            let node =
                self.node.upgrade().filter(|node| node.services.is_closed() && self.is_internal());
            let extra_time = node.map_or(Duration::ZERO, |node| node.grace);
            let timeout = timeout.saturating_add(extra_time);
            let PluginSet { entries, retiring, .. } = self.plugin_set.lock().clone();
            self.stop_plugins(&[retiring, entries].concat(), timeout).await;
        }
        .boxed()
    }

    fn advertise(&self) {
        self.open_and_advertise();
    }

    fn withdraw(&self) {
        self.close_and_withdraw();
    }

    fn changed(
        &self,
        old: &ServiceStatus,
        new: &ServiceStatus,
        timeout: Duration,
    ) -> BoxFuture<'_, ()> {
        let old = old.clone();
        let new = new.clone();
        // A readiness result from before a pause or a stop says nothing about the next run.
        self.entries().iter().for_each(|entry| entry.readiness.lock().forget());
        async move {
            for entry in self.entries().iter().filter(|entry| entry.has(Hooks::STATUS)) {
                let HostedPlugin { plugin, host } = &entry.hosted;
                let hook = async { plugin.status_changed(host, &old, &new).await };
                // A failed hook does not keep the other hooks from being called.
                if let Err(why) = self.hook_scope().call(timeout, hook).await {
                    tracing::error!(target: "nebula::service::instance",
                        service = %self.name, plugin = %entry.name(),
                        "status hook did not complete: {why}");
                }
            }
        }
        .boxed()
    }

    fn is_internal(&self) -> bool {
        is_internal_service(&self.name)
    }

    fn watches_readiness(&self) -> bool {
        any_has_hook(&self.entries(), &[Hooks::READY, Hooks::RESYNC])
    }

    fn ready(&self, timeout: Duration) -> BoxFuture<'_, Vec<NotReady>> {
        let not_ready = self.check_readiness_now(timeout);
        not_ready.map(|not_ready| self.with_resync_readiness(not_ready)).boxed()
    }

    fn poll_readiness(&self) -> BoxFuture<'_, Vec<NotReady>> {
        let not_ready = self.check_readiness_periodically();
        not_ready.map(|not_ready| self.with_resync_readiness(not_ready)).boxed()
    }

    fn drained(&self, timeout: Duration) -> BoxFuture<'_, Vec<NotReady>> {
        self.undrained(self.entries(), timeout).boxed()
    }

    fn idle(&self) -> BoxFuture<'_, ()> {
        async move {
            if self.is_closed_by_shutdown() {
                self.core().fully_closed().await;
            }
            self.core().idle().await;
        }
        .boxed()
    }

    fn load(&self) -> Load {
        let queued = self.core().queued();
        Load { running: self.core().load().saturating_sub(queued), queued }
    }
}
