//! Stops a node, either immediately or gracefully. A graceful shutdown has three phases:
//!
//! 1. *Drain*: withdraw the services, and reject new and queued calls as not executed.
//! 2. Wait for the running calls, for at most the grace period.
//! 3. *Leave*: tell the membership and the peers, wait for the peers to close their connections,
//!    and stop all tasks.
//!
//! A *lost peer* is one that has been unresponsive for seconds. Its streams and replies would hold
//! up phase 2, so `rpc/channel/lost_peer.rs` aborts them near the end of the grace period.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::wait::deadline_after;
use tokio::runtime::Handle;

use super::Mesh;
use super::base::Core;
use super::base::connections::Connections;
use super::base::local::LocalNode;
use super::base::tasks::LAST_PACKETS_TIMEOUT;
use crate::directory::NodeStatus;
use crate::join::local::peers::PublishedAddressFiles;
use crate::membership::MembershipInput;
use crate::wire::Message;

/// Minimum and maximum time for which a leaving node keeps rejecting calls. Within these bounds,
/// the period is two round trips.
const REJECTION_PERIOD: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(500));
/// Timeout for peers to receive the goodbye message during shutdown.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

impl Mesh {
    /// Returns whether the node has begun to shut down.
    pub fn is_draining(&self) -> bool {
        self.0.core.local.server.is_draining()
    }

    /// Withdraws the node's services and rejects new and queued calls as not executed. Running
    /// calls continue. This is the first half of [`shutdown`](Self::shutdown).
    pub fn drain(&self) {
        if self.0.core.local.server.drain() {
            self.0.publisher.update_record(|record| record.status = NodeStatus::Draining);
        }
    }

    /// Makes a draining node abort the streams and replies of lost peers once 90 % of `grace` have
    /// passed, so that its shutdown finishes in time. The earliest deadline applies.
    pub fn limit_wait_for_lost_peers(&self, grace: Duration) {
        self.0.core.local.server.limit_wait_for_lost_peers(deadline_after(grace / 10 * 9));
    }

    /// Whether the deadline of [`limit_wait_for_lost_peers`](Self::limit_wait_for_lost_peers) is
    /// still ahead, or not set.
    pub fn waits_for_lost_peers(&self) -> bool {
        self.0.core.local.server.waits_for_lost_peers()
    }

    /// Aborts the running handlers of other nodes' calls. None is polled again, and each caller
    /// learns that its call was aborted.
    pub fn abort_calls(&self) {
        self.0.core.connections.all_channels().iter().for_each(|channel| channel.abort_handlers());
        self.0.core.local.server.stopped.cancel();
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
            self.limit_wait_for_lost_peers(grace);

            let idle = async {
                self.0.core.local.server.idle().await;

                // Stay connected for a moment, to reject the calls that were sent before their
                // caller learned of the drain. The caller then knows that they did not run, which a
                // closed connection would leave unknown.
                let channels = self.0.core.connections.channels();
                let round_trip = channels.iter().map(|channel| channel.link.round_trip()).max();
                drop(channels);
                if let Some(round_trip) = round_trip {
                    let (shortest, longest) = REJECTION_PERIOD;
                    tokio::time::sleep((2 * round_trip).clamp(shortest, longest)).await;
                }
                self.0.core.local.server.idle().await;
            };

            let drained = tokio::time::timeout(grace, idle).await;
            if drained.is_err() && self.serving() > 0 {
                tracing::warn!(
                    target: "macula::mesh::shutdown",
                    calls = self.serving(),
                    "calls still running after the shutdown grace period"
                );
            }

            self.0.shutdown.leave(GOODBYE_TIMEOUT).await;
        })
    }

    /// Stops the node immediately, without draining or a goodbye message.
    ///
    /// Handlers running for other nodes are dropped at their next await. Connected peers still see
    /// their connections close, unless the network is disconnected first. To simulate a crash in a
    /// test, call `MemoryNetwork::unplug` with the node's address, then abort.
    pub fn abort(&self) {
        self.0.shutdown.abort();
    }
}

/// Stops the node, and releases the files that it holds while it runs.
pub(crate) struct Shutdown {
    local: Arc<LocalNode>,
    connections: Arc<Connections>,
    /// The lock on the key file.
    key_lock: Mutex<Option<File>>,
    /// The files through which other nodes on this machine find this node.
    address_files: Arc<PublishedAddressFiles>,
}

impl Shutdown {
    pub(crate) fn new(
        core: &Core,
        key_lock: Option<File>,
        address_files: Arc<PublishedAddressFiles>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            connections: core.connections.clone(),
            key_lock: Mutex::new(key_lock),
            address_files,
        })
    }

    /// Stops all tasks without notifying the cluster.
    pub(crate) fn abort(&self) {
        self.address_files.leave();
        *self.key_lock.lock() = None;

        self.local.server.drain();
        self.local.server.stopped.cancel();
        self.local.tasks.stop();
        self.local.endpoint.close();

        if let Some(thread) = self.local.tasks.io_thread() {
            let endpoint = self.local.endpoint.clone();
            thread.quit_after(async move {
                tokio::time::timeout(LAST_PACKETS_TIMEOUT, endpoint.drained())
                    .await
                    .discard("the peers time out instead");
            });
        }
    }

    /// Sends a goodbye message to the peers, and stops all tasks.
    async fn leave(&self, max_wait: Duration) {
        self.address_files.leave();
        // If the membership task has stopped, this node has already left.
        self.local.membership.ask(MembershipInput::Leave).await;

        let channels = self.connections.all_channels();
        for channel in &channels {
            // The peers close the connections after their last calls have been answered.
            channel.link.lane.push_if_open(&Message::Goodbye);
        }

        let closed = async {
            for channel in &channels {
                channel.link.closed.cancelled().await;
            }
        };
        tokio::time::timeout(max_wait, closed).await.discard("the other peers detect a lost node");

        self.local.server.stopped.cancel();
        self.local.tasks.stop();
        self.local.endpoint.close();

        // The peers have received the goodbye message. This waits for connections that were still
        // being established.
        tokio::time::timeout(LAST_PACKETS_TIMEOUT, self.local.endpoint.drained())
            .await
            .discard("the peers time out instead");

        tokio::time::timeout(max_wait, self.local.tasks.wait())
            .await
            .discard("a blocked thread cannot be stopped");
        if let Some(thread) = self.local.tasks.io_thread() {
            thread.shutdown(max_wait).await;
        }
        *self.key_lock.lock() = None;
    }
}
