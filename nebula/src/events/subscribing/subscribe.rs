//! Subscribing to events: [`Subscribe`].
//!
//! Awaiting the builder calls `register`, which:
//!
//! 1. adds the subscription to its topic. On a leaf, it then subscribes at the hub and returns;
//! 2. starts the service that receives the type's events, unless it is running;
//! 3. *announces* the subscription: sends this node's keys to each publisher, as a filter;
//! 4. for a type with `keep_last`, fetches the retained events and puts them first in the buffer.
//!
//! Dropping the `SubscriptionGuard` removes the subscription. The service stops once the type has
//! had no subscription for `IDLE_TIMEOUT`.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use macula::trust::access::Permission;
use nebula_codec::Format;
use nebula_util::discard::Discard as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::announce::{PUBLISHER, announce, announce_to, broadcast_record, watch_publishers};
use super::gaps::report_filtered;
use super::logic::buffer::{BufferedEvent, DEFAULT_BUFFER_CAPACITY};
use super::receiver::start_receiver;
use super::subscription::Subscription;
use crate::call::reply::NodeRef;
use crate::contract::codec;
use crate::events::contract::{EventSourceClient, KeptEvents};
use crate::events::error::SubscribeError;
use crate::events::event::{Event, KeyedEvent, SharedEvent, TextKey};
use crate::events::leaves;
use crate::events::outcomes::missed::{Missed, MissedReason};
use crate::events::topic::Topic;
use crate::events::topic::registry::Topics;
use crate::events::topic::subscribers::{DeliveredEvent, LocalSubscription};
use crate::events::wire::frames;
use crate::events::wire::interest::{Interest, KeySelection};
use crate::events::wire::key_bytes::{MAX_KEY_BYTES, has_deterministic_encoding, key_bytes};
use crate::events::wire::keys::Pattern;
use crate::node::Node;
use crate::node::support::key::IntoKey;
use crate::node::support::{DIRECTORY_TIMEOUT, in_runtime, others_serving, run_in_task, spawn};

/// The maximum number of subscriptions to one type of events on a node.
pub(crate) const MAX_SUBSCRIPTIONS: usize = 65_536;
/// The maximum number of pattern subscriptions to one event type on a node.
pub(crate) const MAX_PATTERN_SUBSCRIPTIONS: usize = 1024;
/// How long a new subscription or worker waits for all publishers to learn of it.
pub(crate) const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node keeps receiving events of a type after its last subscription is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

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

    /// Returns a future that resolves the topic by calling `topic`, and subscribes to it.
    pub(crate) fn subscribe_to(
        self,
        topic: impl FnOnce(&Node) -> Result<Arc<Topic>, SubscribeError> + Send + 'static,
    ) -> BoxFuture<'n, Result<Subscription<E>, SubscribeError>> {
        let Self { node, only, buffer, is_lossless, excludes_local, .. } = self;
        Box::pin(in_runtime(node, async move {
            let topic = topic(node)?;
            let excluded_node = excludes_local.then_some(node.id());
            let subscriber = LocalSubscription::new(
                KeySelection::new(only?),
                is_lossless,
                excluded_node,
                buffer,
            );
            Ok(Subscription::new(register(node, topic, subscriber).await?))
        }))
    }
}

/// Adds a subscriber to its topic, and announces it to the publishers.
// Boxed so that it is compiled once, and not for each type of event.
pub(crate) fn register(
    node: &Node,
    topic: Arc<Topic>,
    subscriber: LocalSubscription,
) -> BoxFuture<'_, Result<SubscriptionGuard, SubscribeError>> {
    Box::pin(async move {
        let authorized = node.mesh().authorize(node.id(), Permission::Subscribe(topic.info.name));
        authorized.map_err(|denial| SubscribeError::Denied(denial.to_string().into()))?;

        let topics = Topics::for_node(node);
        let mut registration = SubscriptionGuard::new(&topic, node, subscriber)?;
        if topic.is_via_hub {
            let task =
                leaves::subscription::subscribe(node, &topic, &registration.subscriber).await?;
            registration.leaf_task = Some(task);
            return Ok(registration);
        }

        let started_receiver =
            run_in_task(node, start_receiver(Arc::clone(&topic), node.clone())).await?;
        watch_publishers(topics, node);

        // Publishers find a new service in this node's directory record. A node that starts
        // publishing later discovers this node and notifies it.
        if started_receiver {
            broadcast_record(node).await;
        } else {
            wait_for_directory(node).await;
        }

        // Announcements to slower publishers finish in the background.
        if topic.info.keep_last {
            let (retained, unanswered) = registration.fetch_retained_events().await;
            // If the service is new, each publisher has yet to open a session with it. A session
            // begins with the retained events, so those of a slow publisher are not lost.
            registration.seed_retained(retained, if started_receiver { &[] } else { &unanswered });
        } else {
            let publishers = others_serving(node, PUBLISHER).into_iter();
            let announcements = join_all(publishers.map(|to| registration.announce_to(to)));
            timeout(ANNOUNCE_TIMEOUT, announcements)
                .await
                .discard("a late announcement reports its gap");
            // The subscription starts now, so earlier losses are not reported.
            drop(registration.subscriber.with_buffer(|buffer| buffer.skip_past_losses()));
        }

        topic.timeline.subscribed_at.lock().get_or_insert_with(Instant::now);
        topic.notify_changed();
        Ok(registration)
    })
}

/// Waits, with a short timeout, for the directory records of all nodes.
async fn wait_for_directory(node: &Node) {
    let mut view_changes = node.mesh().watch_view();
    let complete = async {
        while !node.mesh().view().is_complete() && view_changes.changed().await.is_ok() {}
    };
    timeout(DIRECTORY_TIMEOUT, complete).await.discard("later publishers report their gap");
}

impl<'n, E: Event, Keys> IntoFuture for Subscribe<'n, E, Keys> {
    type Output = Result<Subscription<E>, SubscribeError>;
    type IntoFuture = BoxFuture<'n, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.subscribe_to(|node| Ok(Topics::for_node(node).topic::<E>(node)?))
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

/// A guard that keeps a subscriber registered in its topic.
pub(crate) struct SubscriptionGuard {
    pub(crate) topic: Arc<Topic>,
    pub(crate) subscriber: Arc<LocalSubscription>,
    node: Node,
    /// The subscriber's id in `topic.subscribers`.
    id: u64,
    /// On a leaf, the task that maintains the subscription at the hub.
    leaf_task: Option<AbortOnDropHandle<()>>,
}

impl SubscriptionGuard {
    fn new(
        topic: &Arc<Topic>,
        node: &Node,
        subscriber: LocalSubscription,
    ) -> Result<Self, SubscribeError> {
        let subscriber = Arc::new(subscriber);
        let mut subscribers = topic.subscribers.write();
        let has_patterns = !subscriber.key_selection.patterns.is_empty();
        if subscribers.len() >= MAX_SUBSCRIPTIONS {
            return Err(SubscribeError::TooMany { limit: MAX_SUBSCRIPTIONS });
        }
        if has_patterns && subscribers.pattern_subscription_count() >= MAX_PATTERN_SUBSCRIPTIONS {
            return Err(SubscribeError::TooManyPatterns { limit: MAX_PATTERN_SUBSCRIPTIONS });
        }

        let id = subscribers.add(&subscriber).ok_or(SubscribeError::NodeStopped)?;
        drop(subscribers);
        topic.report_backlog();
        topic.refresh_cached_flags();
        Ok(Self { topic: Arc::clone(topic), subscriber, node: node.clone(), id, leaf_task: None })
    }

    /// Announces the subscription to a publisher. If the caller stops waiting for that, the
    /// subscription later [reports](super::gaps) what it has missed meanwhile.
    fn announce_to(&self, publisher: NodeRef) -> oneshot::Receiver<()> {
        let (done, acknowledged) = oneshot::channel();
        let topic = Arc::clone(&self.topic);
        let node = self.node.clone();
        let subscription = Arc::downgrade(&self.subscriber);
        let since = Instant::now();

        spawn(&self.node, async move {
            announce_to(Arc::clone(&topic), node.clone(), publisher.id).await;
            let is_late = done.send(()).is_err();
            if is_late && subscription.strong_count() > 0 {
                report_filtered(&topic, &node, publisher, subscription, since).await;
            }
        });
        acknowledged
    }

    /// Announces the subscription to each publisher, and fetches its retained events. Also returns
    /// the publishers that did not reply in time.
    async fn fetch_retained_events(&self) -> (Vec<(NodeRef, KeptEvents)>, Vec<NodeRef>) {
        let deadline = Instant::now() + ANNOUNCE_TIMEOUT;
        let client = EventSourceClient::new(&self.node);

        // Yields `None` if the call fails. Otherwise it yields the publisher with its retained
        // events, which are `None` if it does not publish this type, or may not.
        let fetch = async |publisher: NodeRef| {
            self.announce_to(publisher.clone()).await.discard("the next call fails too");
            let has_same_key_type =
                self.topic.publisher_state(publisher.id).has_same_key_type.load(Ordering::SeqCst);
            let key_selection =
                self.subscriber.key_selection.interests().filter(|_| has_same_key_type);
            let call = client.last_events(self.topic.service.clone(), key_selection);
            let retained = call.to(publisher.id).no_wait().await.inspect_err(|error| {
                tracing::debug!(target: "nebula::pubsub::subscribe", %error, "cannot fetch retained events from publisher");
            });
            let needed = Permission::Publish(self.topic.info.name);
            let is_allowed = |_: &_| self.node.mesh().authorize(publisher.id, needed).is_ok();
            let retained = retained.ok()?.filter(is_allowed);
            Some((publisher, retained))
        };

        let mut unanswered = others_serving(&self.node, PUBLISHER);
        let mut fetches = FuturesUnordered::from_iter(unanswered.clone().into_iter().map(fetch));
        let mut retained_by_publisher = Vec::new();
        while let Ok(Some(reply)) = timeout_at(deadline, fetches.next()).await {
            let Some((publisher, retained)) = reply else { continue };
            unanswered.retain(|other| other.id != publisher.id);
            retained_by_publisher.extend(retained.map(|retained| (publisher, retained)));
        }

        // A publisher that has left took its retained events with it.
        let remaining = others_serving(&self.node, PUBLISHER);
        unanswered.retain(|peer| remaining.contains(peer));

        if self.topic.is_published() && self.subscriber.excluded_node.is_none() {
            let wanted = self.subscriber.key_selection.interests();
            let retained = self.topic.retained_events(wanted);
            retained_by_publisher.push((NodeRef::clone(&self.topic.this_node), retained));
        }
        (retained_by_publisher, unanswered)
    }

    /// Seeds the subscription with the newest retained event of each key across all publishers.
    /// Evicted keys and `unanswered` publishers are reported as losses before these events.
    fn seed_retained(
        &self,
        retained_by_publisher: Vec<(NodeRef, KeptEvents)>,
        unanswered: &[NodeRef],
    ) {
        let mut start_positions = BTreeMap::new();
        let mut evictions = Vec::new();
        let mut events = Vec::new();
        // For each key, the time and the publisher of its newest event. The higher id wins a tie.
        let mut newest = BTreeMap::new();

        for (publisher, retained) in retained_by_publisher {
            let publisher = Arc::new(publisher);
            start_positions.insert(publisher.id, (retained.run, retained.next));
            if retained.forgotten > 0 {
                evictions.push(Missed::new(&publisher, retained.forgotten, MissedReason::NotKept));
            }

            // Events are sorted by the running maximum of their publisher's times. That keeps a
            // node's events in sequence number order, even if it published several concurrently,
            // or an earlier one has the time of another publisher's equal event.
            let mut sort_time = 0;
            for frame in frames::read(&retained.events).unwrap_or_default() {
                sort_time = frame.time.max(sort_time);
                let log = &self.topic.dropped_fields;
                let Ok(event) = (self.topic.decode)(frame.body, frame.format, log) else {
                    continue;
                };
                let key = (self.topic.encoded_key)(&event)
                    .filter(|key| self.subscriber.key_selection.matches(key));
                let Some(key) = key else { continue };

                let stamp = (frame.time, publisher.id);
                let known = newest.entry(key.clone()).or_insert(stamp);
                *known = stamp.max(*known);
                let event = DeliveredEvent::new(&publisher, &frame, &key, &event);
                let event = DeliveredEvent { seq: frame.seq, ..event }.to_buffered();
                events.push(RetainedCandidate { time: frame.time, sort_time, key, event });
            }
        }

        // These times let the receiver drop older retained events that a later session brings.
        for (key, (time, _)) in &newest {
            self.topic.newest_event_times.lock().add(key, *time);
        }

        events.retain(|RetainedCandidate { time, key, event, .. }| {
            newest.get(key) == Some(&(*time, event.publisher.id))
        });
        events.sort_by_key(|candidate| (candidate.sort_time, candidate.event.publisher.id));
        let events = events.into_iter().map(|newest| newest.event).collect();

        let forgotten = evictions.iter().map(|missed| missed.count).sum();
        self.topic.metrics.missed(MissedReason::NotKept, forgotten);
        self.topic.metrics.missed(MissedReason::NotFetched, unanswered.len() as u64);
        evictions.extend(unanswered.iter().map(|id| Missed::new(id, 1, MissedReason::NotFetched)));

        self.subscriber.seed_retained(start_positions, events, evictions);
    }
}

/// A fetched retained event, which another publisher's event of the same key may supersede.
struct RetainedCandidate {
    /// The publish time in nanoseconds since the Unix epoch.
    time: u64,
    /// The time by which the events of all publishers are ordered.
    sort_time: u64,
    key: Bytes,
    event: BufferedEvent<SharedEvent>,
}

impl Drop for SubscriptionGuard {
    fn drop(&mut self) {
        let mut subscribers = self.topic.subscribers.write();
        let narrows_filter = subscribers.remove(self.id);
        let is_last = subscribers.len() == 0;
        drop(subscribers);
        self.topic.refresh_cached_flags();
        // Publishers may have been blocked on this subscription.
        self.topic.notify_changed();

        let topic = Arc::clone(&self.topic);
        let node = self.node.clone();
        // Publishers detect a departing node on their own.
        if (narrows_filter || is_last) && !node.mesh().is_draining() && !topic.is_via_hub {
            // Only the last subscription starts an idle period. If another period starts during the
            // sleep, `epoch` is outdated, and this task leaves the service running.
            let epoch = topic.idle_epoch.fetch_add(u64::from(is_last), Ordering::SeqCst) + 1;
            spawn(&self.node, async move {
                announce(&topic, &node).await;
                if is_last {
                    // Strong references would keep the port of a stopped node open meanwhile.
                    let idle = Arc::downgrade(&topic);
                    drop((topic, node));
                    sleep(IDLE_TIMEOUT).await;
                    if let Some(topic) = idle.upgrade() {
                        topic.stop_receiver_if_unused(epoch).await;
                    }
                }
            });
        }
    }
}
