//! The hidden service `nebula.keys.Cart`, through which the providers of a service `Cart` claim
//! keys from each other.
//!
//! It is a mesh-level service without a lifecycle, because it must respond while `Cart` is paused
//! or its node shuts down.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use macula::identity::NodeId;
use macula::rpc::admission::Gate;
use macula::rpc::{self, DeadlineBudget, HandlerError, HandlerFuture, Headers, Incoming, RpcError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::actors::client::check_key;
use crate::actors::logic::claims::Question;
use crate::actors::logic::handoff::MAX_MISPLACED_KEYS;
use crate::actors::plugin::HostContext;
use crate::actors::registry::{Actors, placement_hash};
use crate::contract::info::sticky_key::StickyKey;

pub(in crate::actors) const CLAIM_SERVICE_PREFIX: &str = "nebula.keys.";
/// The protocol version, sent in place of the signature hash.
const PROTOCOL_VERSION: [u8; 8] = *b"keys\0\0\0\x01";
/// An unanswered message is retried after this timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of messages handled concurrently. The queue has the same capacity.
const MAX_CONCURRENT_MESSAGES: usize = 1024;
/// The size of the largest message, which is a full [`Message::Strays`].
const MAX_MESSAGE_BYTES: usize = 300 * MAX_MISPLACED_KEYS;

/// A request is a postcard-encoded pair: whether the sender's service is exclusive, and one of
/// these messages.
#[derive(Deserialize, Serialize)]
pub(crate) enum Message<'m> {
    /// Whether this key is free. The reply is an `Answer`.
    Claim(&'m str, Question),
    /// The sender has actors for these keys, although the receiver ranks higher for them. The reply
    /// is whether the receiver is serving.
    Strays(#[serde(borrow)] Vec<&'m str>),
    /// The sender has deactivated the actor of this key, which the receiver should activate. The
    /// reply is empty.
    Activate(&'m str),
}

/// Reads a request.
#[inline]
pub(crate) fn decode_request(body: &[u8]) -> Option<(bool, Message<'_>)> {
    postcard::from_bytes(Some(body).filter(|body| body.len() <= MAX_MESSAGE_BYTES)?).ok()
}

/// The wire id of the only method.
#[inline]
fn method_id(claim_service_name: &str) -> u64 {
    StickyKey::of(claim_service_name).weight(&NodeId::from_bytes([0; 32]))
}

impl HostContext {
    pub(in crate::actors) async fn send<R: DeserializeOwned>(
        &self,
        to: NodeId,
        message: Message<'_>,
    ) -> Result<R, RpcError> {
        let request = rpc::Request {
            method: method_id(&self.claim_service_name),
            key: PROTOCOL_VERSION,
            body: postcard::to_vec(&(self.settings.is_exclusive, message))
                .map_err(|error| RpcError::Malformed(error.to_string()))?
                .into(),
            headers: Headers::new(),
            term: DeadlineBudget::fixed(Instant::now() + REQUEST_TIMEOUT),
            moved: None,
            sent: None,
            leave_if_silent: true,
            is_paced: false,
        };
        postcard::from_bytes(&self.mesh.call_to(to, request).await.result?)
            .map_err(|error| RpcError::Malformed(error.to_string()))
    }
}

pub(in crate::actors) fn service<T: Send + 'static>(
    actors: &Arc<Actors<T>>,
    name: &str,
) -> rpc::Service {
    let method = rpc::Method::new(
        "ask",
        method_id(name),
        PROTOCOL_VERSION,
        Gate::new(MAX_CONCURRENT_MESSAGES, MAX_CONCURRENT_MESSAGES),
    );
    rpc::Service::new(name, [method], Arc::new(ClaimHandler(Arc::downgrade(actors))))
}

struct ClaimHandler<T: Send + 'static>(Weak<Actors<T>>);

impl<T: Send + 'static> ClaimHandler<T> {
    fn answer(&self, from: NodeId, body: &[u8]) -> Result<Bytes, HandlerError> {
        let actors = self.0.upgrade().ok_or(HandlerError::Draining)?;
        let malformed = |reason: &str| HandlerError::Malformed(reason.to_owned());
        let (is_exclusive, message) =
            decode_request(body).ok_or_else(|| malformed("unknown message"))?;
        actors.refresh_availability();
        let settings = actors.table.lock().settings();
        if is_exclusive != settings.is_exclusive {
            return Err(malformed("only one of the two nodes has `.exclusive()`"));
        }
        let encoded = match message {
            Message::Claim(key, question) => {
                let hash = placement_hash(key, settings);
                postcard::to_vec(
                    &actors.with_table(|table| table.answer(from, key, hash, question)),
                )
            }
            Message::Strays(keys) => {
                postcard::to_vec(&actors.with_table(|table| table.on_misplaced_report(from, &keys)))
            }
            Message::Activate(key) => {
                if !actors.reactivate(check_key(Some(key)).map_err(|_| malformed("invalid key"))?) {
                    return Err(HandlerError::Draining);
                }
                Ok(Vec::new())
            }
        };
        encoded.map(Bytes::from).map_err(|error| HandlerError::Unwritable(error.to_string()))
    }
}

impl<T: Send + 'static> rpc::Handler for ClaimHandler<T> {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        std::future::ready(self.answer(call.caller.node, &call.body).map(Into::into)).boxed()
    }

    fn is_internal(&self) -> bool {
        true
    }

    fn outlasts_drain(&self) -> bool {
        true
    }
}
