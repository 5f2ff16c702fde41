//! Graceful shutdown of a node, on request or on a termination signal.
//!
//! Any handler may call any local service, so no service of the application closes before all
//! admitted work has finished. Until then, those services accept only nested local calls.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nebula_util::discard::Discard as _;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::wait::deadline_after;
use tokio::select;
use tokio::time::Instant;

use crate::client::calling_node::{CallingNode, in_runtime};
use crate::contract::is_application_service;
use crate::error::{Error, Result};
use crate::node::feature::{FinalCheck, Stage};
use crate::node::signals::nth_signal;
use crate::node::{Node, SharedNodeState};
use crate::service::instance::ServiceHandle;
use crate::service::serving_node::ServingNode;

/// The minimum time for flushing the replies of calls that have just finished.
const MIN_REPLY_FLUSH_TIME: Duration = Duration::from_millis(200);

/// The part of the grace period that other services get even if keyed services have used it up.
const MIN_GRACE_LEFT: Duration = Duration::from_secs(2);

/// The time that plugins have to stop after the grace period.
const PLUGIN_STOP_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// replicate: at most a minute, or 5 seconds without progress.
    ///
    /// # Errors
    ///
    /// Returns an error if calls are still running, or actors remain, at the end of the grace
    /// period. The node has stopped anyway.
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

    // Boxed so that it is compiled once, in this crate, and not in each program that awaits it.
    pub(super) fn shutdown_boxed(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(in_runtime(Some(Arc::clone(self.calling_node())), async move {
            let SharedNodeState { calling_node, server, .. } = &**self.shared;
            let ServingNode { services: managed, grace, .. } = &**server;
            let CallingNode { mesh, slots, refresh_task, background, .. } = &**calling_node;
            let started_at = Instant::now();
            let mut checks = self.stop_features(Stage::HandOver { grace: *grace }).await;
            let grace_left =
                grace.saturating_sub(started_at.elapsed()).max(MIN_GRACE_LEFT.min(*grace));
            checks.extend(self.stop_features(Stage::Replicate).await);
            let deadline = deadline_after(grace_left);
            server.grace_deadline.get_or_init(|| deadline);
            mesh.drain();
            mesh.limit_wait_for_lost_peers(grace_left);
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
            let stopping = managed
                .into_iter()
                .map(|service| tokio::spawn(async move { service.stop().await }.boxed()));
            let stopping: Vec<_> = stopping.collect();
            let stopping = async {
                for task in stopping {
                    drop(task.await);
                }
            };
            // The rest of the grace period is for the drain hooks of plugins.
            self.admitted_work_finished(grace_left / 10 * 9).await;
            services.iter().for_each(|served| served.close());
            let idle = async {
                for served in &services {
                    served.idle().await;
                }
            };
            // Running handlers may still start background calls, so wait for the handlers first.
            let drained = tokio::time::timeout_at(deadline, idle).await;
            background.finish(deadline).await;
            if tokio::time::timeout_at(deadline + PLUGIN_STOP_TIMEOUT, stopping).await.is_err() {
                tracing::warn!(
                    target: "nebula::node::shutdown",
                    node = self.name(),
                    "timed out waiting for a service's plugins to stop"
                );
            }
            checks.extend(self.stop_features(Stage::Close).await);
            let errors = Vec::from_iter(checks.into_iter().filter_map(|check| check()));
            let remaining = deadline.saturating_duration_since(Instant::now());
            mesh.shutdown(remaining.max(MIN_REPLY_FLUSH_TIME)).await;
            calling_node.stopped.store(true, Ordering::SeqCst);
            refresh_task.abort();
            self.shared.registry.clear();
            self.shared.extensions.clear();
            server.events.close();
            server.service_changed();
            if let Some(error) = errors.into_iter().next().filter(|_| drained.is_ok()) {
                return Err(error);
            }
            drained.map_err(|_| {
                Error::msg(format!(
                    "calls on `{}` were still in flight after the grace period of {grace:?}; \
                     increase it with `.grace(..)`, or shorten the method timeouts",
                    self.name(),
                ))
            })
        }))
    }

    async fn stop_features(&self, stage: Stage) -> Vec<FinalCheck> {
        let parts = Vec::from_iter(self.features().filter_map(|it| it.stop(self, stage)));
        join_all(parts).await.into_iter().flatten().collect()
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
        tokio::time::timeout_at(deadline_after(limit), finished).await.discard("the shutdown reports what remains");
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
        calling_node.stopped.store(true, Ordering::SeqCst);
        refresh_task.abort();
        // No stop hook runs, so the tasks that wait for the node to stop are woken here.
        self.features().for_each(|feature| feature.abort(self));
        server.events.close();
        server.service_changed();
    }
}

/// Logs the error of a shutdown whose future was dropped.
fn log_error(stopped: Result<()>) {
    if let Err(error) = stopped {
        tracing::warn!(target: "nebula::node::shutdown", %error, "shutdown was not graceful");
    }
}

impl Node {
    /// Runs until ctrl-c or SIGTERM, then [shuts down](Self::shutdown) gracefully, so that no call
    /// fails.
    ///
    /// `docker stop`, Kubernetes and systemd send SIGTERM. A second signal exits the process
    /// immediately, with status 130 (ctrl-c) or 143 (SIGTERM) and without running destructors. This
    /// method also returns if the node is shut down by other means.
    ///
    /// A signal that arrives before this call terminates the process as usual. PID 1 in a container
    /// is not terminated, so in that case the node buffers signals for this call from
    /// [`start`](crate::NodeBuilder::start) onwards.
    ///
    /// On Windows, ctrl-break counts as ctrl-c. Closing the console counts as SIGTERM, but Windows
    /// kills the process about 5 s later. The same applies to a system shutdown, which Windows does
    /// not report to every program.
    ///
    /// ```no_run
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Clock { #[api] async fn ticks(&self) -> u8; }
    /// # struct Wall;
    /// # impl Clock for Wall { async fn ticks(&self) -> u8 { 7 } }
    /// #[tokio::main]
    /// async fn main() -> nebula::Result<()> {
    ///     let node = Node::builder("clock").serve(Wall).start().await?;
    ///     node.run_until_signal().await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an error if signals cannot be received, and the errors of
    /// [`shutdown`](Self::shutdown).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before the signal has no effect. A shutdown that has begun continues.
    pub async fn run_until_signal(&self) -> Result<()> {
        self.until_signal().await?;
        if self.has_stopped() { Ok(()) } else { self.shutdown().await }
    }

    /// Waits for ctrl-c or SIGTERM, or until the node is shut down by other means.
    ///
    /// Use it to stop something else first, such as an HTTP server whose requests still need the
    /// node. Afterwards, a second signal exits the process immediately. Several tasks may wait, and
    /// once the signal has arrived, this method returns immediately.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns an error if signals cannot be received.
    pub async fn until_signal(&self) -> Result<()> {
        let mut signals = self.shared.signals.watch()?;
        let node = self.name();
        select! {
            Some((name, _)) = nth_signal(&mut signals, 0) => {
                tracing::info!(
                    target: "nebula::node::shutdown",
                    node,
                    "received {name}; shutting down gracefully (a second signal exits immediately)"
                );
            }
            () = self.stopped() => return Ok(()),
        }
        let node = node.to_owned();
        tokio::spawn(async move {
            let Some((name, status)) = nth_signal(&mut signals, 1).await else { return };
            tracing::warn!(
                target: "nebula::node::shutdown",
                node,
                "received a second signal ({name}); aborting in-flight calls"
            );
            // Exit directly: a runtime shutdown would wait for handlers that block their threads.
            std::process::exit(status)
        });
        Ok(())
    }

    /// Resolves when the node has been shut down.
    async fn stopped(&self) {
        let mut changes = self.watch_local_services();
        while !self.has_stopped() && changes.changed().await.is_ok() {}
    }
}
