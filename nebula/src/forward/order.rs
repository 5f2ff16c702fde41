//! The waits of a forwarded cast or call to an actor: for the earlier calls of its key, and for
//! capacity.

use std::future::poll_fn;

use macula::identity::NodeId;
use macula::rpc::{Phase, RpcError};
use tokio::time::timeout_at;

use super::ForwardedCall;

impl ForwardedCall<'_> {
    /// Waits until the previous call of the key has left, and the hop has admitted this one.
    pub(super) async fn admit(&self) -> Result<(), RpcError> {
        let admit = async {
            if let Some(ticket) = &self.ticket {
                poll_fn(|cx| ticket.poll_previous_sent(cx)).await;
            }
            self.hop.admit(self.is_cast).await
        };
        self.wait_in_queue(admit).await?.map_err(|retry_after| RpcError::Overloaded { retry_after })
    }

    /// Waits until a request to `node` cannot overtake an earlier call of the key.
    pub(super) async fn wait_for_turn(&self, node: NodeId) -> Result<(), RpcError> {
        let Some(ticket) = &self.ticket else { return Ok(()) };
        self.wait_in_queue(poll_fn(|cx| ticket.poll_may_send(node, None, cx))).await
    }

    async fn wait_in_queue<T>(&self, event: impl Future<Output = T>) -> Result<T, RpcError> {
        let output = timeout_at(self.incoming.lease.deadline(), event).await;
        output.map_err(|_| RpcError::Deadline { phase: Phase::Queue })
    }
}
