//! A handle to a running service.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::panics::panic_message;
use tokio::sync::watch;

use super::retire::Requester;
use super::{Instance, ServiceError};
use crate::serve::discovery::ServiceInstance;
use crate::serve::plugin::Plugin;
use crate::serve::plugin::host::Extensions;
use crate::serve::settings::{Patch, SectionId, Watched};
use crate::serve::supervisor::lifecycle::{
    DesiredState, LifecycleError, NotReady, ServiceState, ServiceStatus,
};

/// A handle to a service on a node of this process, to inspect and change it at run time. Clones
/// refer to the same service. Dropping all handles does not stop the service.
///
/// Dropping an operation's future does not cancel the operation. An operation that waits for hooks
/// returns an error if it is called from a hook of the same service; spawn a task for it instead.
///
/// If another state is requested during a transition, the latest request wins. A failed service
/// stops its plugins, and restarts with a backoff from 1 s to 60 s. Calls in flight keep the
/// plugins and settings that they started with.
///
/// # Retiring a plugin
///
/// A plugin that is removed or replaced stops after the calls that pass through its `before`,
/// `around` or `after` hook have finished, and [`Plugin::drained`] has succeeded. The operation waits
/// for the grace period at most. If calls outlast that, it returns, and the plugin stops after them,
/// or with its service. No call is waited for if the plugin has neither children nor a `stop` or
/// `drained` hook. Later changes wait their turn.
///
/// A restart closes the service, waits for those calls, stops and starts the plugin, and reopens the
/// service. It skips `drained`. New calls fail over or wait, except the local calls that a handler
/// makes directly to its own service. If calls outlast the grace period, the service reopens
/// unchanged, and the restart fails. Neither operation aborts a stream, but
/// [`Context::closing`](crate::Context::closing) asks it to end.
///
/// A method may change its own service. If a handler removes or replaces a plugin that has calls in
/// flight, the operation returns once new calls bypass the plugin, which stops after those calls.
/// A restart does not wait for the handler's own call, and waits for others for at most half of the
/// handler's remaining time. A spawned task is no handler: if a call waits for such a task, the
/// operation waits until that call times out.
#[derive(Clone)]
pub struct ServiceHandle {
    pub(super) instance: Arc<Instance>,
}

impl ServiceHandle {
    /// Whether the service is advertised to other nodes, as opposed to local only.
    pub(crate) fn is_global(&self) -> bool {
        self.instance.global
    }

    /// Aborts the service immediately, in any state and without calling hooks, because its node is
    /// gone.
    pub(crate) fn abandon(&self) {
        self.instance.lifecycle().abandon("the node has stopped");
        self.instance.abandon();
        self.instance.unregister();
    }

    /// The name of the plugin whose stop hook or child tasks the service is waiting for.
    pub(crate) fn stopping_plugin(&self) -> Option<Arc<str>> {
        self.instance.plugin_set.lock().stopping.clone()
    }

    /// Waits until the service runs, or is paused if it starts paused.
    pub(super) async fn started(&self) -> Result<(), ServiceError> {
        self.instance.lifecycle().start().await?;
        self.instance.first_resync().await;
        Ok(())
    }

    /// Returns the name of the service.
    pub fn name(&self) -> &str {
        &self.instance.name
    }

    /// Returns the version, metadata, methods and state of the service. Never waits.
    pub fn info(&self) -> ServiceInstance {
        ServiceInstance { status: Some(self.status()), ..self.instance.instance_info.clone() }
    }

    /// Returns the current status. Never waits.
    pub fn status(&self) -> Arc<ServiceStatus> {
        self.instance.status_cell.status()
    }

    /// Watches the status. A slow receiver skips intermediate statuses and sees the latest.
    pub fn watch(&self) -> watch::Receiver<Arc<ServiceStatus>> {
        self.instance.status_cell.watch()
    }

    /// Returns the actual state. Costs one atomic load.
    pub fn running(&self) -> ServiceState {
        self.instance.status_cell.running()
    }

    /// Returns whether the service accepts calls: it is running, is not draining, and all plugins
    /// are ready. Takes no lock.
    pub fn accepts_calls(&self) -> bool {
        let core = self.instance.core();
        !core.is_closed() && !core.is_withdrawn()
    }

    /// Returns whether the service is in any state except failed.
    pub fn is_live(&self) -> bool {
        self.running() != ServiceState::Failed
    }

    /// Returns the components that are not ready to accept calls, each with a reason. An empty list
    /// means that the service is ready. If a [`ready`](Plugin::ready) hook takes over 1 s, its last
    /// result applies.
    ///
    /// This method is cancel safe.
    pub async fn readiness(&self) -> Vec<NotReady> {
        self.instance.lifecycle().readiness().await
    }

    /// Requests another state, with a reason, and waits until it is reached.
    pub(crate) async fn set_admin(
        &self,
        admin: DesiredState,
        reason: impl Into<Arc<str>>,
    ) -> Result<(), ServiceError> {
        self.instance.core().set_finishes_casts(false);
        Ok(self.instance.lifecycle().set_admin(admin, reason).await?)
    }

    /// Activates the service, so that it accepts calls. A paused service resumes without restarting
    /// its plugins or tasks. A failed service is restarted immediately.
    ///
    /// Returns when the service runs and the readiness hooks of its plugins have returned. It then
    /// accepts calls, unless a plugin is not ready.
    ///
    /// # Errors
    ///
    /// The service failed, another request superseded this one, or the service has been stopped
    /// permanently.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn activate(&self, reason: impl Into<Arc<str>>) -> Result<(), ServiceError> {
        self.set_admin(DesiredState::Active, reason).await
    }

    /// Pauses the service: calls are rejected as not executed, but its plugins, tasks and open
    /// streams keep running.
    ///
    /// # Errors
    ///
    /// As [`activate`](Self::activate). A failed service does not become paused, but it is not
    /// restarted until it is activated.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn pause(&self, reason: impl Into<Arc<str>>) -> Result<(), ServiceError> {
        self.set_admin(DesiredState::Paused, reason).await
    }

    /// Drains the service for its grace period, and stops its plugins and tasks. The service can be
    /// activated again.
    ///
    /// # Errors
    ///
    /// As [`activate`](Self::activate), and [`ServiceError::StreamsAborted`].
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn deactivate(&self, reason: impl Into<Arc<str>>) -> Result<(), ServiceError> {
        self.set_admin(DesiredState::Inactive, reason).await?;
        self.instance.check_aborted_streams()
    }

    /// Withdraws the service, rejects new calls as not executed, and waits until in-flight calls
    /// and the work of plugins have finished. It aborts nothing. [`activate`](Self::activate)
    /// reverts this.
    ///
    /// # Errors
    ///
    /// Lists the components that are still busy after `within`. The service keeps draining, so this
    /// can be called again.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn drain(&self, within: Duration) -> Result<(), ServiceError> {
        self.instance.core().set_finishes_casts(true);
        Ok(self.instance.lifecycle().drain(within).await?)
    }

    /// Waits until no call is running or queued.
    pub(crate) async fn idle(&self) {
        self.instance.core().idle().await;
    }

    /// Drains the service for its grace period, stops its plugins and tasks, and removes it from
    /// the node permanently.
    ///
    /// The implementation is dropped as soon as no call is running. If this was the node's first
    /// service with this name, its initial plugins are not dropped until the node is, so put values
    /// that must be dropped with the service into its [`extensions`](Self::extensions).
    ///
    /// Streams that outlast the grace period are aborted. Other calls are not: they finish with the
    /// implementation they started with, although the tasks of the service have stopped and a new
    /// service of the same name may have started. A warning logs those calls and the plugins with
    /// unfinished work. To make sure that no work is left, call [`drain`](Self::drain) until it
    /// returns `Ok`.
    ///
    /// # Errors
    ///
    /// The service has been stopped before, or this is called in one of its own hooks. After
    /// [`ServiceError::StreamsAborted`], the service has stopped anyway.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn stop(&self) -> Result<(), ServiceError> {
        self.instance.core().set_finishes_casts(true);
        self.stop_boxed().await
    }

    /// Withdraws the service for the node's shutdown. It still accepts local calls from work that
    /// the node has already admitted, such as running handlers, so that this work can finish.
    pub(crate) fn restrict_to_admitted_work(&self) {
        self.instance.core().restrict_to_admitted_work();
        self.instance.set_advertised(false);
        self.instance.notify_node();
    }

    // Boxed, since the body of an `async fn` is compiled again in each crate that awaits it.
    fn stop_boxed(&self) -> BoxFuture<'_, Result<(), ServiceError>> {
        Box::pin(self.spawn_change(|instance, _| async move {
            let stopped = instance.lifecycle().stop("stop").await;
            instance.remove_from_node().await;
            stopped?;
            instance.check_aborted_streams()
        }))
    }

    /// Returns the current configuration, if it has this type. Never waits.
    pub fn config<C: Send + Sync + 'static>(&self) -> Option<Arc<C>> {
        self.instance.config.get(&SectionId::Service)
    }

    /// Watches the configuration, if it has this type.
    pub fn watch_config<C: Send + Sync + 'static>(&self) -> Option<Watched<C>> {
        self.instance.config.watch(&SectionId::Service)
    }

    /// Returns the configuration of a plugin, if it has this type.
    pub fn plugin_config<C: Send + Sync + 'static>(&self, plugin: &str) -> Option<Arc<C>> {
        self.instance.config.get(&SectionId::Plugin(plugin.into()))
    }

    /// Overrides configuration values, given as a TOML string or a table.
    /// Plugin sections are nested under `plugins`.
    ///
    /// Tables are merged, so a patch that omits an entry of a map does not remove it. To remove an
    /// entry that this method has added, call [`reset_config`](Self::reset_config) and set the other
    /// values again. An entry of any other layer can only be overridden. For a collection that must
    /// shrink at run time, such as API keys, use an array, which a patch replaces as a whole.
    ///
    /// # Errors
    ///
    /// A key is unknown, a value is invalid, or a plugin rejects the values. Calls and watchers
    /// have then not seen them, unless [`ServiceError::Plugin`] reports a rollback. If that restarts
    /// further plugins, it waits for their calls again, for up to another grace period.
    /// [`LifecycleError::NotDrained`] if calls keep a plugin from [restarting](Self::restart_plugin).
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn reconfigure(&self, patch: impl Into<Patch>) -> Result<(), ServiceError> {
        let patch = patch.into();
        self.spawn_change(|instance, _| instance.reconfigure(Some(patch))).await
    }

    /// Removes all values that [`reconfigure`](Self::reconfigure) has set.
    ///
    /// # Errors
    ///
    /// As [`reconfigure`](Self::reconfigure).
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn reset_config(&self) -> Result<(), ServiceError> {
        self.spawn_change(|instance, _| instance.reconfigure(None)).await
    }

    /// Returns the names of the plugins, outermost first.
    pub fn plugins(&self) -> Vec<String> {
        self.instance.entries().iter().map(|entry| entry.name().to_string()).collect()
    }

    /// Adds a plugin as the innermost one. Returns `false`, keeping the existing plugin, if one
    /// with this name exists. The plugin is started and its readiness is checked before calls pass
    /// through it.
    ///
    /// # Errors
    ///
    /// The plugin is rejected or fails to start. Nothing has changed.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn add_plugin(&self, plugin: impl Plugin) -> Result<bool, ServiceError> {
        self.spawn_change(|instance, requester| instance.add(Arc::new(plugin), None, requester))
            .await
    }

    /// Adds a plugin with values for its section of the configuration. These values are removed
    /// with the plugin, not by [`reset_config`](Self::reset_config).
    ///
    /// # Errors
    ///
    /// As [`add_plugin`](Self::add_plugin). A plugin without a configuration section is also
    /// rejected.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn add_plugin_with(
        &self,
        plugin: impl Plugin,
        config: impl Into<Patch>,
    ) -> Result<bool, ServiceError> {
        let config = Some(config.into());
        self.spawn_change(|instance, requester| instance.add(Arc::new(plugin), config, requester))
            .await
    }

    /// Removes a plugin. New calls bypass it, and it is
    /// [retired](Self#retiring-a-plugin). Configuration values that were set for it by
    /// [`reconfigure`](Self::reconfigure), or when it was added, are discarded. Values from other
    /// configuration layers apply again if the plugin is re-added.
    ///
    /// # Errors
    ///
    /// There is no plugin of this name. Nothing has changed.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn remove_plugin(&self, name: impl Into<String>) -> Result<(), ServiceError> {
        let name = name.into().into();
        self.spawn_change(|instance, requester| instance.replace(name, None, requester)).await
    }

    /// Replaces the plugin of the same name. The new plugin is started before the old one is
    /// [retired](Self#retiring-a-plugin).
    ///
    /// The new plugin supplies only the defaults of its section. The file, the environment, the
    /// startup values and earlier calls of [`reconfigure`](Self::reconfigure) still override them, so
    /// change such a value with `reconfigure`.
    ///
    /// # Errors
    ///
    /// There is no plugin of this name, or the new plugin is rejected. Nothing has changed.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn replace_plugin(&self, plugin: impl Plugin) -> Result<(), ServiceError> {
        // `name` may panic, so it runs in the task.
        self.spawn_change(|instance, requester| async move {
            instance.replace(plugin.name().into(), Some(Arc::new(plugin)), requester).await
        })
        .await
    }

    /// Restarts one plugin with its children, and nothing else.
    ///
    /// If calls pass through the plugin, the service [closes and drains](Self#retiring-a-plugin)
    /// first. Until it reopens, local and remote calls try other nodes, or wait. If the plugin has a
    /// readiness hook, no call is admitted before the hook has returned.
    ///
    /// # Errors
    ///
    /// There is no plugin of this name, or calls outlast the grace period
    /// ([`LifecycleError::NotDrained`]). If the plugin fails to start, the service has failed.
    ///
    /// # Cancel safety
    ///
    /// A change that has begun completes even if the future is dropped.
    pub async fn restart_plugin(&self, name: impl Into<String>) -> Result<(), ServiceError> {
        let name = name.into();
        self.spawn_change(|instance, _| instance.restart_plugin(name)).await
    }

    /// Returns the extensions: values that survive pauses and restarts and are dropped with the
    /// service.
    pub fn extensions(&self) -> &Extensions {
        &self.instance.extensions
    }

    /// Runs a change in a task, so that it completes even if the caller drops its future.
    async fn spawn_change<T, F>(
        &self,
        change: impl FnOnce(Arc<Instance>, Requester) -> F,
    ) -> Result<T, ServiceError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ServiceError>> + Send + 'static,
    {
        // Checked here, since the spawned task is outside the scope of the hook.
        if self.instance.hook_scope().within_hook() {
            return Err(LifecycleError::WithinHook.into());
        }

        // If a handler requests the change, the change must not wait for that handler's own call.
        // `handler` registers it until this future ends: see `retire.rs`.
        let handler = self.instance.register_handler();
        let requester = handler.as_ref().map_or_else(Requester::new, Arc::downgrade);
        let process = self.instance.node.upgrade().map(|node| node.process.clone());
        let change = process.unwrap_or_default().own(change(Arc::clone(&self.instance), requester));
        match tokio::spawn(change.boxed()).await {
            Ok(result) => result,
            Err(error) => match error.try_into_panic() {
                // Plugins can panic in their metadata methods, and values in their destructors.
                Ok(panic) => Err(ServiceError::Panicked(panic_message(panic))),
                Err(_) => Err(LifecycleError::Stopped.into()),
            },
        }
    }
}

impl fmt::Debug for ServiceHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServiceHandle").field(&self.instance).finish()
    }
}
