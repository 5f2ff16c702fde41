//! Closes connections that were replaced, and those to nodes that have left.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::mesh::MeshInner;
use crate::rpc::channel::{Channel, TICK};

/// The time for which a replaced connection must be unused before it is closed.
const RETIREMENT: Duration = Duration::from_secs(2);
/// The time for the last replies of a node that left.
const LAST_REPLIES_TIME: Duration = Duration::from_secs(1);

impl MeshInner {
    /// Closes a replaced connection when no call uses it and no packet has arrived on it for a
    /// while. The peer may still use it, and its packets would be lost otherwise. A connection to a
    /// `former` generation of the peer is also closed as soon as it is silent. The peer sends on
    /// another connection, so the former process has ended, and its calls are lost.
    pub(super) fn retire(&self, channel: Arc<Channel>, former: bool) {
        if channel.link.is_closed() {
            return;
        }
        self.pool().retire(channel.clone());
        let since = Instant::now();
        self.spawn(async move {
            loop {
                tokio::select! {
                    () = tokio::time::sleep(TICK) => {}
                    () = channel.link.closed.cancelled() => return,
                }
                if former && channel.is_silent() {
                    return channel.link.close();
                }
                let unused = since.elapsed().min(channel.link.time_since_received()) >= RETIREMENT;
                if unused && channel.is_idle() {
                    return channel.end(false).await;
                }
            }
        });
    }

    /// Closes the connection to a node that has left or died, or that is reported to have done so.
    /// The goodbye may arrive before the last replies of the node, so this waits for them. If the
    /// node is alive after all, it may just have sent a request, whose caller must receive an
    /// error. A silent connection is closed at once.
    pub(in crate::mesh) fn close_after_replies(&self, channel: Arc<Channel>) {
        if channel.is_silent() {
            return channel.link.close();
        }
        self.pool().retire(channel.clone());
        self.spawn(async move {
            if timeout(LAST_REPLIES_TIME, channel.end(true)).await.is_err() {
                channel.link.close();
            }
        });
    }
}
