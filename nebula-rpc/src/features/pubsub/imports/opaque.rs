//! Opaque events, whose type this program does not have. Bridges use them to forward events.

use std::any::TypeId;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use macula::identity::NodeId;
use nebula_codec::Format;
use serde::{Deserialize, Serialize};

use super::logic::imported_keys;
use crate::client::reply::NodeRef;
use crate::context::trace::TraceContext;
use crate::features::pubsub::contract::EventSourceClient;
use crate::features::pubsub::error::{PublishError, SubscribeError};
use crate::features::pubsub::event::{Event, EventInfo, NoKey};
use crate::features::pubsub::outcomes::metrics::TopicMetrics;
use crate::features::pubsub::publishing::logic::subscribing_nodes::EventTypeKeys;
use crate::features::pubsub::publishing::publish::{MAX_EVENT_BYTES, publish_encoded};
use crate::features::pubsub::subscribing::announce::PUBLISHER;
use crate::features::pubsub::subscribing::logic::sequence::OrderedBatch;
use crate::features::pubsub::subscribing::subscribe::{
    ANNOUNCE_TIMEOUT, Subscribe, SubscriptionGuard, register,
};
use crate::features::pubsub::subscribing::subscription::Subscription;
use crate::features::pubsub::topic::Topic;
use crate::features::pubsub::topic::logic::outbox::OutgoingEvent;
use crate::features::pubsub::topic::registry::{EventHub, SameName};
use crate::features::pubsub::topic::subscribers::{LocalSubscription, SharedEvent};
use crate::features::pubsub::wire::frames::{self, EncodedEvent, EventFrame};
use crate::features::pubsub::wire::interest::KeySelection;
use crate::features::pubsub::wire::key_bytes::MAX_KEY_BYTES;
use crate::features::support::{in_runtime, others_serving};
use crate::node::Node;

/// An event as its publisher encoded it, with field names: see [`OpaqueEvents`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OpaqueEvent {
    /// A random id of the publisher, regenerated at each start.
    pub run: u64,
    /// The sequence number, consecutive within one event type and run.
    pub number: u64,
    /// The publish time in nanoseconds since the Unix epoch if the event type has `keep_last`,
    /// otherwise zero. It is not serialized, and only [`OpaqueEvents::republish`] uses it.
    #[serde(skip)]
    #[doc(hidden)]
    pub time: u64,
    /// Between bridges, it may be [annotated](imported_keys).
    key: Bytes,
    body: Bytes,
    trace: Option<String>,
}

impl OpaqueEvent {
    /// The combined size of the key and the value, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.body.len()
    }

    /// The encoded key. Equal keys of one event type have equal bytes.
    #[doc(hidden)]
    pub fn key_bytes(&self) -> &Bytes {
        &self.key
    }

    /// Removes the key's CBOR form, which bridges up to 0.1.2 would take for a part of the key.
    #[doc(hidden)]
    #[must_use]
    pub fn without_annotation(&self) -> Self {
        let key = imported_keys::split(&self.key).map_or_else(|| self.key.clone(), |(key, _)| key);
        Self { key, ..self.clone() }
    }

    pub(crate) fn read(frame: &EventFrame<'_>, run: u64) -> Option<SharedEvent> {
        Self::from_frame(frame, run).map(|event| Arc::new(event.without_annotation()) as _)
    }

    fn from_frame(frame: &EventFrame<'_>, run: u64) -> Option<Self> {
        let key = Bytes::copy_from_slice(frame.key);
        let body = Bytes::copy_from_slice(frame.body);
        let trace = frame.trace.map(|trace| trace.to_string());
        let event = Self { run, number: frame.seq, time: frame.time, key, body, trace };
        (frame.format == Format::Cbor).then_some(event)
    }

    pub(crate) fn encode(&self, time: u64) -> Result<EncodedEvent, PublishError> {
        if self.key.len() > MAX_KEY_BYTES {
            return Err(PublishError::KeyTooLarge { bytes: self.key.len(), limit: MAX_KEY_BYTES });
        }
        if self.size() > MAX_EVENT_BYTES {
            return Err(PublishError::TooLarge { bytes: self.size(), limit: MAX_EVENT_BYTES });
        }
        let trace: Option<TraceContext> = self.trace.as_ref().and_then(|text| text.parse().ok());
        let write = |out: &mut Vec<u8>, bytes: &[u8]| {
            out.extend_from_slice(bytes);
            Ok::<_, PublishError>(())
        };
        EncodedEvent::encode(
            Format::Cbor,
            trace,
            time,
            |out| write(out, &self.key),
            |out| write(out, &self.body),
        )
    }
}

impl Event for OpaqueEvent {
    const INFO: EventInfo = EventInfo::new("nebula.opaque", 1);
    type Key = NoKey;

    fn key(&self) -> &NoKey {
        &NoKey
    }
}

/// Events of one publisher, in order: see [`OpaqueEvents::observe`].
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(hidden)]
pub struct OpaqueBatch {
    /// The node that published the events.
    pub publisher: NodeRef,
    /// The publisher's [run](OpaqueEvent::run).
    pub run: u64,
    /// Set in the first batch of a connection to the publisher: the sequence number of the first
    /// live event. Events with lower numbers are retained events.
    pub opened: Option<u64>,
    /// The events. A gap in their sequence numbers is a loss.
    pub events: Vec<OpaqueEvent>,
    /// The sequence number that follows the batch.
    pub end: u64,
}

pub(crate) type Observer = Arc<dyn Fn(&OpaqueBatch) + Send + Sync>;

/// Keeps the callback of [`OpaqueEvents::observe`] subscribed until it is dropped.
#[must_use = "dropping it unsubscribes"]
#[doc(hidden)]
pub struct ObserverGuard(SubscriptionGuard);

impl std::fmt::Debug for ObserverGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ObserverGuard").field(&self.0.topic.info.name).finish()
    }
}

/// A handle to the events of one name, on a node that does not have their type. It can receive
/// these events, and republish events that were received elsewhere.
///
/// ```no_run
/// # use nebula::pubsub::OpaqueEvents;
/// # async fn example(here: &nebula::Node, there: &nebula::Node) -> Result<(), Box<dyn std::error::Error>> {
/// let mut prices = OpaqueEvents::new(here, "PriceChanged")?.subscribe(1024).await?;
/// let copies = OpaqueEvents::new(there, "PriceChanged")?;
/// while let Some(price) = prices.next().await {
///     match price {
///         Ok(price) => copies.publish((*price).clone()).await?,
///         Err(missed) => copies.report_missed(missed.count),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct OpaqueEvents {
    pub(crate) node: Node,
    pub(crate) topic: Arc<Topic>,
    pub(crate) cluster: Option<Arc<str>>,
}

impl OpaqueEvents {
    /// Creates a handle to the events with this name. From version 2 on, the name ends with the
    /// version: `PriceChanged:2`. The name stays allocated for the life of the process.
    ///
    /// # Errors
    ///
    /// The node already has a Rust type registered for these events.
    pub fn new(node: &Node, name: &str) -> Result<Self, SameName> {
        let hub = EventHub::for_node(node);
        let known = hub.topics_where(|topic| topic.info.name == name).pop();
        let name = known.map_or_else(|| &*name.to_owned().leak(), |topic| topic.info.name);
        let info = EventInfo::new(name, 1);
        // Other nodes then exchange all events unfiltered, encoded with field names.
        let create = || Topic::untyped(node, name, EventTypeKeys::default());
        let topic = hub.get_or_create_topic::<OpaqueEvent>(info, create)?;
        Ok(Self { node: node.clone(), topic, cluster: None })
    }

    /// Sets the [cluster](crate::features::pubsub::Received::cluster) that subscribers see for the events that this
    /// handle [republishes](Self::republish). A name of more than 255 bytes is omitted.
    #[must_use]
    #[doc(hidden)]
    pub fn with_cluster(self, cluster: &str) -> Self {
        Self { cluster: Some(cluster.into()), ..self }
    }

    /// Subscribes to the events that other nodes publish from now on, with the given
    /// [`buffer`](Subscribe::buffer) size.
    ///
    /// # Errors
    ///
    /// As for [`Node::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future removes the subscription.
    pub async fn subscribe(
        &self,
        buffer: usize,
    ) -> Result<Subscription<OpaqueEvent>, SubscribeError> {
        let subscribe = Subscribe::new(&self.node).buffer(buffer).from_others();
        let topic = Arc::clone(&self.topic);
        subscribe.subscribe_to(|_| Ok(topic)).await
    }

    /// Publishes an event with this node as its publisher.
    ///
    /// # Errors
    ///
    /// As for [`Node::publish`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event is either queued for all its receivers or not published.
    pub async fn publish(&self, event: OpaqueEvent) -> Result<(), PublishError> {
        let topic = Arc::clone(&self.topic);
        let published = publish_encoded(&self.node, topic, Arc::new(event), |event, _, _, _| {
            let event: &OpaqueEvent = event.downcast_ref().ok_or(PublishError::NodeStopped)?;
            let cbor = event.encode(0)?;
            Ok(OutgoingEvent { key: cbor.key(), compact: None, cbor: Some(cbor) })
        });
        in_runtime(&self.node, published).await
    }

    /// Passes each batch of events from another node to `observer`, which must not block. Unlike a
    /// subscription, it sees retained events and the position of publishers that are idle. It does
    /// not see [republished](Self::republish) events.
    ///
    /// # Errors
    ///
    /// As for [`Node::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future removes the subscription.
    #[doc(hidden)]
    pub async fn observe(
        &self,
        observer: impl Fn(&OpaqueBatch) + Send + Sync + 'static,
    ) -> Result<ObserverGuard, SubscribeError> {
        let mut subscriber = LocalSubscription::new(KeySelection::Everything, false, None, 1);
        subscriber.observer = Some(Arc::new(observer));
        let registered = register(&self.node, Arc::clone(&self.topic), subscriber, false, true);
        in_runtime(&self.node, registered).await.map(ObserverGuard)
    }

    /// Asks each publisher for how many keys it has evicted the retained event. Those that do not
    /// reply within a second are omitted.
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn evicted_keys(&self) -> Vec<(NodeId, u64)> {
        let client = EventSourceClient::new(&self.node);
        let ask = async |publisher: NodeId| {
            let call = client.last_events(self.topic.service.clone(), None).to(publisher);
            Some((publisher, call.no_wait().timeout(ANNOUNCE_TIMEOUT).await.ok()??.forgotten))
        };
        let asked = others_serving(&self.node, PUBLISHER).into_iter().map(|it| ask(it.id));
        join_all(Vec::from_iter(asked)).await.into_iter().flatten().collect()
    }

    /// Makes subscriptions on other nodes report `count` missed events.
    pub fn report_missed(&self, count: u64) {
        self.topic.outbox.lock().report_missed(count);
    }
}

impl std::fmt::Debug for OpaqueEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OpaqueEvents").field(&self.topic.info.name).finish()
    }
}

impl Topic {
    pub(crate) fn untyped(node: &Node, name: &'static str, type_keys: EventTypeKeys) -> Self {
        let mut topic = Self::new::<OpaqueEvent>(node);
        topic.info = EventInfo::new(name, 1);
        topic.service = topic.info.service();
        topic.type_keys = type_keys;
        topic.metrics = TopicMetrics::new(node, name);
        topic
    }

    /// Whether this topic's events are left undecoded.
    pub(crate) fn is_opaque(&self) -> bool {
        self.type_id == TypeId::of::<OpaqueEvent>()
    }

    /// Passes a batch to the observers. Returns whether there are other subscriptions.
    pub(crate) fn notify_observers(&self, publisher: &NodeRef, ordered: &OrderedBatch) -> bool {
        let subscribers = self.subscribers.read();
        let observers = subscribers.observers();
        let subscription_count = subscribers.len();
        drop(subscribers);
        let head = ordered.batch.head;
        let (frames, _) = frames::read_with_positions(&ordered.batch.events).unwrap_or_default();
        if !observers.is_empty() && frames.iter().all(|frame| frame.origin.is_none()) {
            let frames = frames.iter().filter(|frame| frame.seq >= ordered.first_new_seq);
            let events = frames.filter_map(|frame| OpaqueEvent::from_frame(frame, head.run));
            let publisher = publisher.clone();
            let events = Vec::from_iter(events);
            self.metrics.received(events.len() as u64);
            let batch = OpaqueBatch {
                publisher,
                run: head.run,
                opened: head.opened,
                events,
                end: head.end,
            };
            observers.iter().for_each(|observer| observer(&batch));
        }
        observers.len() < subscription_count
    }
}
