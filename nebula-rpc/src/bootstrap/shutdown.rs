//! Graceful shutdown of a node.
//!
//! Any handler may call any local service, so no service of the application closes before all
//! admitted work has finished. Until then, those services accept only nested local calls.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared, join_all};
use macula::sync::Mutex;
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::discard::Discard as _;
use nebula_util::wait::deadline_after;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::client::calling_node::{CallingNode, in_runtime};
use crate::contract::is_application_service;
use crate::error::{Error, Result};
use crate::node::feature::{FinalCheck, Stage};
use crate::node::{Node, SharedNodeState};
use crate::service::instance::{ServiceError, ServiceHandle};
use crate::service::serving_node::ServingNode;
use crate::service::unfinished::ShutdownResult;

/// The minimum time for flushing the replies of calls that have just finished.
const MIN_REPLY_FLUSH_TIME: Duration = Duration::from_millis(200);

/// The part of the grace period that other services get even if keyed services have used it up.
const MIN_GRACE_LEFT: Duration = Duration::from_secs(2);

/// The time that plugins have to stop after the grace period.
const PLUGIN_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// After that, the time for the services that have waited for the aborted code.
const FINAL_HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for aborted code, which may block its thread and never exit.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    /// Shuts the node down gracefully.
    ///
    /// Withdraws the services, rejects new calls, waits for in-flight calls (at most for the grace
    /// period, see [`NodeBuilder::grace`](crate::NodeBuilder::grace)), leaves the cluster and
    /// stops. Outgoing calls that finish in the background
    /// ([`Stragglers::Finish`](crate::Stragglers::Finish)) get the same grace period, and are then
    /// cancelled.
    ///
    /// For the first 90 % of the grace period, handlers, queue group workers and periodic jobs in
    /// flight can still call this node's services. A task that they have spawned needs a client
    /// `within` their context for that. A global singleton closes immediately if there are other
    /// nodes, so that a standby can take over.
    ///
    /// [Keyed](crate::keyed) services are drained first, within the same grace period, so that
    /// `on_leave` can still make calls and publish events. Meanwhile, a hub hands its leaves over.
    ///
    /// If this node has shared state that other nodes lack, it first waits for that state to
    /// replicate: at most a minute, or 5 seconds without progress. Once its services have stopped,
    /// it rejects further writes, and hands over or saves the rest, for at most another minute.
    ///
    /// Actors and event handlers that remain 5 s after the grace period are aborted at their next
    /// await, and hooks and child tasks 2 s later. So none runs after this method has returned,
    /// unless it blocks its thread. Before [`V0_1_4`](crate::BehaviorVersion::V0_1_4), only actors
    /// and the handlers of calls are aborted.
    ///
    /// # Errors
    ///
    /// Returns an error if calls are still running, or actors remain, at the end of the grace
    /// period. The node has stopped anyway.
    ///
    /// From `V0_1_4` on, the error also lists stop hooks that failed or timed out, cancelled
    /// background calls, unsent events, and shared state that another replica or the disk should
    /// have taken. Earlier versions only log them.
    ///
    /// A node shuts down once. Concurrent calls return the same result, and later ones `Ok`.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the shutdown continues even if the future is dropped.
    pub async fn shutdown(&self) -> Result<()> {
        SpawnOnDrop::new(self.runtime(), self.clone().shutdown_boxed()).or_report(log_error).await
    }

    /// The time that work in flight has to finish if it is told to stop now: the [grace
    /// period](crate::NodeBuilder::grace), or what is left of it during a shutdown.
    pub fn remaining_grace(&self) -> Duration {
        let ServingNode { grace, grace_deadline, .. } = &**self.server();
        grace_deadline.get().map_or(*grace, |end| end.saturating_duration_since(Instant::now()))
    }

    /// Whether the shutdown rejects new work. With a voter, that starts before the mesh drains.
    #[doc(hidden)]
    pub fn has_stopped_admitting(&self) -> bool {
        self.server().grace_deadline.get().is_some() || self.mesh().is_draining()
    }

    // Boxed so that it is compiled once, in this crate, and not in each program that awaits it.
    pub(super) fn shutdown_boxed(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let is_repeated = self.has_shut_down();
            let result = self.shutdown_once().await;
            if is_repeated { Ok(()) } else { result }
        })
    }

    /// False for a node that a simulated crash has stopped.
    pub(super) fn has_shut_down(&self) -> bool {
        self.has_stopped() && self.server().unfinished.shutdown.lock().is_some()
    }

    /// Begins the shutdown unless it has begun, and returns its result.
    pub(super) async fn shutdown_once(&self) -> Result<()> {
        self.shared_shutdown().await.map_err(|error| {
            // The first waiter gets the error with its source, and the others its text.
            let mut error = error.lock();
            let copy = Error::from_display(&*error);
            std::mem::replace(&mut *error, copy)
        })
    }

    fn shared_shutdown(&self) -> Shared<BoxFuture<'static, ShutdownResult>> {
        let node = self.clone();
        let run = async move {
            let stored = &node.server().unfinished.shutdown_result;
            if let Some(result) = stored.get() {
                return result.clone();
            }
            let result = node.clone().stop_gracefully().await;
            stored.get_or_init(|| result.map_err(Mutex::new).map_err(Arc::new)).clone()
        };
        let mut running = self.server().unfinished.shutdown.lock();
        let shutdown = running.as_ref().and_then(WeakShared::upgrade);
        let shutdown = shutdown.unwrap_or_else(|| run.boxed().shared());
        *running = shutdown.downgrade();
        shutdown
    }

    fn stop_gracefully(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(in_runtime(Some(Arc::clone(self.calling_node())), async move {
            let SharedNodeState { calling_node, server, .. } = &**self.shared;
            let ServingNode { services: managed, grace, unfinished, .. } = &**server;
            let CallingNode { mesh, slots, refresh_task, background, .. } = &**calling_node;
            let started_at = Instant::now();
            let mut checks = self.stop_features(Stage::HandOver { grace: *grace }).await;
            let grace_left =
                grace.saturating_sub(started_at.elapsed()).max(MIN_GRACE_LEFT.min(*grace));
            checks.extend(self.stop_features(Stage::Replicate).await);

            // The last tenth of the grace period is for the drain hooks of plugins.
            let deadline = deadline_after(grace_left);
            let work_deadline = deadline_after(grace_left / 10 * 9);
            server.grace_deadline.get_or_init(|| deadline);
            self.stop_features(Stage::DelayDrain { deadline: work_deadline }).await;

            mesh.drain();
            mesh.limit_wait_for_lost_peers(self.remaining_grace());
            // The draining status covers all services, so their withdrawal is not announced one by
            // one.
            let _announcement_hold = mesh.hold_services();
            let managed = managed.close();
            let services = slots.all();
            self.restrict_to_nested_calls();
            for served in &services {
                if !served.is_restricted_to_nested() {
                    served.close();
                }
            }
            // The plugins of a service stop once it is closed and its calls have finished.
            let stop = |service: &ServiceHandle| {
                let owned = service.clone();
                (service.clone(), tokio::spawn(async move { owned.stop().await }.boxed()))
            };
            let mut stopping = Vec::from_iter(managed.iter().map(stop));
            drop(managed);
            let work_time = work_deadline.saturating_duration_since(Instant::now());
            self.admitted_work_finished(work_time).await;
            services.iter().for_each(|served| served.close());
            let idle = async {
                for served in &services {
                    served.idle().await;
                }
            };
            // Running handlers may still start background calls, so wait for the handlers first.
            let drained = timeout_at(deadline, idle).await;
            if let calls @ 1.. = background.finish(deadline).await {
                unfinished.report(format!("cancelled {calls} casts or other background calls"));
            }
            wait_until_stopped(&mut stopping, deadline + PLUGIN_STOP_TIMEOUT).await;
            let mut errors = Vec::from_iter(checks.into_iter().filter_map(|check| check()));
            self.abort_services(stopping).await;
            let checks = self.stop_features(Stage::Close).await;
            errors.extend(checks.into_iter().filter_map(|check| check()));
            let remaining = deadline.saturating_duration_since(Instant::now());
            mesh.shutdown(remaining.max(MIN_REPLY_FLUSH_TIME)).await;
            unfinished.tasks.close();
            let exited = async {
                unfinished.tasks.wait().await;
                join_all(services.iter().map(|served| served.idle())).await;
            };
            if tokio::time::timeout(ABORT_TIMEOUT, exited).await.is_err() {
                unfinished
                    .report("a handler blocks its thread, or its local caller does not poll it");
            }
            calling_node.stopped.store(true, Ordering::SeqCst);
            refresh_task.abort();
            self.shared.registry.clear();
            self.shared.extensions.clear();
            server.events.close();
            server.service_changed();
            if drained.is_err() {
                let message = format!(
                    "calls on `{}` were still in flight after the grace period of {grace:?}; \
                     increase it with `.grace(..)`, or shorten the method timeouts",
                    self.name(),
                );
                errors.insert(0, Error::msg(message));
            }
            self.shutdown_result(errors)
        }))
    }

    /// Aborts the application's code, and then the services that still do not stop.
    async fn abort_services(&self, mut stopping: Vec<StoppingService>) {
        let server = self.server();
        server.unfinished.aborted.cancel();
        let mut is_handing_over = true;
        while is_handing_over && !stopping.is_empty() {
            is_handing_over = !server.unfinished.handovers.is_empty();
            wait_until_stopped(&mut stopping, deadline_after(FINAL_HANDOVER_TIMEOUT)).await;
            is_handing_over |= !server.unfinished.handovers.is_empty();
        }
        for (service, _) in &stopping {
            tracing::warn!(
                target: "nebula::node::shutdown",
                node = self.name(),
                service = service.name(),
                "timed out waiting for a service's plugins to stop"
            );
            let plugin = service.stopping_plugin().map(|name| format!(", in the plugin `{name}`"));
            let (name, plugin) = (service.name(), plugin.unwrap_or_default());
            server.unfinished.report(format!("timed out stopping `{name}`{plugin}"));
        }
        if self.behavior().shutdown_aborts_unfinished_work {
            for (service, _) in &stopping {
                service.abandon();
                server.services.release(service.name());
            }
            wait_until_stopped(&mut stopping, deadline_after(ABORT_TIMEOUT)).await;
        }
    }

    fn shutdown_result(&self, errors: Vec<Error>) -> Result<()> {
        let failures = self.server().unfinished.failures();
        let is_clean = failures.is_empty() && errors.len() <= 1;
        if is_clean || !self.behavior().shutdown_reports_unfinished_work {
            return errors.into_iter().next().map_or(Ok(()), Err);
        }
        let all = Vec::from_iter(errors.iter().map(ToString::to_string).chain(failures));
        let name = self.name();
        Err(Error::msg(format!("`{name}` stopped with unfinished work: {}", all.join(". Also: "))))
    }

    async fn stop_features(&self, stage: Stage) -> Vec<FinalCheck> {
        let parts = Vec::from_iter(self.features().filter_map(|it| it.stop(self, stage)));
        join_all(parts).await.into_iter().flatten().collect()
    }

    /// Withdraws the application's services, while nebula's own keep serving.
    pub(crate) fn stop_admitting(&self) {
        self.restrict_to_nested_calls();
        for served in self.calling_node().slots.all() {
            let is_application = is_application_service(served.info().service_name());
            if is_application && !served.is_restricted_to_nested() {
                served.close();
            }
        }
    }

    pub(crate) fn restrict_to_nested_calls(&self) {
        let _announcement_hold = self.mesh().hold_services();
        for service in self.local_services() {
            if is_application_service(service.name()) && !self.may_have_standby(&service) {
                service.restrict_to_admitted_work();
            }
        }
    }

    /// Whether this is a singleton for which another node may be waiting.
    fn may_have_standby(&self, service: &ServiceHandle) -> bool {
        service.is_elected()
            && self.served(service.name()).is_some_and(|served| served.info().is_global())
            && self.mesh().view().nodes().len() > 1
    }

    /// Waits up to `limit` until the application's services are idle at the same time.
    pub(crate) async fn admitted_work_finished(&self, limit: Duration) {
        let mut services = self.calling_node().slots.all();
        services.retain(|it| is_application_service(it.info().service_name()));
        let finished = async {
            loop {
                self.server().admitted.close_and_wait().await;
                self.stop_features(Stage::FinishWork).await;
                let Some(busy) = services.iter().find(|served| served.load() > 0) else { break };
                busy.idle().await;
                tokio::task::coop::consume_budget().await;
            }
        };
        timeout_at(deadline_after(limit), finished)
            .await
            .discard("the shutdown reports what remains");
    }

    /// Simulates a crash: stops immediately, without leaving the cluster.
    #[cfg(feature = "testing")]
    pub(crate) fn crash(&self) {
        let SharedNodeState { calling_node, server, .. } = &**self.shared;
        let CallingNode { mesh, slots, refresh_task, background, .. } = &**calling_node;
        slots.all().iter().for_each(|served| served.close());
        mesh.abort();
        for service in server.services.close() {
            service.abandon();
            // The stop hooks of features may refer to the node, which would then never be freed.
            if !is_application_service(service.name()) {
                server.services.release(service.name());
            }
        }
        background.stop();
        server.unfinished.aborted.cancel();
        calling_node.stopped.store(true, Ordering::SeqCst);
        refresh_task.abort();
        // No stop hook runs, so the tasks that wait for the node to stop are woken here.
        self.features().for_each(|feature| feature.abort(self));
        server.events.close();
        server.service_changed();
    }
}

type StoppingService = (ServiceHandle, JoinHandle<Result<(), ServiceError>>);

/// Removes the services that stop before the deadline. Each reports its own failures.
async fn wait_until_stopped(stopping: &mut Vec<StoppingService>, deadline: Instant) {
    for (service, mut task) in std::mem::take(stopping) {
        if timeout_at(deadline, &mut task).await.is_err() {
            stopping.push((service, task));
        }
    }
}

/// Logs the error of a shutdown whose future was dropped.
fn log_error(stopped: Result<()>) {
    if let Err(error) = stopped {
        tracing::warn!(target: "nebula::node::shutdown", %error, "shutdown was not graceful");
    }
}
