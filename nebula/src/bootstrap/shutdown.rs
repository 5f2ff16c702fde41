//! Graceful shutdown of a node. It runs once, however many tasks wait for it. [`steps`] implements
//! its steps, and this module shares the one run and its result among the callers.

mod steps;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use crate::call::plan::calling_node::in_runtime;
use crate::contract::error::{Error, Result};
use crate::node::Node;
use crate::serve::serving_node::ServingNode;
use crate::serve::unfinished::ShutdownResult;

impl Node {
    /// Shuts the node down gracefully.
    ///
    /// The node stops admitting work, and gives the work in flight the [grace
    /// period](crate::NodeBuilder::grace): calls, streams, casts, actors, periodic runs, event
    /// handlers and jobs. Only when that work has finished or was aborted does the node stop its
    /// services, close its shared state and its locks, and leave the cluster. An endless stream must
    /// end when [`Context::closing`](crate::Context::closing) resolves.
    ///
    /// Until then, the work can call this node's services. A task that it has spawned needs a
    /// client `within` its context for that. Subscriptions end immediately, and no service can
    /// start. A global singleton closes immediately if there are other nodes, so that a standby can
    /// take over.
    ///
    /// [Keyed](crate::keyed) services are drained first, within the same grace period, so that
    /// `on_leave` can still make calls and publish events. Meanwhile, a hub hands its leaves over.
    /// If no other node provides a keyed service, work in flight activates its actors here again.
    /// Their `on_leave` then runs after that work, when other nodes may have stopped, and a save
    /// that fails there does not fail the shutdown.
    ///
    /// On a voter that the majority needs, `mesh().is_draining()` stays false until the work has
    /// ended, so let the work watch [`remaining_grace`](Self::remaining_grace) instead.
    ///
    /// If this node has shared state that other nodes lack, it first waits for that state to
    /// replicate: at most a minute, or 5 seconds without progress. Once its services have stopped,
    /// it rejects further writes, and hands over or saves the rest, for at most another minute.
    ///
    /// Calls, streams and casts are aborted after the grace period. Actors, periodic runs and event
    /// handlers that remain 5 s later are aborted at their next await, and hooks and child tasks
    /// after another 2 s. So none runs after this method has returned, unless it blocks its thread.
    ///
    /// # Errors
    ///
    /// Returns an error if calls are still running, streams are open, or actors remain, at the end
    /// of the grace period. The node has stopped anyway.
    ///
    /// The error also lists aborted periodic runs and event handlers, stop hooks that failed or timed
    /// out, cancelled background calls, unsent events, and shared state that another replica or the
    /// disk should have taken.
    ///
    /// A node shuts down once. Concurrent calls return the same result, and later ones `Ok`.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the shutdown continues even if the future is dropped.
    pub async fn shutdown(&self) -> Result<()> {
        SpawnOnDrop::new(self.runtime(), self.clone().shutdown_boxed()).or_report(log_error).await
    }

    /// The time that work in flight has to finish if the node stops now: the [grace
    /// period](crate::NodeBuilder::grace), or what is left of it during a shutdown.
    pub fn remaining_grace(&self) -> Duration {
        let ServingNode { grace, grace_deadline, .. } = &**self.server();
        grace_deadline.get().map_or(*grace, |end| end.saturating_duration_since(Instant::now()))
    }

    /// Whether the shutdown rejects new work. With a voter, that starts before the mesh drains.
    pub(crate) fn has_stopped_admitting(&self) -> bool {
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

    /// Whether a graceful shutdown has stopped the node. Unlike `has_stopped`, this is false after
    /// a simulated crash.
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

    /// Returns the future of the running shutdown, or a new future if none is running. After a
    /// finished shutdown, the new future only returns the stored result.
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

        // Concurrent callers share one run. The node keeps it weakly, because the run holds the
        // node.
        let mut running = self.server().unfinished.shutdown.lock();
        let shutdown = running.as_ref().and_then(WeakShared::upgrade);
        let shutdown = shutdown.unwrap_or_else(|| run.boxed().shared());
        *running = shutdown.downgrade();
        shutdown
    }

    fn stop_gracefully(self) -> BoxFuture<'static, Result<()>> {
        let calling_node = Arc::clone(self.calling_node());
        Box::pin(in_runtime(Some(calling_node), async move { steps::run(&self).await }))
    }

    /// Simulates a crash: stops immediately, without leaving the cluster.
    #[cfg(feature = "testing")]
    pub(crate) fn crash(&self) {
        let (calling_node, server) = (self.calling_node(), self.server());
        calling_node.slots.all().iter().for_each(|served| served.close());
        self.mesh().abort();
        server.leases.abort();

        for service in server.services.close() {
            service.abandon();
            // The stop hooks of features may refer to the node, which would then never be freed.
            if !crate::contract::info::is_application_service(service.name()) {
                server.services.release(service.name());
            }
        }

        calling_node.background.stop();
        server.unfinished.application_stopped.cancel();
        calling_node.stopped.store(true, std::sync::atomic::Ordering::SeqCst);
        calling_node.refresh_task.abort();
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
