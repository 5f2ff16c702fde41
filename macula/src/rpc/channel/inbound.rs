use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Channel;
use crate::limits::{DIRECTORY_BODY, FRAME_OVERHEAD};
use crate::rpc::{Answer, RpcError};
use crate::transport::link::{LinkHandler, ProtocolViolation};
use crate::wire::{FrameDecoder, Message, ReplyStatus};

/// Receives the messages of a channel that belong to no call: those of membership and of the
/// directory.
pub(crate) trait ControlMessageHandler: Send + Sync + 'static {
    /// A message was received.
    fn message(&self, channel: &Arc<Channel>, message: Message);
    /// A datagram was received.
    fn datagram(&self, channel: &Arc<Channel>, datagram: Bytes);
    /// The connection has ended, and so have its calls.
    fn closed(&self, channel: &Arc<Channel>);
}

/// Dispatches each message to the calls or to the control plane.
pub(super) struct MessageDispatcher<C> {
    pub(super) channel: Arc<Channel>,
    pub(super) control: C,
}

impl<C: ControlMessageHandler> LinkHandler for MessageDispatcher<C> {
    fn message(&self, message: Message, now: &mut Instant) -> Result<(), ProtocolViolation> {
        let channel = &self.channel;
        match message {
            Message::Request { .. } => return channel.on_request(message, now),
            Message::Reply { id, load, status, headers, body } => {
                channel.on_reply(id, load, status, Answer { body, headers }, *now);
            }
            Message::Cancel { id } => channel.running.cancel(id),
            Message::Extend { id, by } => channel.on_extend(id, by),
            Message::Done => channel.set_done(),
            _ => self.control.message(channel, message),
        }
        Ok(())
    }

    fn datagram(&self, datagram: Bytes) {
        self.control.datagram(&self.channel, datagram);
    }

    fn max_frame(&self) -> usize {
        self.channel.server.limits.max_body.max(DIRECTORY_BODY) + FRAME_OVERHEAD
    }

    /// Rejects a request that exceeds the limit of this node, and fails the call of such a reply.
    fn rejects(&self, head: &mut FrameDecoder) -> Result<bool, ProtocolViolation> {
        let (channel, limit) = (&self.channel, self.channel.server.limits.max_body);
        let Some(call) = head.too_long_call(limit + FRAME_OVERHEAD) else { return Ok(false) };
        match call {
            Ok(request) => {
                let status = ReplyStatus::RequestTooLarge { limit: limit as u64 };
                channel.reject(request, None, status, Answer::default())?;
            }
            Err(reply) => {
                let too_large = Err(RpcError::ReplyTooLarge { limit });
                let waker = channel.calls().complete(reply, |call| call.end(too_large));
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
        }
        Ok(true)
    }

    fn is_busy(&self) -> bool {
        self.channel.calls().len() > 1
    }

    fn is_complete(&self) -> bool {
        self.channel.is_done()
    }
}
