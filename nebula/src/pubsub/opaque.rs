//! Opaque events, whose type this program does not have. Bridges use them to forward events.

use std::any::TypeId;
use std::sync::Arc;

use bytes::Bytes;
use nebula_codec::Format;
use serde::{Deserialize, Serialize};

use super::error::{PublishError, SubscribeError};
use super::event::{Event, EventInfo, NoKey};
use super::hub::{EventHub, SameName};
use super::logic::frames::{EncodedEvent, EventFrame};
use super::logic::key_bytes::MAX_KEY;
use super::logic::outbox::OutgoingEvent;
use super::logic::subscribing_nodes::EventTypeKeys;
use super::publish::{MAX_EVENT_BYTES, publish_encoded};
use super::subscribe::Subscribe;
use super::subscribers::SharedEvent;
use super::subscription::Subscription;
use super::telemetry::TopicMetrics;
use super::topic::Topic;
use crate::builtin::in_runtime;
use crate::context::trace::TraceContext;
use crate::node::Node;

/// An event as its publisher encoded it, with field names: see [`OpaqueEvents`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OpaqueEvent {
    /// A random id of the publisher, regenerated at each start.
    pub run: u64,
    /// The sequence number, consecutive within one event type and run.
    pub number: u64,
    key: Bytes,
    body: Bytes,
    trace: Option<String>,
}

impl OpaqueEvent {
    /// The combined size of the key and the value, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.body.len()
    }

    pub(super) fn read(frame: &EventFrame<'_>, run: u64) -> Option<SharedEvent> {
        let (key, body) = (Bytes::copy_from_slice(frame.key), Bytes::copy_from_slice(frame.body));
        let trace = frame.trace.map(|trace| trace.to_string());
        let event = Self { run, number: frame.number, key, body, trace };
        (frame.format == Format::Cbor).then(|| Arc::new(event) as _)
    }

    fn encode(&self) -> Result<OutgoingEvent, PublishError> {
        if self.key.len() > MAX_KEY {
            return Err(PublishError::KeyTooLarge { bytes: self.key.len(), limit: MAX_KEY });
        }
        if self.size() > MAX_EVENT_BYTES {
            return Err(PublishError::TooLarge { bytes: self.size(), limit: MAX_EVENT_BYTES });
        }
        let trace: Option<TraceContext> = self.trace.as_ref().and_then(|text| text.parse().ok());
        let write = |out: &mut Vec<u8>, bytes: &[u8]| {
            out.extend_from_slice(bytes);
            Ok::<_, PublishError>(())
        };
        let named = EncodedEvent::encode(
            Format::Cbor,
            trace,
            0,
            |out| write(out, &self.key),
            |out| write(out, &self.body),
        )?;
        Ok(OutgoingEvent { key: named.key(), compact: None, named: Some(named) })
    }
}

impl Event for OpaqueEvent {
    const INFO: EventInfo = EventInfo::new("nebula.opaque", 1);
    type Key = NoKey;

    fn key(&self) -> &NoKey {
        &NoKey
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
    node: Node,
    topic: Arc<Topic>,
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
        let topic = hub.topic_of::<OpaqueEvent>(info, || {
            let mut topic = Topic::new::<OpaqueEvent>(node);
            (topic.info, topic.service) = (info, info.service());
            // Other nodes then exchange all events unfiltered, encoded with field names.
            topic.types = EventTypeKeys::default();
            topic.metrics = TopicMetrics::new(node.name(), name);
            topic
        })?;
        Ok(Self { node: node.clone(), topic })
    }

    /// Subscribes to the events that other nodes publish from now on, with the given
    /// [`buffer`](Subscribe::buffer) size.
    ///
    /// # Errors
    ///
    /// As for [`Node::subscribe`].
    pub async fn subscribe(
        &self,
        buffer: usize,
    ) -> Result<Subscription<OpaqueEvent>, SubscribeError> {
        let subscribe = Subscribe::new(&self.node).buffer(buffer).from_others();
        let topic = Arc::clone(&self.topic);
        subscribe.begin_on(|_| Ok(topic)).await
    }

    /// Publishes an event with this node as its publisher.
    ///
    /// # Errors
    ///
    /// As for [`Node::publish`].
    pub async fn publish(&self, event: OpaqueEvent) -> Result<(), PublishError> {
        let topic = Arc::clone(&self.topic);
        let published = publish_encoded(&self.node, topic, Arc::new(event), |event, _, _, _| {
            event.downcast_ref().map_or(Err(PublishError::NodeStopped), OpaqueEvent::encode)
        });
        in_runtime(&self.node, published).await
    }

    /// Makes subscriptions on other nodes report `count` missed events before the next event.
    pub fn report_missed(&self, count: u64) {
        self.topic.outbox.lock().peers.values_mut().for_each(|peer| peer.queue.add_lost(count));
    }
}

impl std::fmt::Debug for OpaqueEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OpaqueEvents").field(&self.topic.info.name).finish()
    }
}

impl Topic {
    /// Whether this topic's events are left undecoded.
    pub(super) fn is_opaque(&self) -> bool {
        self.type_id == TypeId::of::<OpaqueEvent>()
    }
}
