//! The waits of a forwarded call to an actor: for the earlier calls of its key, and for capacity.

use std::future::poll_fn;

use macula::identity::NodeId;
use macula::rpc::{Phase, RpcError};
use tokio::time::timeout_at;

use super::ForwardedCall;
use crate::call::plan::cast_deadline::keep_cast_alive;
use crate::contract::fields::CastTerms;

impl ForwardedCall<'_> {
    /// Waits until the previous call of the key has left, and the hop has admitted this one.
    pub(super) async fn admit(&self) -> Result<(), RpcError> {
        let Some(ticket) = &self.ticket else { return Ok(()) };
        let admit = async {
            poll_fn(|cx| ticket.poll_previous_sent(cx)).await;
            let may_wait = self.cast_terms().is_some();
            self.hop.admit(may_wait).await
        };
        self.wait_in_queue(admit).await?.map_err(|retry_after| RpcError::Overloaded { retry_after })
    }

    /// Waits until a request to `node` cannot overtake an earlier call of the key.
    pub(super) async fn wait_for_turn(&self, node: NodeId) -> Result<(), RpcError> {
        let Some(ticket) = &self.ticket else { return Ok(()) };
        self.wait_in_queue(poll_fn(|cx| ticket.poll_may_send(node, None, cx))).await
    }

    fn cast_terms(&self) -> Option<CastTerms> {
        self.incoming.headers.field()
    }

    /// Awaits `event` until the call's deadline. A cast with `CastTerms` has its deadline extended
    /// meanwhile, because its timeout only starts with its method.
    async fn wait_in_queue<T>(&self, event: impl Future<Output = T>) -> Result<T, RpcError> {
        let lease = &self.incoming.lease;
        let output = match self.cast_terms() {
            Some(terms) => keep_cast_alive(lease, terms, event).await,
            None => timeout_at(lease.deadline(), event).await.ok(),
        };
        output.ok_or(RpcError::Deadline { phase: Phase::Queue })
    }
}
