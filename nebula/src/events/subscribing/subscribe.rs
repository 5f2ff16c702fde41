//! Subscribing to events: [`Subscribe`].

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nebula_codec::Format;

use super::logic::buffer::DEFAULT_BUFFER_CAPACITY;
use super::register::register;
use super::subscription::Subscription;
use crate::contract::codec;
use crate::events::error::SubscribeError;
use crate::events::event::{Event, KeyedEvent, TextKey};
use crate::events::topic::registry::Topics;
use crate::events::topic::subscribers::LocalSubscription;
use crate::events::wire::interest::{Interest, KeySelection};
use crate::events::wire::key_bytes::{MAX_KEY_BYTES, has_deterministic_encoding, key_bytes};
use crate::events::wire::keys::Pattern;
use crate::node::Node;
use crate::node::support::in_runtime;
use crate::node::support::key::IntoKey;

/// How long a new subscription or worker waits for all publishers to learn of it.
pub(crate) const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Builder for a subscription: see [`Node::subscribe`](nebula::Node::subscribe). Awaiting it starts
/// the subscription.
///
/// Without a key or a pattern, the subscription receives all events of the type. The typestate
/// `Keys` records whether such a filter is set.
///
/// # Cancel safety
///
/// Dropping the future removes the subscription.
#[must_use = "a subscription does not start until it is awaited: `.await`"]
pub struct Subscribe<'n, E, Keys = AllKeys> {
    node: &'n Node,
    /// The keys and patterns, or `None` for all events. The error of the first invalid one is kept
    /// here until the builder is awaited.
    only: Result<Option<Vec<Interest>>, SubscribeError>,
    buffer: usize,
    is_lossless: bool,
    excludes_local: bool,
    kind: PhantomData<fn() -> (E, Keys)>,
}

/// Marks a [`Subscribe`] without keys and patterns.
#[derive(Clone, Copy, Debug)]
pub enum AllKeys {}

/// Marks a [`Subscribe`] with keys or patterns.
#[derive(Clone, Copy, Debug)]
pub enum SomeKeys {}

impl<'n, E: Event> Subscribe<'n, E> {
    pub(crate) fn new(node: &'n Node) -> Self {
        Self {
            node,
            only: Ok(None),
            buffer: DEFAULT_BUFFER_CAPACITY,
            is_lossless: false,
            excludes_local: false,
            kind: PhantomData,
        }
    }

    /// The node, and whether any option differs from its default.
    pub(crate) fn into_parts(self) -> (&'n Node, bool) {
        let has_options =
            self.buffer != DEFAULT_BUFFER_CAPACITY || self.is_lossless || self.excludes_local;
        (self.node, has_options)
    }
}

impl<'n, E: Event, Keys> Subscribe<'n, E, Keys> {
    /// Subscribes to events with this key. Can be called multiple times.
    pub fn key(self, key: impl IntoKey<E::Key>) -> Subscribe<'n, E, SomeKeys>
    where
        E: KeyedEvent,
    {
        self.add_interest(key.with_key(|key| {
            let bytes = key_bytes(key)?;
            if bytes.len() > MAX_KEY_BYTES {
                return Err(SubscribeError::KeyTooLarge { limit: MAX_KEY_BYTES });
            }
            if !has_deterministic_encoding(key) {
                let key_type = std::any::type_name::<E::Key>();
                return Err(SubscribeError::UnorderedKey { event: E::INFO.name, key_type });
            }
            Ok(Interest::Key(bytes.into()))
        }))
    }

    /// Subscribes to events with any of these keys. An empty list matches no event.
    pub fn keys<K: IntoKey<E::Key>>(
        self,
        keys: impl IntoIterator<Item = K>,
    ) -> Subscribe<'n, E, SomeKeys>
    where
        E: KeyedEvent,
    {
        keys.into_iter().fold(self.with_keys(), Subscribe::key)
    }

    /// Subscribes to events whose key matches a [pattern](Pattern), such as `eu.*.orders`. Can be
    /// called multiple times, and combined with keys.
    pub fn matching(self, pattern: &str) -> Subscribe<'n, E, SomeKeys>
    where
        E: KeyedEvent,
        E::Key: TextKey,
    {
        self.add_interest(match pattern.parse::<Pattern>() {
            Ok(pattern) if pattern.has_wildcards() => Ok(Interest::Pattern(pattern.to_string())),
            // All string keys are encoded like a `String`.
            Ok(pattern) => codec::encode(&pattern.to_string(), Format::Postcard)
                .map(Interest::Key)
                .map_err(Into::into),
            Err(error) => Err(error.into()),
        })
    }

    /// Sets the buffer capacity in events. The default is 1024, and 0 is treated as 1.
    ///
    /// The buffer is also limited to 4 MiB of encoded events, but the newest event always fits. On
    /// overflow the oldest events are dropped, and the subscription yields a
    /// [`Missed`](crate::events::Missed). A [`lossless`](Self::lossless) subscription
    /// applies backpressure at these limits instead, so events that are already in flight may
    /// exceed them.
    ///
    /// A leaf that catches up after it has attached gets its backlog as fast as the subscription
    /// reads, for up to two minutes.
    pub fn buffer(mut self, events: usize) -> Self {
        self.buffer = events;
        self
    }

    /// Applies backpressure to publishers when the buffer is full, instead of dropping events.
    ///
    /// A full buffer blocks every publisher whose events match any of this node's subscriptions to
    /// this type, and stalls those other subscriptions too.
    pub fn lossless(mut self) -> Self {
        self.is_lossless = true;
        self
    }

    /// Excludes the events that this node publishes itself.
    pub fn from_others(mut self) -> Self {
        self.excludes_local = true;
        self
    }

    fn add_interest(
        self,
        interest: Result<Interest, SubscribeError>,
    ) -> Subscribe<'n, E, SomeKeys> {
        let mut subscribe: Subscribe<'n, E, SomeKeys> = self.with_keys();
        match (&mut subscribe.only, interest) {
            (Ok(Some(interests)), Ok(interest)) => interests.push(interest),
            (only @ Ok(_), Err(error)) => *only = Err(error),
            _ => {}
        }
        subscribe
    }

    /// Switches the typestate to `SomeKeys`.
    fn with_keys(self) -> Subscribe<'n, E, SomeKeys> {
        let Self { node, only, buffer, is_lossless, excludes_local, .. } = self;
        let only = only.map(|only| Some(only.unwrap_or_default()));
        Subscribe { node, only, buffer, is_lossless, excludes_local, kind: PhantomData }
    }
}

impl<'n, E: Event, Keys> IntoFuture for Subscribe<'n, E, Keys> {
    type Output = Result<Subscription<E>, SubscribeError>;
    type IntoFuture = BoxFuture<'n, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { node, only, buffer, is_lossless, excludes_local, .. } = self;
        Box::pin(in_runtime(node, async move {
            let topic = Topics::for_node(node).topic::<E>(node)?;
            let excluded_node = excludes_local.then_some(node.id());
            let keys = KeySelection::new(only?);
            let subscriber = LocalSubscription::new(keys, is_lossless, excluded_node, buffer);
            Ok(Subscription::new(register(node, topic, subscriber).await?))
        }))
    }
}

impl<E, Keys> fmt::Debug for Subscribe<'_, E, Keys> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscribe")
            .field("buffer", &self.buffer)
            .field("is_lossless", &self.is_lossless)
            .finish_non_exhaustive()
    }
}
