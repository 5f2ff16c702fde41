//! Retires plugins: waits for their calls, polls their `drained` hooks, and then stops them.
//!
//! A service that stops waits for all its calls at its gates, and then takes the same two steps. A
//! removal, a replacement or a restart waits only for the calls that pass through the plugin.
//!
//! Guarantee: such a change aborts no call, and stops no plugin under one, except under a handler
//! that awaits a change itself. If calls outlast the grace period, a plugin that has left the chain
//! stops after them in the background, and a restart is given up. A restart closes the service
//! first, because a steady load leaves no moment without calls. It does not poll `drained`.
//!
//! A retirement holds the change lock, so changes stay in order, and a service stops after its
//! retired plugins. A handler that waits for a change could therefore deadlock with a retirement.
//! Its own call is not waited for, and the wait ends in time for the handler to reply.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use nebula_util::task;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep};

use super::Instance;
use super::change_plugins::HOOK_TIMEOUT;
use super::installed_plugin::InstalledPlugin;
use crate::contract::context::{OuterCall, current_service};
use crate::serve::plugin::Hooks;
use crate::serve::plugin::erased::HostedPlugin;
use crate::serve::supervisor::lifecycle::{
    LifecycleError, NotReady, ServiceState, poll_drain_hooks,
};

/// A retirement polls the counters, so that a call does not pay for a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same for calls that have outlasted the grace period, and may run for days.
const OVERDUE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A handler that awaits a change of the service.
pub(super) struct WaitingHandler {
    /// Whether the handler belongs to the service that it changes.
    is_own: bool,
    /// Halfway to the handler's deadline.
    wait_until: Instant,
}

/// The handler that has requested a change. Dangling if there is none, or if it no longer waits.
pub(super) type Requester = Weak<WaitingHandler>;

impl Instance {
    /// Registers the handler that is polled on this thread as waiting, until the result is dropped.
    pub(super) fn register_handler(&self) -> Option<Arc<WaitingHandler>> {
        let deadline = OuterCall::deadline()?;
        let now = Instant::now();
        let handler = Arc::new(WaitingHandler {
            is_own: current_service() == Some(&*self.name),
            wait_until: now + deadline.saturating_duration_since(now) / 2,
        });

        let mut waiting = self.waiting_handlers.lock();
        waiting.retain(|other| other.strong_count() > 0);
        waiting.push(Arc::downgrade(&handler));
        Some(handler)
    }

    /// Lets the call of `requester` count like any other, because its change returns early.
    pub(super) fn release_handler(&self, requester: &Requester) {
        self.waiting_handlers.lock().retain(|other| !other.ptr_eq(requester));
    }

    /// Calls the `drained` hooks concurrently, and returns the plugins that still have work.
    pub(super) fn undrained(
        &self,
        mut entries: Vec<Arc<InstalledPlugin>>,
        timeout: Duration,
    ) -> BoxFuture<'_, Vec<NotReady>> {
        entries.retain(|entry| entry.has(Hooks::DRAINED));
        let checks = entries.into_iter().map(|entry| {
            async move {
                let HostedPlugin { plugin, host } = &entry.hosted;
                let result = self.hook_scope().call(timeout, async { plugin.drained(host).await });
                let reason = result.await.flatten().err()?;
                Some(NotReady::new(Arc::clone(entry.name()), reason))
            }
            .boxed()
        });
        join_all(checks).map(|results| results.into_iter().flatten().collect()).boxed()
    }

    /// Stops the started plugins among `entries` in order, each with `timeout` for its hook.
    pub(super) async fn stop_plugins(&self, entries: &[Arc<InstalledPlugin>], timeout: Duration) {
        for entry in entries {
            self.plugin_set.lock().stopping = Some(Arc::clone(entry.name()));
            // After a failure, the other plugins are stopped as well.
            if let Some(reason) = entry.stop(self.hook_scope(), timeout).await
                && let Some(node) = self.node.upgrade().filter(|node| node.services.is_closed())
            {
                let (plugin, service) = (entry.name(), &self.name);
                let failure = format!("cannot stop the plugin `{plugin}` of `{service}`: {reason}");
                node.unfinished.report(failure);
            }
        }
        self.plugin_set.lock().stopping = None;
    }

    /// Drains and stops plugins that have left the chain, and then releases the change lock.
    pub(super) async fn retire(
        self: Arc<Self>,
        entries: Vec<Arc<InstalledPlugin>>,
        _change_guard: OwnedMutexGuard<()>,
    ) {
        let retirement = Retirement::new(&self, &entries);
        if retirement.finish_calls().await {
            return retirement.stop_when_drained().await;
        }

        tracing::warn!(
            target: "nebula::service::instance::installed_plugin",
            service = %self.name,
            plugins = ?retirement.names(),
            "retired plugins keep running until their last call has finished"
        );
        task::spawn(self.retire_after_calls(entries).boxed());
    }

    /// Waits without the change lock, so that an endless stream does not block later changes. If the
    /// service stops first, it stops the plugins itself.
    async fn retire_after_calls(self: Arc<Self>, entries: Vec<Arc<InstalledPlugin>>) {
        while entries.iter().any(|entry| entry.is_started() && entry.in_flight.calls() > 0) {
            sleep(OVERDUE_POLL_INTERVAL).await;
        }

        let Ok(_change_guard) = self.lock_changes().await else { return };
        Retirement::new(&self, &entries).stop_when_drained().await;
    }
}

/// The wait that precedes the stop of some plugins of a running service.
pub(super) struct Retirement<'a> {
    instance: &'a Instance,
    entries: &'a [Arc<InstalledPlugin>],
    started_at: Instant,
}

impl<'a> Retirement<'a> {
    /// The caller must hold the change lock.
    pub(super) fn new(instance: &'a Instance, entries: &'a [Arc<InstalledPlugin>]) -> Self {
        Self { instance, entries, started_at: Instant::now() }
    }

    /// Closes the service, and waits for the calls of plugins that stay in its chain. The caller must
    /// resume the service, also after an error.
    ///
    /// This skips the `drained` hooks, because the service would be closed while they are polled,
    /// and its status gives a plugin no reason to finish its work.
    pub(super) async fn close_service(self) -> Result<(), LifecycleError> {
        let core = self.instance.core();
        core.begin_restart();
        self.wait_for_calls().await?;

        // A call that had found the service open may have begun on another thread since.
        core.suspend();
        self.set_plugins_closed(true);
        self.wait_for_calls().await.inspect_err(|_| self.set_plugins_closed(false))
    }

    /// Waits for the calls of plugins that have left the chain, and returns whether none is left.
    async fn finish_calls(&self) -> bool {
        self.set_plugins_closed(true);
        if self.entries.iter().any(|entry| entry.in_flight.streams() > 0) {
            self.instance.core().ask_streams_to_end();
        }

        // The wait skips the handlers that await a change, but these may use the plugins too.
        self.wait_for_calls().await.is_ok() && (self.own_handlers() == 0 || self.calls() == 0)
    }

    /// Polls the `drained` hooks of plugins without calls, and then stops the plugins.
    async fn stop_when_drained(&self) {
        let check = |timeout| {
            let started = self.entries.iter().filter(|entry| entry.is_started());
            self.instance.undrained(started.cloned().collect(), timeout)
        };
        if let Err(undrained) = poll_drain_hooks(|| self.time_left(), check).await {
            tracing::warn!(
                target: "nebula::service::instance::installed_plugin",
                service = %self.instance.name,
                plugins = ?self.names(),
                error = %LifecycleError::NotDrained(undrained),
                "stopping plugins with unfinished work"
            );
        }

        self.instance.stop_plugins(self.entries, HOOK_TIMEOUT).await;
        let mut plugin_set = self.instance.plugin_set.lock();
        plugin_set
            .retiring
            .retain(|other| !self.entries.iter().any(|entry| Arc::ptr_eq(entry, other)));
    }

    fn names(&self) -> Vec<&Arc<str>> {
        self.entries.iter().map(|entry| entry.name()).collect()
    }

    fn set_plugins_closed(&self, is_closed: bool) {
        self.entries.iter().for_each(|entry| entry.in_flight.set_closed(is_closed));
    }

    /// Waits for the calls in flight that do not wait for this retirement themselves.
    async fn wait_for_calls(&self) -> Result<(), LifecycleError> {
        loop {
            let calls = self.calls().saturating_sub(self.own_handlers());
            if calls == 0 {
                return Ok(());
            }
            if self.time_left().is_zero() {
                let calls = NotReady::new("calls", format!("{calls} running"));
                return Err(LifecycleError::NotDrained(vec![calls]));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn calls(&self) -> usize {
        self.entries.iter().map(|entry| entry.in_flight.calls()).max().unwrap_or(0)
    }

    /// The number of the service's own handlers that await a change.
    fn own_handlers(&self) -> usize {
        self.handlers().iter().filter(|handler| handler.is_own).count()
    }

    fn time_left(&self) -> Duration {
        self.time_limit().saturating_sub(self.started_at.elapsed())
    }

    fn handlers(&self) -> Vec<Arc<WaitingHandler>> {
        self.instance.waiting_handlers.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// The grace period, or less if a handler or the service's own stop waits for the change lock.
    fn time_limit(&self) -> Duration {
        use ServiceState::{Failed, Stopped, Stopping};
        if matches!(self.instance.status_cell.running(), Stopping | Stopped | Failed) {
            return Duration::ZERO;
        }

        let deadlines = self.handlers().into_iter().map(|handler| handler.wait_until);
        let limits = deadlines.map(|deadline| deadline.saturating_duration_since(self.started_at));
        limits.fold(self.instance.core().grace(), Duration::min)
    }
}
