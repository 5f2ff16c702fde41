//! Unwraps [signed calls](crate::rpc::signed).

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::error_reply::handler_error_reply;
use crate::rpc::Answer;
use crate::rpc::channel::Channel;
use crate::rpc::signed::VerifiedCall;
use crate::transport::link::ProtocolViolation;
use crate::wire::{Message, ReplyStatus};

impl Channel {
    /// Verifies a call, and then admits it like any request.
    #[cold]
    pub(super) fn on_signed_request(
        self: &Arc<Self>,
        request: Message,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Message::Request { id, remaining, extension_budget, extensions, body, .. } = request
        else {
            return Ok(());
        };
        let server = &self.server;
        if body.is_empty() {
            let clock = Bytes::copy_from_slice(&server.verifier.clock.at(*now).to_le_bytes());
            return self.link.answer(&Answer::from(clock).reply(
                id,
                server.load(),
                ReplyStatus::Done,
            ));
        }
        let verified = server.verifier.verify(&body, &server.trust, *now);
        // The verification must not count as the handler's time.
        *now = Instant::now();
        match verified {
            Ok(VerifiedCall { mut origin, method, key, headers, body }) => {
                origin.is_leaf |= self.link.is_leaf;
                let request = Message::Request {
                    id,
                    method,
                    key,
                    remaining,
                    extension_budget,
                    extensions,
                    headers,
                    body,
                };
                self.admit_request(request, Some(Arc::new(origin)), now)
            }
            Err(error) => {
                let (status, reason) = handler_error_reply(error);
                self.reject(id, None, status, reason.into())
            }
        }
    }
}
