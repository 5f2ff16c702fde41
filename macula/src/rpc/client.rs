//! Opens channels for calls, and converts replies into results.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::channel::{Channel, CompletedCall, PendingCall};
use super::response_future::connection_closed;
use super::{Answer, DeadlineBudget, Phase, Response, RpcError};
use crate::identity::NodeId;
use crate::limits::{LANE_THRESHOLD, MAX_DENIED_BYTES};
use crate::wire::ReplyStatus;

/// Finds or opens the channel to a node.
pub(crate) trait ChannelProvider: Send + Sync + 'static {
    /// The channel to this node, if there is one.
    fn channel(&self, node: &NodeId) -> Option<Arc<Channel>>;

    /// Opens a channel to this node.
    fn connect(self: Arc<Self>, node: NodeId)
    -> BoxFuture<'static, Result<Arc<Channel>, RpcError>>;

    /// Maximum size of outgoing arguments, in bytes.
    fn max_body(&self) -> usize;
}

/// Waits for a channel that accepts requests.
pub(super) async fn ready_channel<C: ChannelProvider + ?Sized>(
    connector: Arc<C>,
    node: NodeId,
    budget: DeadlineBudget,
    body_len: usize,
) -> Result<Arc<Channel>, RpcError> {
    let timed_out = |_| RpcError::Deadline { phase: Phase::Dial };
    let channel = match connector.channel(&node) {
        Some(channel) => channel,
        None => {
            timeout_at(budget.deadline(), connector.connect(node)).await.map_err(timed_out)??
        }
    };
    // A longer body gets its own stream while the lane is full.
    if body_len > LANE_THRESHOLD && channel.link.lane.is_open() {
        return Ok(channel);
    }
    let ready = timeout_at(budget.deadline(), channel.link.lane.ready()).await;
    ready.map_err(timed_out)?.map_err(|_| connection_closed())?;
    Ok(channel)
}

impl Channel {
    /// Completes the call that a reply belongs to.
    pub(super) fn on_reply(
        &self,
        id: u64,
        load: u16,
        status: ReplyStatus,
        answer: Answer,
        now: Instant,
    ) {
        let Answer { body, headers } = answer;
        let limit = self.server.limits.max_body;
        let result = match (status, body.len() > limit) {
            (ReplyStatus::Done, true) => Err(RpcError::ReplyTooLarge { limit }),
            (ReplyStatus::Done, false) => Ok(body),
            (status, _) => reply_to_result(status, body),
        };

        let mut calls = self.calls();

        // These statuses answer a request that this node has given up, so they are not late.
        let is_cancelled = matches!(status, ReplyStatus::Aborted | ReplyStatus::TimedOut);
        if is_cancelled && calls.peek(id).is_none() {
            return;
        }

        let waker = calls.complete(id, |call: PendingCall| CompletedCall {
            response: Response { result, headers, load: Some(load), term: call.budget },
            replied: Some(now),
        });
        calls.set_load(load, now);
        drop(calls);

        match waker {
            Some(waker) => waker.wake(),
            None => tracing::debug!(
                target: "macula::rpc::client",
                peer = %self.link.peer.id,
                id,
                "received reply without a pending call"
            ),
        }
    }

    /// Applies the peer's deadline extension to a pending call.
    pub(super) fn on_extend(&self, id: u64, by: Duration) {
        let now = Instant::now();
        let extended = self.calls().find(id).map(|call| call.extend(by, now));
        let peer = self.link.peer.id;
        match extended {
            Some(Ok(())) => {}
            Some(Err(refused)) => tracing::debug!(
                target: "macula::rpc::client",
                %peer,
                id,
                %refused,
                "deadline extension rejected"
            ),
            None => tracing::debug!(
                target: "macula::rpc::client",
                %peer,
                id,
                "received deadline extension without a pending call"
            ),
        }
    }
}

/// Converts the status of a reply into the result of the call.
pub(crate) fn reply_to_result(status: ReplyStatus, body: Bytes) -> Result<Bytes, RpcError> {
    let text = || String::from_utf8_lossy(body.get(..512).unwrap_or(&body)).into_owned();
    let size = |limit| usize::try_from(limit).unwrap_or(usize::MAX);
    Err(match status {
        ReplyStatus::Done => return Ok(body),
        ReplyStatus::Overloaded { retry_after } => RpcError::Overloaded { retry_after },
        ReplyStatus::UnknownMethod => RpcError::UnknownMethod,
        ReplyStatus::Incompatible { theirs } => RpcError::Incompatible { theirs },
        ReplyStatus::Draining => RpcError::Draining,
        ReplyStatus::Expired => RpcError::Deadline { phase: Phase::Queue },
        // The reason is copied, so that it does not keep the large receive buffer alive.
        ReplyStatus::Denied if body.len() <= MAX_DENIED_BYTES => {
            RpcError::Denied(Bytes::copy_from_slice(&body))
        }
        ReplyStatus::Denied => RpcError::Denied(Bytes::new()),
        ReplyStatus::Malformed => RpcError::Malformed(text()),
        ReplyStatus::RequestTooLarge { limit } => RpcError::RequestTooLarge { limit: size(limit) },
        ReplyStatus::ReplyTooLarge { limit } => RpcError::ReplyTooLarge { limit: size(limit) },
        ReplyStatus::Panicked => RpcError::Panicked(text()),
        ReplyStatus::Aborted => RpcError::Aborted,
        ReplyStatus::Overran => RpcError::Overran,
        ReplyStatus::ReplyUnwritable => RpcError::ReplyUnwritable(text()),
        ReplyStatus::InputUnreadable => RpcError::Input(text()),
        ReplyStatus::TimedOut => RpcError::Deadline { phase: Phase::Run },
        ReplyStatus::Idle => RpcError::Idle,
        ReplyStatus::OutcomeUnknown => RpcError::OutcomeUnknown(text()),
        ReplyStatus::Replaced => RpcError::Parted { held_for_dead: false },
        ReplyStatus::CallerDeclaredDead => RpcError::Parted { held_for_dead: true },
    })
}
