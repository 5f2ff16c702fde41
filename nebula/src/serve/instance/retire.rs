//! Retires plugins: waits for their calls, polls their `drained` hooks, and then stops them.
//!
//! A service that stops waits for all its calls at its gates, and then takes the same two steps. A
//! removal, a replacement or a restart waits only for the calls that pass through the plugin. These
//! get 90 % of the grace period, so that an endless stream leaves time for the hooks. A restart does
//! not poll `drained`.
//!
//! A retirement holds the change lock, so changes stay in order, and a service stops after its
//! retired plugins. A handler that waits for a change could therefore deadlock with a retirement.
//! Its own call is not waited for, and the wait ends in time for the handler to reply.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep};

use super::Instance;
use super::installed_plugin::InstalledPlugin;
use crate::contract::context::{OuterCall, current_service};
use crate::serve::plugin::Hooks;
use crate::serve::plugin::erased::HostedPlugin;
use crate::serve::supervisor::lifecycle::{
    LifecycleError, NotReady, ServiceState, poll_drain_hooks,
};

/// A retirement polls the counters, so that a call does not pay for a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a restart rejects remote calls at a time. Their callers wait or try another provider.
const QUIESCE_TIME: Duration = Duration::from_secs(1);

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

    /// Waits for a moment without calls, and suspends the service, for plugins that stay in its chain.
    ///
    /// This skips the `drained` hooks, because the service would be closed while they are polled,
    /// and its status gives a plugin no reason to finish its work.
    pub(super) async fn suspend_service(self) {
        self.quiesce_until_idle().await;
        self.instance.core().suspend();
        self.close_plugins();

        // A call may have begun on another thread in between.
        self.wait_for_calls(QUIESCE_TIME, Duration::ZERO).await;
        self.warn_of_unfinished_work(Vec::new());
    }

    fn close_plugins(&self) {
        self.entries.iter().for_each(|entry| entry.in_flight.set_closed(true));
    }

    /// Rejects remote calls periodically, because a steady load leaves no moment without calls.
    async fn quiesce_until_idle(&self) {
        // Unlike other calls, a stream has no deadline, so the service stays open meanwhile.
        let has_streams = || self.entries.iter().any(|entry| entry.in_flight.streams() > 0);
        self.wait_while(|| has_streams() && self.calls() > 0, QUIESCE_TIME).await;

        // Nor may a slow call close the service until it ends.
        loop {
            self.instance.core().quiesce();
            self.wait_for_calls(QUIESCE_TIME, Duration::ZERO).await;
            if self.calls() == 0 || !self.has_time(Duration::ZERO) {
                return;
            }

            self.instance.resume();
            self.wait_for_calls(3 * QUIESCE_TIME, QUIESCE_TIME).await;
        }
    }

    /// Waits for the calls and the `drained` hooks of plugins that have left the chain.
    pub(super) async fn drain(self) {
        self.close_plugins();
        self.wait_while(|| self.calls() > 0, Duration::ZERO).await;

        let time_left = || self.time_limit().saturating_sub(self.started_at.elapsed());
        let check = |timeout| {
            let started = self.entries.iter().filter(|entry| entry.is_started());
            self.instance.undrained(started.cloned().collect(), timeout)
        };
        let undrained = poll_drain_hooks(time_left, check).await.err().unwrap_or_default();
        self.warn_of_unfinished_work(undrained);
    }

    fn warn_of_unfinished_work(&self, mut unfinished: Vec<NotReady>) {
        if let calls @ 1.. = self.calls() {
            unfinished.push(NotReady::new("calls", format!("{calls} running")));
        }

        if !unfinished.is_empty() {
            tracing::warn!(
                target: "nebula::service::instance::installed_plugin",
                service = %self.instance.name,
                plugins = ?Vec::from_iter(self.entries.iter().map(|entry| entry.name())),
                error = %LifecycleError::NotDrained(unfinished),
                "stopping plugins with unfinished work"
            );
        }
    }

    /// Waits at most until `margin` before the end of the time for calls.
    async fn wait_while(&self, is_busy: impl Fn() -> bool, margin: Duration) {
        while is_busy() && self.has_time(margin) {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_calls(&self, timeout: Duration, margin: Duration) {
        let deadline = Instant::now() + timeout;
        self.wait_while(|| self.calls() > 0 && Instant::now() < deadline, margin).await;
    }

    fn has_time(&self, margin: Duration) -> bool {
        self.started_at.elapsed() + margin < self.time_limit() / 10 * 9
    }

    /// The calls in flight that do not wait for this retirement themselves.
    fn calls(&self) -> usize {
        let calls = self.entries.iter().map(|entry| entry.in_flight.calls()).max().unwrap_or(0);
        calls.saturating_sub(self.handlers().iter().filter(|handler| handler.is_own).count())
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
