//! [`Channel`] multiplexes calls in both directions over one connection.
//!
//! A [`Channel`] depends only on a transport link and the node's [`RpcServer`]. It has two tasks.
//! One runs the link, and passes each received message to the `MessageDispatcher`. The other
//! has the timer for the deadlines of all its calls.
//!
//! A request goes to the server, and a reply completes the outgoing call with its id. Control-plane
//! messages, which are not part of a call, go to a [`ControlMessageHandler`]. Each submodule adds
//! one concern to `Channel`, and most own one of its fields.

mod call_table;
mod go_away;
mod grants;
mod health;
mod lost_peer;
mod pending_calls;
mod port_probe;
mod quota;
mod silence;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use nebula_util::sync::{Mutex, MutexGuard};
use nebula_util::task;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(super) use self::call_table::Recipient;
use self::go_away::{GracefulClose, LastCallTime};
use self::grants::Grants;
pub(crate) use self::health::TICK;
pub(super) use self::pending_calls::CompletedCall;
use self::pending_calls::OutgoingCalls;
pub(super) use self::pending_calls::PendingCall;
use self::quota::LeafQuota;
pub(super) use self::quota::unpaced_cost;
use self::silence::PeerHealth;
pub(crate) use self::silence::PeerHealthChange;
use super::RpcError;
use super::server::RpcServer;
use super::server::books::IncomingCalls;
use crate::limits::{BODY_TIMEOUT, FRAME_OVERHEAD};
use crate::rpc::{Answer, Headers, Reason};
use crate::transport::link::{LaneStream, LinkHandler, PeerLink, ProtocolViolation};
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::{FrameDecoder, Message, ReplyStatus};

/// Multiplexes the calls of one connection.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) link: Arc<PeerLink>,
    pub(super) server: Arc<RpcServer>,
    /// This node's requests that await a reply.
    calls: Mutex<OutgoingCalls>,
    /// Notified when the next check of `calls` or `running` moves to an earlier time.
    pub(super) rescheduled: Notify,
    /// Incoming requests.
    pub(super) running: IncomingCalls,
    /// What the access policy lets the peer call.
    grants: Mutex<Grants>,
    grants_version: AtomicU64,
    /// The rate limits of the peer. Set only on a hub, for a peer that is a leaf.
    quota: OnceLock<LeafQuota>,
    peer_health: PeerHealth,
    go_away: GracefulClose,
    last_call_time: LastCallTime,
}

/// Ends the calls of a channel whose task exits, or is dropped with its runtime. Nothing
/// else would then complete them.
struct FailOnDrop(Arc<Channel>);

impl Drop for FailOnDrop {
    fn drop(&mut self) {
        let Self(channel) = self;
        // After `Done`, the peer has answered every request that it started, so the rest did not
        // run.
        let error = if channel.is_done() {
            RpcError::Unreachable("peer closed the connection before the call arrived".into())
        } else {
            RpcError::Disconnected
        };

        // Tell the callers if the disconnect is no evidence that the peer has crashed.
        let mut headers = Headers::new();
        if error == RpcError::Disconnected && channel.is_crash_ruled_out() {
            headers.set_field(&Reason::NoCrash);
        }

        let failed_calls = channel.calls().close(|call| {
            let mut completed = call.end(Err(error.clone()));
            completed.response.headers = headers.clone();
            completed
        });
        for (_, waker) in failed_calls {
            waker.wake();
        }
        channel.running.close();

        // The last request may have finished since the timer saw the link close.
        channel.rescheduled.notify_one();
    }
}

impl Channel {
    /// Takes ownership of a link and spawns its reader and writer tasks, which exit when the link
    /// closes.
    pub(crate) fn start(
        link: Arc<PeerLink>,
        stream: LaneStream,
        server: Arc<RpcServer>,
        control: Box<dyn ControlMessageHandler>,
    ) -> Arc<Self> {
        link.items.set_max_item_bytes(server.limits.max_frame());
        let channel = Arc::new(Self {
            grants: Mutex::new(Grants::new(&link, &server.trust)),
            server,
            calls: Mutex::new(OutgoingCalls::new()),
            rescheduled: Notify::new(),
            running: IncomingCalls::default(),
            quota: OnceLock::new(),
            grants_version: AtomicU64::new(0),
            peer_health: PeerHealth::default(),
            go_away: GracefulClose::default(),
            last_call_time: LastCallTime::default(),
            link,
        });

        if channel.link.is_leaf && control.limits_leaves() {
            channel.enable_quota();
        }
        channel.test_port();

        task::spawn(channel.clone().enforce_deadlines().boxed());
        let pending_calls = FailOnDrop(Arc::clone(&channel));
        task::spawn(channel.clone().run(stream, control, pending_calls).boxed());
        channel
    }

    /// The pending requests of this node.
    pub(crate) fn calls(&self) -> MutexGuard<'_, OutgoingCalls> {
        self.calls.lock()
    }

    /// The number of requests in flight, and the number of late replies.
    pub(crate) fn in_flight(&self) -> (usize, u64) {
        let calls = self.calls();
        (calls.len(), calls.unclaimed())
    }

    /// Runs the link until it closes. Then fails the outgoing calls, and cancels the incoming ones.
    async fn run(
        self: Arc<Self>,
        stream: LaneStream,
        control: Box<dyn ControlMessageHandler>,
        pending_calls: FailOnDrop,
    ) {
        let inbound = Arc::new(MessageDispatcher { channel: self.clone(), control });
        if let Some(violation) = self.link.run(stream, &inbound).await {
            let peer = self.link.peer.id;
            if let Some(left_out) = self.may_log(LogTopic::Violation) {
                tracing::warn!(
                    target: "macula::rpc::channel",
                    %peer,
                    reason = %violation,
                    left_out,
                    "closing connection after a protocol violation"
                );
            }
        }

        drop(pending_calls);
        inbound.control.closed(&self);
    }

    /// Closes the connection because the peer does not read its replies.
    pub(super) fn close_for_unread_replies(&self) {
        if let Some(left_out) = self.may_log(LogTopic::NotReading) {
            tracing::warn!(
                target: "macula::rpc::channel",
                peer = %self.link.peer.id,
                left_out,
                "{}",
                ProtocolViolation::NotReading
            );
        }
        self.link.close_for_violation();
    }

    /// Rate-limits log lines of this kind about the peer. If a line may be logged now, returns how
    /// many similar lines were suppressed before it.
    fn may_log(&self, kind: LogTopic) -> Option<u64> {
        self.server.log.may_log(kind, LogSubject::Node(self.link.peer.id), Instant::now())
    }
}

/// Handles a channel's control-plane messages: membership and directory traffic.
pub(crate) trait ControlMessageHandler: Send + Sync + 'static {
    /// Whether a peer that is a leaf is rate-limited from the start, before it has attached to this
    /// node as its hub.
    fn limits_leaves(&self) -> bool {
        false
    }
    /// A message was received.
    fn message(&self, channel: &Arc<Channel>, message: Message);
    /// A request was received, which the channel handles.
    fn note_request(&self, _now: Instant) {}
    /// A datagram was received.
    fn datagram(&self, channel: &Arc<Channel>, datagram: Bytes);
    /// The connection has closed, and its calls have terminated.
    fn closed(&self, channel: &Arc<Channel>);
}

/// Dispatches each message to the calls or to the control plane.
struct MessageDispatcher {
    channel: Arc<Channel>,
    /// Not generic, because each type would get its own copy of the link's reader and writer.
    control: Box<dyn ControlMessageHandler>,
}

impl LinkHandler for MessageDispatcher {
    #[inline(always)]
    fn message(&self, message: Message, now: &mut Instant) -> Result<(), ProtocolViolation> {
        let channel = &self.channel;
        match message {
            Message::Request { .. } => {
                self.control.note_request(*now);
                return channel.on_request(message, now);
            }
            Message::Reply { id, load, status, headers, body } => {
                channel.on_reply(id, load, status, Answer { body, headers }, *now);
            }
            Message::Cancel { id } => channel.running.cancel(id),
            Message::Extend { id, by } => channel.on_extend(id, by),
            Message::Stalled { id, is_stalled } => channel.on_stalled(id, is_stalled),
            Message::Done => channel.set_done(),
            Message::Goodbye => {
                channel.rule_out_crash();
                self.control.message(channel, message);
            }
            _ => {
                let is_within_quota = channel.charge_message(&message, *now);
                if is_within_quota {
                    self.control.message(channel, message);
                } else if channel.has_attached_leaf() {
                    // An attached leaf would not repeat a dropped message, so it is disconnected
                    // and must attach again. A leaf that only polls repeats its requests anyway.
                    return Err(ProtocolViolation::Unexpected(
                        "leaf sends too many control messages",
                    ));
                }
            }
        }
        Ok(())
    }

    fn datagram(&self, datagram: Bytes) {
        self.control.datagram(&self.channel, datagram);
    }

    fn body_timeout(&self) -> Duration {
        BODY_TIMEOUT + self.channel.server.limits.acceptable_pause
    }

    fn max_frame(&self) -> usize {
        self.channel.server.limits.max_frame()
    }

    /// Rejects a request that exceeds this node's size limit. For an oversized reply, fails the
    /// corresponding call.
    fn rejects(&self, head: &mut FrameDecoder) -> Result<bool, ProtocolViolation> {
        let channel = &self.channel;
        let limit = self.channel.server.limits.max_body;
        let Some(call) = head.oversized_call_id(limit + FRAME_OVERHEAD) else { return Ok(false) };

        // `Ok` has the id of an incoming request, and `Err` that of a reply to an outgoing call.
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

    /// Whether more messages are likely to follow, so that the writer yields to batch them: replies
    /// of running handlers, or requests of concurrent callers.
    fn is_busy(&self) -> bool {
        self.channel.running.may_delay_write() || self.channel.calls().len() > 1
    }

    fn has_peer_finished_sending(&self) -> bool {
        self.channel.is_done()
    }
}

#[cfg(test)]
mod tests;
