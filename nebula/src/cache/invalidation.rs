//! Sends an invalidation to all holders of a cache's lease.
//!
//! It is *confirmed* once its sender holds the lease, and every holder in its view has answered.
//! A node outside that view opens later, with an empty cache. A node without the lease, or one
//! that cannot reach a holder, has another holder *relay* the invalidation.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::type_name;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use macula::identity::NodeId;
use macula::rpc::HandlerError;
use nebula_util::backoff::Backoff;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::contract::error::Result;
use crate::contract::status::{IntoStatus, Status};
use crate::lease::handle::{Lease, Purpose};
use crate::lease::logic::view::{HolderId, Role};
use crate::lease::wire::{decode_reply, encode};
use crate::node::Node;
use crate::node::support::impl_into_status_and_error;

const MAX_KEY_BYTES: usize = 64 << 10;
/// The timeout of an invalidation, in lease durations. The loss of all other holders takes three.
const TIMEOUT_IN_LEASES: u32 = 6;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a holder tries by itself, before it also asks a relay.
const RELAY_DELAY: Duration = Duration::from_millis(500);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// An invalidation was not confirmed, so some nodes may still serve the old value. Retry it.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("cannot confirm an invalidation of the cache `{cache}`: {reason}")]
pub struct InvalidationError {
    cache: String,
    reason: String,
}

/// `service_not_available`.
impl IntoStatus for InvalidationError {
    fn status(&self) -> Status {
        Status::service_not_available("").with_internal_message(self)
    }
}

impl_into_status_and_error!(InvalidationError);

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Invalidation {
    All,
    /// `key_type` is the hash of the type's name, because postcard can misread another type.
    Key {
        key_type: u64,
        key: Bytes,
    },
}

impl Invalidation {
    /// Falls back to all keys if the receivers could not find this one.
    pub(super) fn for_key<K: Eq + Serialize + DeserializeOwned>(key: &K) -> Self {
        let encoded = postcard::to_vec(key).ok().filter(|encoded| encoded.len() <= MAX_KEY_BYTES);
        let one =
            encoded.map(|encoded| Self::Key { key_type: type_hash::<K>(), key: encoded.into() });
        one.filter(|one| one.key().as_ref() == Some(key)).unwrap_or(Self::All)
    }

    /// Returns `None` if all keys must go.
    pub(super) fn key<K: DeserializeOwned>(&self) -> Option<K> {
        let Self::Key { key_type, key } = self else { return None };
        let is_readable = *key_type == type_hash::<K>() && key.len() <= MAX_KEY_BYTES;
        let (key, rest) = postcard::take_from_bytes(is_readable.then_some(key)?).ok()?;
        rest.is_empty().then_some(key)
    }
}

fn type_hash<K>() -> u64 {
    fnv1a(FNV_OFFSET, type_name::<K>().as_bytes())
}

/// The reply to each message is whether the receiver has done what it asks.
#[derive(Deserialize, Serialize)]
pub(crate) enum Message {
    /// Evict on this holder. Another run of its node cannot answer for it.
    Evict(HolderId, Invalidation),
    /// Have the invalidation confirmed.
    Relay(Invalidation),
}

/// The type-erased entries of a cache.
pub(super) trait Evict: Send + Sync {
    /// Once this returns, no read finds the key's entry, nor a load that has begun.
    fn evict(&self, invalidation: &Invalidation);
}

pub(super) struct Invalidator {
    pub(super) name: String,
    node: Box<dyn Fn() -> Option<Node> + Send + Sync>,
    entries: Arc<dyn Evict>,
    lease: Lease,
    timeout: Duration,
}

impl Invalidator {
    /// Applies for the lease.
    pub(super) async fn open(
        node: &Node,
        name: String,
        entries: Arc<dyn Evict>,
    ) -> Result<Arc<Self>> {
        let this = Arc::new(OnceLock::<Weak<Self>>::new());
        let receiver = Arc::clone(&this);
        let handler = move |body| answer(receiver.get().and_then(Weak::upgrade), body).boxed();
        let lease = node.leases().open(Purpose::Cache, &name, Some(Box::new(handler))).await?;

        let timeout = node.leases().duration * TIMEOUT_IN_LEASES;
        let invalidator = Arc::new(Self { name, node: node.downgrade(), entries, lease, timeout });
        this.get_or_init(|| Arc::downgrade(&invalidator));
        invalidator.lease.set_role(Some(Role::Serving));
        Ok(invalidator)
    }

    pub(super) fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Runs in a task, because a caller that leaves has still written its value.
    pub(super) async fn invalidate(
        self: &Arc<Self>,
        invalidation: Invalidation,
    ) -> Result<(), InvalidationError> {
        let error = |reason| InvalidationError { cache: self.name.clone(), reason };
        let stopped = || error("the node has stopped".to_owned());
        let node = (self.node)().filter(|_| !self.lease.is_closed()).ok_or_else(stopped)?;

        let (this, (sender, outcome)) = (Arc::clone(self), oneshot::channel());
        let invalidate = async move {
            let confirmed = timeout(this.timeout, this.confirm_or_relay(&invalidation)).await;
            if let Err(Err(reason)) = sender.send(confirmed.map_err(|_| this.obstacle())) {
                let cache = &this.name;
                tracing::warn!(target: "nebula::cache", cache, reason, "an abandoned invalidation has failed");
            }
        };
        node.calling_node().background.run(invalidate.boxed());
        drop(node);

        outcome.await.map_err(|_| stopped())?.map_err(error)
    }

    fn obstacle(&self) -> String {
        if self.lease.is_closed() {
            "the node has stopped".to_owned()
        } else {
            self.lease.obstacle()
        }
    }

    async fn confirm_or_relay(&self, invalidation: &Invalidation) {
        tokio::select! {
            biased;
            () = self.confirm(invalidation) => {}
            () = self.relay(invalidation) => {}
        }
    }

    /// Sends the invalidation to the holders of each view, until it is confirmed.
    async fn confirm(&self, invalidation: &Invalidation) {
        self.entries.evict(invalidation);
        let mut states = self.lease.watch();
        let mut asked = BTreeSet::new();
        let mut answered = BTreeSet::new();
        let mut requests = FuturesUnordered::new();

        loop {
            let me = states.borrow_and_update().me;
            if let Some(view) = self.lease.view_under_lease() {
                let others = view.holders.iter().map(|holder| holder.id).filter(|id| *id != me);
                let outstanding = Vec::from_iter(others.filter(|id| !answered.contains(id)));
                if outstanding.is_empty() {
                    return;
                }
                let unasked = outstanding.into_iter().filter(|id| asked.insert(*id));
                requests.extend(unasked.map(|id| self.evict_on(id, invalidation)));
            }

            tokio::select! {
                biased;
                Some(id) = requests.next() => {
                    answered.insert(id);
                    while let Some(Some(id)) = requests.next().now_or_never() {
                        answered.insert(id);
                    }
                }
                _ = states.changed() => {}
            }
        }
    }

    /// Retries until the holder has answered, and returns it.
    async fn evict_on(&self, holder: HolderId, invalidation: &Invalidation) -> HolderId {
        let message = encode(&Message::Evict(holder, invalidation.clone()));
        let mut backoff = BACKOFF;
        while !self.request(holder.node, &message).await {
            sleep(backoff.next_delay()).await;
        }
        holder
    }

    /// Asks the members in turn, oldest first. All members can reach that one.
    async fn relay(&self, invalidation: &Invalidation) {
        if self.lease.view_under_lease().is_some() {
            sleep(RELAY_DELAY).await;
        }
        let message = encode(&Message::Relay(invalidation.clone()));
        let me = self.lease.watch().borrow().me.node;

        for turn in 0.. {
            let view = self.lease.view();
            let members = view.holders.iter().filter(|held| held.is_member() && held.id.node != me);
            if let Some(relay) = members.cycle().nth(turn)
                && self.request(relay.id.node, &message).await
            {
                return;
            }
            sleep(RELAY_DELAY).await;
        }
    }

    async fn request(&self, to: NodeId, message: &Bytes) -> bool {
        let reply = self.lease.send(to, message.clone(), REQUEST_TIMEOUT).await;
        reply.is_ok_and(|reply| decode_reply(&reply) == Ok(true))
    }
}

async fn answer(receiver: Option<Arc<Invalidator>>, body: Bytes) -> Result<Bytes, HandlerError> {
    let receiver = receiver.ok_or(HandlerError::Draining)?;
    let message = postcard::from_bytes(&body);
    let is_done = match message.map_err(|error| HandlerError::Malformed(error.to_string()))? {
        Message::Evict(holder, invalidation) => {
            receiver.entries.evict(&invalidation);
            receiver.lease.watch().borrow().me.run == holder.run
        }
        Message::Relay(invalidation) => {
            timeout(REQUEST_TIMEOUT / 2, receiver.confirm(&invalidation)).await.is_ok()
        }
    };
    Ok(encode(&is_done))
}
