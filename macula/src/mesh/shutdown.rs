//! Shuts a node down in order: it refuses new calls, and finishes those that run.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Mesh;
use crate::directory::NodeStatus;

/// The shortest and the longest time for which a node that leaves still refuses calls. In between
/// it is two round trips.
const REFUSAL_TIME: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));
/// The time that shutdown waits for peers to receive the goodbye message.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

impl Mesh {
    /// Returns whether the node has begun to shut down.
    pub fn is_draining(&self) -> bool {
        self.0.server.is_draining()
    }

    /// Withdraws the services of the node and refuses new and queued calls as not executed. Running
    /// calls continue. This is the first half of [`shutdown`](Self::shutdown).
    pub fn drain(&self) {
        if self.0.server.drain() {
            self.0.update_record(|record| record.status = NodeStatus::Draining);
        }
    }

    /// Drains the node, waits up to `grace` for the calls of other nodes that run here, sends a
    /// goodbye message to the peers and closes all connections. A second call waits for the first.
    pub async fn shutdown(&self, grace: Duration) {
        self.shutdown_boxed(grace).await;
    }

    fn shutdown_boxed(&self, grace: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.drain();
            let idle = async {
                self.0.server.idle().await;
                // A call that was sent before its caller learned of the drain is refused, so the
                // caller knows that it did not run. After a closed connection it could not know.
                let trip = self.0.channels().iter().map(|channel| channel.link.round_trip()).max();
                if let Some(trip) = trip {
                    tokio::time::sleep((2 * trip).clamp(REFUSAL_TIME.0, REFUSAL_TIME.1)).await;
                }
                self.0.server.idle().await;
            };
            let ended = tokio::time::timeout(grace, idle).await;
            if ended.is_err() && self.serving() > 0 {
                tracing::warn!(
                    calls = self.serving(),
                    "calls were still running after the grace period"
                );
            }
            self.0.leave(GOODBYE_TIMEOUT).await;
        })
    }
}
