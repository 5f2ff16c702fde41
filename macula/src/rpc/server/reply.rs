//! Sends the one reply of a request, and counts it.
//!
//! A small reply is pushed onto the *lane*, the stream that the connection's messages share. A
//! large one gets a dedicated stream and a task, and its request counts as running until the peer
//! has the reply. The reply of a stream that has ended properly is its end marker.

use std::mem::DropGuard;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::error_reply::{forwarded_error_reply, handler_error_reply};
use super::worker::{Ending, Worker};
use crate::limits::MAX_UNSENT_REPLIES;
use crate::rpc::channel::Channel;
use crate::rpc::{
    Answer, CallControl, HandlerError, Headers, Reason, StopReason, is_nearly_expired,
};
use crate::wire::{Message, ReplyStatus, total_len};

impl Worker {
    /// Replies to the request, which has ended `now`, and returns the worker to its connection.
    #[inline]
    pub(super) fn finish(
        mut self: Box<Self>,
        channel: &Arc<Channel>,
        ending: Ending,
        now: Instant,
    ) {
        // `tail` has the chunks that continue the body of a successful answer.
        let (headers, mut tail) = self.call.control.end_with_tail();
        let limit = channel.server.limits.max_body;
        let (status, answer) = match ending {
            Ending::Returned(Ok(mut answer)) if answer.body.len() + total_len(&tail) <= limit => {
                if let Some(permit) = &mut self.call.permit
                    && let Some(window) = permit.complete_at(|| now)
                {
                    answer.headers.set_field(&window);
                }
                self.binding.method().counters.record(now - self.call.started_at, false);
                (ReplyStatus::Done, answer)
            }
            ending => {
                tail.clear();
                self.fail(channel, ending, &headers, now)
            }
        };

        // Release the slot before replying, or the caller's next call could be rejected because
        // this one still holds it.
        self.call.permit = None;

        // A node with no other call is idle, so the load excludes this one.
        let length = answer.body.len() + total_len(&tail);
        let reply = answer.reply(self.call.id, channel.server.load().saturating_sub(1), status);
        let has_ended_stream =
            status == ReplyStatus::Done && self.call.control.has_streaming_reply();
        if !has_ended_stream {
            if !channel.link.reserve_lane(length) {
                return self.reply_on_stream(channel, reply, tail, now);
            }
            channel.link.lane.push_vectored(&reply, tail).discard("the caller sees the disconnect");
        }

        let finished = self.call.is_registered.then_some(self.call.id);
        channel.release(self, finished, now);
        channel.end_serving();
    }

    /// Counts a request that ends without a result that can be sent, and returns its reply.
    #[cold]
    fn fail(
        &mut self,
        channel: &Channel,
        ending: Ending,
        headers: &Headers,
        now: Instant,
    ) -> (ReplyStatus, Answer) {
        let control = self.call.control.clone();
        let has_started = self.call.has_started();
        if matches!(ending, Ending::Expired | Ending::Returned(Err(HandlerError::Panicked(_)))) {
            control.cancel();
        }
        if !matches!(ending, Ending::Returned(_)) {
            self.drop_handler();
        }

        let method = self.binding.method();
        let (status, answer) = match ending {
            Ending::Rejected(status) => {
                channel.server.record_rejection(status, Some(method));
                if status != ReplyStatus::Draining {
                    method.counters.record_overload();
                }
                return (status, Answer::default());
            }
            // The caller still waits, and can take the request to another node.
            Ending::Stopped if !has_started && control.is_aborted() => {
                return (ReplyStatus::Draining, Answer::default());
            }
            Ending::Stopped => {
                // A caller that leaves well before its deadline says nothing about the method.
                let is_timed_out = is_nearly_expired(self.call.started_at, control.deadline(), now)
                    && !control.has_no_deadline();
                if !has_started || !(control.is_aborted() || is_timed_out) {
                    return (ReplyStatus::Aborted, Answer::default());
                }
                (ReplyStatus::Aborted, Answer::default())
            }
            Ending::Expired => (ReplyStatus::TimedOut, Answer::default()),
            Ending::Returned(Ok(_)) => {
                if let Some(permit) = &mut self.call.permit {
                    permit.complete_at(|| now);
                }
                let limit = channel.server.limits.max_body as u64;
                (ReplyStatus::ReplyTooLarge { limit }, Answer::default())
            }
            Ending::Returned(Err(error)) => {
                let (status, answer) = error_reply(error, &control, headers);
                channel.server.rejections.record(status);
                if status == ReplyStatus::Denied {
                    let reason = "the service has denied the call";
                    channel.log_denied_call(control.origin(), method.id, reason);
                }
                (status, answer)
            }
        };

        method.counters.record(now - self.call.started_at, true);
        match status {
            ReplyStatus::Overloaded { .. } => method.counters.record_overload(),
            ReplyStatus::ReplyTooLarge { .. } | ReplyStatus::ReplyUnwritable => {
                method.counters.record_unsendable();
            }
            _ => {}
        }
        (status, answer)
    }

    /// Sends a large reply from a task of its own. A draining node waits for its delivery.
    #[cold]
    fn reply_on_stream(
        mut self: Box<Self>,
        channel: &Arc<Channel>,
        reply: Message,
        tail: Vec<Bytes>,
        now: Instant,
    ) {
        // A cancellation must be able to stop the upload.
        if !self.call.is_registered && self.register(channel).is_err() {
            channel.link.close_for_violation();
        }
        let registered = self.call.is_registered.then_some(self.call.id);
        let control = self.call.control.clone();
        channel.release(self, None, now);

        let length = reply.body_len() + total_len(&tail);
        let unsent_bytes = channel.running.add_unsent(length);
        let sender = DropGuard::new(Arc::clone(channel), move |channel| {
            channel.running.remove_unsent(length);
            registered.inspect(|id| channel.unregister(*id));
            channel.end_serving();
        });

        // A peer that does not read its replies must not pin this node's memory.
        if unsent_bytes > channel.server.limits.max_body.saturating_mul(MAX_UNSENT_REPLIES) {
            return channel.close_for_unread_replies();
        }
        let send = async move { sender.send_on_stream(reply, tail, control).await };
        channel.server.executor.spawn_io(send.boxed());
    }
}

/// The reply for a handler's error. If the call was stopped from outside, that reason replaces it.
fn error_reply(
    error: HandlerError,
    control: &CallControl,
    headers: &Headers,
) -> (ReplyStatus, Answer) {
    let (status, body) = match control.take_stop_reason() {
        Some(StopReason::Closing) => (ReplyStatus::Aborted, Bytes::new()),
        Some(StopReason::Input(text)) => (ReplyStatus::InputUnreadable, text.into()),
        Some(StopReason::Idle) => (ReplyStatus::Idle, Bytes::new()),
        Some(StopReason::PassedOn(error)) => forwarded_error_reply(error),
        None => handler_error_reply(error),
    };

    // An error reply drops the handler's headers, except for the reason of these two statuses.
    let mut answer = Answer::from(body);
    let has_reason = matches!(status, ReplyStatus::Draining | ReplyStatus::OutcomeUnknown);
    if has_reason && let Some(reason) = headers.field::<Reason>() {
        answer.headers.set_field(&reason);
    }
    (status, answer)
}

impl Channel {
    /// Sends a large reply, unless the caller stops waiting for it.
    ///
    /// If a caller that still waits does not get it, `record_unanswered` keeps a graceful close from
    /// telling that caller that the call has not run.
    async fn send_on_stream(&self, reply: Message, tail: Vec<Bytes>, control: CallControl) {
        let send = async {
            match self.link.send_on_stream(reply, tail).await {
                // If the link has closed, the caller sees the disconnect instead.
                Ok(delivery) => self.link.confirm(delivery).await,
                Err(error) => {
                    tracing::debug!(
                        target: "macula::rpc::server::call",
                        peer = %self.link.peer.id,
                        %error,
                        "cannot send reply"
                    );
                    false
                }
            }
        };

        let is_unanswered = tokio::select! {
            biased;
            has_arrived = send => !has_arrived,
            // After an abort by this node, the caller still waits. After its own cancellation, it
            // does not.
            () = control.cancelled().cancelled() => control.is_aborted(),
            () = control.expired() => true,
        };
        if is_unanswered {
            let waits_until =
                if control.has_no_deadline() { Instant::now() } else { control.deadline() };
            self.record_unanswered(waits_until);
        }
    }
}
