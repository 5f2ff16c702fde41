//! Shuts a node down.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{Node, SharedNodeState};
use crate::client::outside::in_runtime;
use crate::client::runtime::CallingNode;
use crate::error::Error;
use crate::error::Result;
#[cfg(feature = "testing")]
use crate::service::instance::ServiceHandle;
use crate::service::runtime::ServingNode;

/// The minimum time for sending the replies of calls that have just ended.
const MIN_REPLY_TIME: Duration = Duration::from_millis(200);

/// The time that plugins have to stop after the grace period.
const PLUGIN_STOP_TIMEOUT: Duration = Duration::from_secs(5);

impl Node {
    /// Withdraws the services, refuses new calls, waits until the running ones have ended (at most
    /// for the grace period, see [`NodeBuilder::grace`](crate::NodeBuilder::grace)), leaves the
    /// cluster and stops. Calls of this node that finish in the background
    /// ([`Stragglers::Finish`](crate::Stragglers::Finish)) have the same time, and are cancelled
    /// after it.
    ///
    /// If this node has shared state that others lack, it first goes on until they have it: at most a minute,
    /// and 5 seconds without progress.
    ///
    /// # Errors
    ///
    /// Returns an error if calls are still running at the end of the grace period. The node has
    /// stopped anyway.
    pub async fn shutdown(&self) -> Result<()> {
        self.shutdown_boxed().await
    }

    // Boxed so that it is compiled once, in this crate, and not in each program that awaits it.
    fn shutdown_boxed(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(in_runtime(Some(Arc::clone(self.calls())), async move {
            let SharedNodeState { calls, server, .. } = &*self.shared;
            let ServingNode { services: managed, grace, .. } = &**server;
            let CallingNode { mesh, slots, follower, background, .. } = &**calls;
            crate::shared::hand_over(self).await;
            mesh.drain();
            // The draining status covers all services, so their withdrawal is not announced one by
            // one.
            let _held = mesh.hold_services();
            let managed = managed.close();
            let services = slots.all();
            services.iter().for_each(|served| served.close());
            // The plugins of a service stop as soon as its calls have ended.
            let stopping = managed
                .into_iter()
                .map(|service| tokio::spawn(async move { service.stop().await }.boxed()));
            let stopping = join_all(stopping.collect::<Vec<_>>());
            let idle = async {
                for served in &services {
                    served.idle().await;
                }
            };
            let over = Instant::now() + *grace;
            // Running handlers may still start background calls, so these are awaited after them.
            let ended = tokio::time::timeout_at(over, idle).await;
            background.finish(over).await;
            if tokio::time::timeout_at(over + PLUGIN_STOP_TIMEOUT, stopping).await.is_err() {
                tracing::warn!(
                    node = self.name(),
                    "the plugins of a service have not stopped in time"
                );
            }
            let left = over.saturating_duration_since(Instant::now());
            mesh.shutdown(left.max(MIN_REPLY_TIME)).await;
            calls.stopped.store(true, Ordering::SeqCst);
            follower.abort();
            self.shared.registry.clear();
            self.shared.extensions.clear();
            server.events.close();
            server.service_changed();
            ended.map_err(|_| {
                Error::msg(format!(
                    "calls on `{}` were still running after the grace period of {grace:?}: give it \
                 more with `.grace(..)`, or the methods a shorter timeout",
                    self.name(),
                ))
            })
        }))
    }

    /// Stops at once like a crash, without leaving the cluster.
    #[cfg(feature = "testing")]
    pub(crate) fn crash(&self) {
        let SharedNodeState { calls, server, .. } = &*self.shared;
        let CallingNode { mesh, slots, follower, background, .. } = &**calls;
        slots.all().iter().for_each(|served| served.close());
        mesh.abort();
        server.services.close().iter().for_each(ServiceHandle::abandon);
        background.stop();
        follower.abort();
    }
}
