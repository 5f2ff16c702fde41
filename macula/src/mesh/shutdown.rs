//! Stops a node, either immediately or gracefully. A graceful shutdown rejects new calls and
//! finishes those in flight.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nebula_util::cancel::SpawnOnDrop;
use tokio::runtime::Handle;

use super::{Mesh, MeshInner};
use crate::directory::NodeStatus;
use crate::membership::MembershipInput;
use crate::wire::Message;

/// Minimum and maximum time for which a leaving node keeps rejecting calls. Within these bounds,
/// the period is two round trips.
const REJECTION_PERIOD: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(500));
/// Timeout for peers to receive the goodbye message during shutdown.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for flushing the last packets of closed connections.
pub(super) const LAST_PACKETS_TIMEOUT: Duration = Duration::from_millis(100);

impl Mesh {
    /// Returns whether the node has begun to shut down.
    pub fn is_draining(&self) -> bool {
        self.0.server.is_draining()
    }

    /// Withdraws the node's services and rejects new and queued calls as not executed. Running
    /// calls continue. This is the first half of [`shutdown`](Self::shutdown).
    pub fn drain(&self) {
        if self.0.server.drain() {
            self.0.update_record(|record| record.status = NodeStatus::Draining);
        }
    }

    /// Shuts the node down gracefully: drains it, waits up to `grace` for running calls from other
    /// nodes, sends a goodbye message to the peers and closes all connections. A second call to
    /// `shutdown` waits for the first to finish.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the shutdown continues even if the future is dropped.
    pub async fn shutdown(&self, grace: Duration) {
        SpawnOnDrop::new(&Handle::current(), self.clone().shutdown_boxed(grace)).await;
    }

    fn shutdown_boxed(self, grace: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.drain();
            let idle = async {
                self.0.server.idle().await;
                // Reject calls that were sent before their caller learned of the drain, so that the
                // caller knows they did not run. A closed connection would leave that unknown.
                let trip = self.0.channels().iter().map(|channel| channel.link.round_trip()).max();
                if let Some(trip) = trip {
                    tokio::time::sleep((2 * trip).clamp(REJECTION_PERIOD.0, REJECTION_PERIOD.1))
                        .await;
                }
                self.0.server.idle().await;
            };
            let ended = tokio::time::timeout(grace, idle).await;
            if ended.is_err() && self.serving() > 0 {
                tracing::warn!(
                    target: "macula::mesh::shutdown",
                    calls = self.serving(),
                    "calls still running after the shutdown grace period"
                );
            }
            self.0.leave(GOODBYE_TIMEOUT).await;
        })
    }

    /// Stops the node immediately, without draining or a goodbye message.
    ///
    /// Handlers running for other nodes are dropped at their next await. Connected peers still see
    /// their connections close, unless the network is disconnected first. To simulate a crash in a
    /// test, call [`MemoryNetwork::unplug`](crate::MemoryNetwork::unplug) with the node's address,
    /// then abort.
    pub fn abort(&self) {
        self.0.abort();
    }
}

impl MeshInner {
    /// Stops all tasks without notifying the cluster.
    pub(crate) fn abort(&self) {
        self.published.leave();
        *self.key_lock.lock() = None;
        self.server.drain();
        self.stop.cancel();
        self.tasks.close();
        self.endpoint.close();
        if let Some(thread) = &self.io {
            let endpoint = self.endpoint.clone();
            thread.quit_after(async move {
                let _ = tokio::time::timeout(LAST_PACKETS_TIMEOUT, endpoint.drained()).await;
            });
        }
    }

    /// Sends a goodbye message to the peers, and stops all tasks.
    pub(crate) async fn leave(&self, max_wait: Duration) {
        self.published.leave();
        // If the membership task has stopped, this node has already left.
        self.membership.ask(MembershipInput::Leave).await;
        let channels = self.all_channels();
        for channel in &channels {
            // The peers close the connections after their last calls have been answered.
            let _ = channel.link.lane.push(&Message::Goodbye);
        }
        let closed = async {
            for channel in &channels {
                channel.link.closed.cancelled().await;
            }
        };
        let _ = tokio::time::timeout(max_wait, closed).await;
        self.stop.cancel();
        self.tasks.close();
        self.endpoint.close();
        // The peers have received the goodbye message. This waits for connections that were still
        // being established.
        let _ = tokio::time::timeout(LAST_PACKETS_TIMEOUT, self.endpoint.drained()).await;
        let _ = tokio::time::timeout(max_wait, self.tasks.wait()).await;
        if let Some(thread) = &self.io {
            thread.end(max_wait).await;
        }
        *self.key_lock.lock() = None;
    }
}
