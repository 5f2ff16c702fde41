//! Admits or rejects the requests of peers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::call::{IncomingCall, status_of};
use crate::limits::{LANE_THRESHOLD, MAX_TIME_LEFT};
use crate::rpc::admission::Entry;
use crate::rpc::channel::Channel;
use crate::rpc::{
    Answer, CallControl, Caller, DeadlineBudget, HandlerError, Incoming, Method, Service,
};
use crate::transport::link::ProtocolViolation;
use crate::wire::{Message, ReplyStatus};

/// The retry delay for a peer that has too many calls here.
const PEER_LIMIT_RETRY_AFTER: Duration = Duration::from_millis(50);

impl Channel {
    /// Runs a [`Message::Request`] of the peer, or rejects it with a reason.
    pub(in crate::rpc) fn on_request(
        self: &Arc<Self>,
        request: Message,
        now: &mut Instant,
    ) -> Result<(), ProtocolViolation> {
        let Message::Request { id, method, key, remaining, room, extensions, headers, body } =
            request
        else {
            return Ok(());
        };
        let reject = |status| self.reject(id, None, status, Answer::default());
        let server = &*self.server;
        if self.running.take_cancelled(id) {
            return Ok(());
        }
        if let Some(status) = self.draining_status() {
            return reject(status);
        }
        let services = server.services.load();
        let Some((service, position, method)) = services.find(method) else {
            return reject(ReplyStatus::UnknownMethod);
        };
        let reject = |status| self.reject(id, Some(method), status, Answer::default());
        if method.key != key && !method.more_keys.contains(&key) {
            let types = types_key(service, position);
            if types != Some(key) {
                return reject(ReplyStatus::Incompatible { theirs: types.unwrap_or(method.key) });
            }
        }
        if body.len() > server.limits.max_body {
            let limit = server.limits.max_body as u64;
            return reject(ReplyStatus::RequestTooLarge { limit });
        }
        if remaining.is_zero() {
            return reject(ReplyStatus::Expired);
        }
        if self.running.count() >= server.limits.max_calls_per_peer {
            return reject(ReplyStatus::Overloaded { retry_after: PEER_LIMIT_RETRY_AFTER });
        }
        if let Some(fault) = refusal(service, position) {
            let (status, body) = status_of(fault);
            return self.reject(id, Some(method), status, body.into());
        }
        let entry = match method.gate.enter_for(|| remaining) {
            Entry::Refused { retry_after } => {
                return reject(ReplyStatus::Overloaded { retry_after });
            }
            entry => entry,
        };
        // The deadline is computed with the local clock, and an excessive timeout is reduced.
        let deadline = *now + remaining.min(MAX_TIME_LEFT);
        let control =
            CallControl::remote(DeadlineBudget::new(deadline, room, extensions), &self.link, id);
        let caller = Caller { node: self.link.peer.id };
        // A short body shares the memory of the whole read, which must not be kept while a call
        // waits.
        let waits = matches!(entry, Entry::Queued(_)) && body.len() <= LANE_THRESHOLD;
        let body = if waits { Bytes::copy_from_slice(&body) } else { body };
        let incoming = Incoming { method: position, body, headers, caller, lease: control.clone() };
        let call = IncomingCall::new(self.clone(), id, key, control);
        if let Some(status) = self.draining_status() {
            // The node or the connection began to drain while this call was not counted yet.
            call.refuse(status, Some(method));
            return Ok(());
        }
        match entry {
            Entry::Admitted(permit) => call.start(service, method, incoming, permit, now),
            Entry::Queued(turn) => call.queue(service, incoming, turn),
            Entry::Refused { .. } => Ok(()),
        }
    }

    /// Rejects a request before it begins.
    pub(in crate::rpc) fn reject(
        &self,
        id: u64,
        method: Option<&Method>,
        status: ReplyStatus,
        answer: Answer,
    ) -> Result<(), ProtocolViolation> {
        self.server.note_refused(status, method);
        if let (Some(method), ReplyStatus::Overloaded { .. }) = (method, status) {
            method.counters.note_overload();
        }
        self.link.answer(&answer.reply(id, self.server.load(), status))
    }

    /// The status with which new requests on this channel are rejected, if they are.
    fn draining_status(&self) -> Option<ReplyStatus> {
        match self.server.is_draining() && !cfg!(mutant = "draining_node_begins_calls") {
            true => Some(ReplyStatus::Draining),
            false => self.going_away(),
        }
    }
}

/// The other key of a method; none if the handler panics.
fn types_key(service: &Service, method: usize) -> Option<[u8; 8]> {
    catch_unwind(AssertUnwindSafe(|| service.handler.types_key(method))).unwrap_or(None)
}

/// The fault with which the service rejects calls of this method now, if it does. If the handler
/// panics, the calls are rejected.
fn refusal(service: &Service, method: usize) -> Option<HandlerError> {
    let asked = catch_unwind(AssertUnwindSafe(|| service.handler.refuses(method)));
    let fault = asked.unwrap_or(Some(HandlerError::Draining));
    fault.filter(|_| !cfg!(mutant = "paused_service_begins_calls"))
}
