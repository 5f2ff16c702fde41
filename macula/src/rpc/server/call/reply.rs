//! Sends the reply of an incoming request.
//!
//! A small reply is pushed onto the *lane*, the stream that the connection's messages share. A
//! large one gets a dedicated stream and a task, which keeps the call alive until the peer has the
//! reply.
//!
//! Each path ends by dropping the [`IncomingCall`], whose `Drop` (in `call.rs`) reads three fields
//! that are set here:
//!
//! - `has_replied`: unless it is set, the drop replies with `Aborted`.
//! - `registered`: the drop removes the call from the channel's table of cancellable requests.
//! - `unsent_bytes`: the drop subtracts them from the channel's total of unsent replies.
//!
//! If a handler has run but its caller gets no reply, `Channel::record_unanswered` keeps a graceful
//! close from telling that caller that the call has not run.

use bytes::Bytes;
use futures_util::FutureExt;
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::IncomingCall;
use crate::limits::MAX_UNSENT_REPLIES;
use crate::rpc::admission::Permit;
use crate::rpc::server::error_reply::{forwarded_error_reply, handler_error_reply};
use crate::rpc::{Answer, HandlerError, Method, Reason, StopReason};
use crate::wire::{Message, ReplyStatus, total_len};

impl IncomingCall {
    /// Sends the reply of a handler that has returned `now`. Returns its status.
    pub(super) fn finish(
        self,
        result: Result<Answer, HandlerError>,
        mut permit: Permit,
        now: Instant,
    ) -> ReplyStatus {
        if result.is_ok() {
            permit.complete_at(|| now);
        }

        // Release the slot before replying, or the caller's next call could be rejected because
        // this one still holds it.
        drop(permit);
        // `tail` has the chunks that continue the body of a successful answer.
        let (headers, tail) = self.control.end_with_tail();

        let limit = self.channel.server.limits.max_body;
        let (status, answer) = match result {
            Ok(answer) if answer.body.len() + total_len(&tail) > limit => {
                (ReplyStatus::ReplyTooLarge { limit: limit as u64 }, Answer::default())
            }
            // The caller has already seen the end of the stream.
            Ok(_) if self.control.has_streaming_reply() => {
                self.finish_without_reply();
                return ReplyStatus::Done;
            }
            Ok(answer) => {
                self.reply_vectored(ReplyStatus::Done, answer, tail);
                return ReplyStatus::Done;
            }
            Err(error) => {
                if matches!(error, HandlerError::Panicked(_)) {
                    self.control.cancel();
                }
                // If the call was stopped from outside, that reason replaces the handler's error.
                let (status, body) = match self.control.take_stop_reason() {
                    Some(StopReason::Closing) => (ReplyStatus::Aborted, Bytes::new()),
                    Some(StopReason::Input(text)) => (ReplyStatus::InputUnreadable, text.into()),
                    Some(StopReason::Idle) => (ReplyStatus::Idle, Bytes::new()),
                    Some(StopReason::PassedOn(error)) => forwarded_error_reply(error),
                    None => handler_error_reply(error),
                };

                self.channel.server.rejections.record(status);
                if status == ReplyStatus::Denied {
                    self.channel.log_denied_call(
                        self.control.origin(),
                        self.method,
                        "the service has denied the call",
                    );
                }

                // An error reply drops the handler's headers, except for the reason of these two
                // statuses.
                let mut answer = Answer::from(body);
                let has_reason =
                    matches!(status, ReplyStatus::Draining | ReplyStatus::OutcomeUnknown);
                if has_reason && let Some(reason) = headers.field::<Reason>() {
                    answer.headers.set_field(&reason);
                }
                (status, answer)
            }
        };

        self.reply(status, answer);
        status
    }

    /// Rejects the call before its handler runs.
    pub(in crate::rpc::server) fn reject(self, status: ReplyStatus, method: Option<&Method>) {
        self.channel.server.record_rejection(status, method);
        self.reply(status, Answer::default());
    }

    fn reply(self, status: ReplyStatus, answer: Answer) {
        self.reply_vectored(status, answer, Vec::new());
    }

    /// Sends a reply whose body continues in `tail`.
    #[inline]
    fn reply_vectored(mut self, status: ReplyStatus, answer: Answer, tail: Vec<Bytes>) {
        let length = answer.body.len() + total_len(&tail);
        if self.channel.link.reserve_lane(length) {
            return self.reply_on_lane(status, answer, tail);
        }

        self.has_replied = true;
        // Register the call, so that a cancellation stops the upload of the reply.
        self.registered = true;
        self.channel.running.register_reply(
            self.id,
            (self.method, self.signature_hash),
            self.control.clone(),
        );

        // A peer that does not read its replies must not pin this node's memory.
        self.unsent_bytes = length;
        let unsent_bytes = self.channel.running.add_unsent(self.unsent_bytes);
        if unsent_bytes > self.channel.server.limits.max_body.saturating_mul(MAX_UNSENT_REPLIES) {
            return self.channel.close_for_unread_replies();
        }

        let message = answer.reply(self.id, self.load_without_self(), status);
        // The call stays counted until the peer has its reply, so that a draining node waits for
        // delivery.
        let channel = self.channel.clone();
        channel.server.executor.spawn_io(self.send_on_stream(message, tail).boxed());
    }

    /// Sends a large reply, unless the caller stops waiting for it.
    async fn send_on_stream(self, message: Message, tail: Vec<Bytes>) {
        let channel = &self.channel;
        let control = &self.control;
        // The handler did run, and the caller may wait for its reply until the deadline, if it has
        // one.
        let record_undelivered = || {
            let wait_end =
                if control.has_no_deadline() { Instant::now() } else { control.deadline() };
            channel.record_unanswered(wait_end);
        };

        let send = async {
            let arrived = match channel.link.send_on_stream(message, tail).await {
                // If the link has closed, the caller sees the disconnect instead.
                Ok(delivery) => channel.link.confirm(delivery).await,
                Err(error) => {
                    tracing::debug!(
                        target: "macula::rpc::server::call",
                        peer = %channel.link.peer.id,
                        %error,
                        "cannot send reply"
                    );
                    false
                }
            };
            if !arrived {
                record_undelivered();
            }
        };

        tokio::select! {
            biased;
            () = send => {}
            () = control.cancelled().cancelled() => {
                // After an abort by this node, the caller still waits. After its own cancellation,
                // it does not.
                if control.is_aborted() {
                    record_undelivered();
                }
            }
            () = control.expired() => channel.record_unanswered(control.deadline()),
        }
    }

    /// The load of the node without this call: a node with no other call is idle.
    fn load_without_self(&self) -> u16 {
        self.channel.server.load().saturating_sub(1)
    }

    /// Finishes without a reply, because the caller needs none or has stopped waiting.
    pub(super) fn finish_without_reply(mut self) {
        self.has_replied = true;
    }

    #[inline]
    pub(super) fn reply_on_lane(&mut self, status: ReplyStatus, answer: Answer, tail: Vec<Bytes>) {
        self.has_replied = true;
        let message = answer.reply(self.id, self.load_without_self(), status);
        self.channel
            .link
            .lane
            .push_vectored(&message, tail)
            .discard("the caller sees the disconnect");
    }
}
