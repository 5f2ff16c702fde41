//! The messages between the providers of a keyed service, which their lease carries.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use macula::identity::NodeId;
use macula::rpc::{HandlerError, RpcError};
use serde::{Deserialize, Serialize};

use crate::actors::client::check_key;
use crate::actors::plugin::HostContext;
use crate::actors::registry::Actors;
use crate::lease::handle::MessageHandler;
use crate::lease::logic::view::{HolderId, Version};
use crate::lease::wire::{decode_reply, encode};

/// An unanswered message is retried after this timeout.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The reply to each message is whether the receiver has done what it asks.
#[derive(Deserialize, Serialize)]
pub(crate) enum Message<'m> {
    /// The sender owns the key in this view, so the holder `to` must deactivate its actor.
    Release { key: &'m str, version: Version, to: HolderId },
    /// The sender has deactivated the actor of this key, which the receiver should activate.
    Activate(&'m str),
}

impl<'m> Message<'m> {
    #[inline]
    pub(crate) fn decode(body: &'m [u8]) -> Option<Self> {
        let message = postcard::from_bytes(body).ok()?;
        let (Self::Release { key, .. } | Self::Activate(key)) = message;
        check_key(Some(key)).is_ok().then_some(message)
    }
}

impl HostContext {
    pub(super) async fn send(&self, to: NodeId, message: Message<'_>) -> Result<bool, RpcError> {
        let lease = self.lease.as_ref().ok_or(RpcError::UnknownMethod)?;
        decode_reply(&lease.send(to, encode(&message), REQUEST_TIMEOUT).await?)
    }
}

pub(in crate::actors) fn handler<T: Send + 'static>(actors: &Arc<Actors<T>>) -> MessageHandler {
    let actors = Arc::downgrade(actors);
    Box::new(move |body| answer(actors.clone(), body).boxed())
}

async fn answer<T: Send + 'static>(
    actors: Weak<Actors<T>>,
    body: Bytes,
) -> Result<Bytes, HandlerError> {
    let actors = actors.upgrade().ok_or(HandlerError::Draining)?;
    let is_done = match Message::decode(&body) {
        Some(Message::Release { key, version, to }) => actors.release(key, version, to).await,
        Some(Message::Activate(key)) => actors.refresh_availability() && actors.reactivate(key),
        None => return Err(HandlerError::Malformed("unknown message".to_owned())),
    };
    Ok(encode(&is_done))
}
