//! Opaque events, whose type this program does not have. Bridges use them to forward events.
//!
//! An `OpaqueEvents` handle wraps a `Topic` that has the events' real name, but `OpaqueEvent` as
//! its Rust type. Such a topic exchanges events in CBOR, and never decodes them. A bridge reads
//! events with `observe` in one cluster, and writes them with `republish` (`republish.rs`) in
//! another, which preserves their origin.

use std::any::TypeId;
use std::sync::Arc;

use futures_util::future::join_all;
use macula::identity::NodeId;

use super::logic::opaque_event::{OpaqueBatch, OpaqueEvent};
use crate::call::reply::NodeRef;
use crate::events::contract::EventSourceClient;
use crate::events::error::{SameName, SubscribeError};
use crate::events::event::EventInfo;
use crate::events::outcomes::metrics::TopicMetrics;
use crate::events::publishing::logic::subscribing_nodes::EventTypeKeys;
use crate::events::subscribing::announce::PUBLISHER;
use crate::events::subscribing::logic::sequence::OrderedBatch;
use crate::events::subscribing::register::{SubscriptionGuard, register};
use crate::events::subscribing::subscribe::ANNOUNCE_TIMEOUT;
use crate::events::topic::Topic;
use crate::events::topic::registry::Topics;
use crate::events::topic::subscribers::LocalSubscription;
use crate::events::wire::batch::BatchHeader;
use crate::events::wire::frames;
use crate::node::Node;
use crate::node::support::{in_runtime, others_serving};

/// Keeps the callback of [`OpaqueEvents::observe`] subscribed until it is dropped.
#[must_use = "dropping it unsubscribes"]
pub struct ObserverGuard(SubscriptionGuard);

impl std::fmt::Debug for ObserverGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ObserverGuard").field(&self.0.topic.info.name).finish()
    }
}

/// A handle to the events of one name, on a node that does not have their type. It can receive
/// these events, and republish events that were received elsewhere.
#[derive(Clone)]
pub struct OpaqueEvents {
    pub(crate) node: Node,
    pub(crate) topic: Arc<Topic>,
    /// The cluster from which republished events come: see `with_cluster`.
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
        let topics = Topics::for_node(node);
        // A topic needs a `'static` name. Reuse that of an existing topic, to leak it only once.
        let known = topics.topics_where(|topic| topic.info.name == name).pop();
        let name = known.map_or_else(|| &*name.to_owned().leak(), |topic| topic.info.name);
        let info = EventInfo::new(name, 1);
        // Without the fingerprints of a type, other nodes exchange all events with this one
        // unfiltered, and encoded with field names.
        let create = || Topic::untyped(node, name, EventTypeKeys::default());
        let topic = topics.get_or_create_topic::<OpaqueEvent>(info, create)?;
        Ok(Self { node: node.clone(), topic, cluster: None })
    }

    /// Sets the [cluster](crate::events::Received::cluster) that subscribers see for the events that this
    /// handle [republishes](Self::republish). A name of more than 255 bytes is omitted.
    #[must_use]
    pub fn with_cluster(self, cluster: &str) -> Self {
        Self { cluster: Some(cluster.into()), ..self }
    }

    /// Passes each batch of events from another node to `observer`, which must not block. It also
    /// sees retained events and the position of publishers that are idle. It does not see
    /// [republished](Self::republish) events.
    ///
    /// # Errors
    ///
    /// As for [`Node::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future removes the subscription.
    pub async fn observe(
        &self,
        observer: impl Fn(&OpaqueBatch) + Send + Sync + 'static,
    ) -> Result<ObserverGuard, SubscribeError> {
        let subscriber = LocalSubscription::with_observer(Arc::new(observer));
        let registered = register(&self.node, Arc::clone(&self.topic), subscriber);
        in_runtime(&self.node, registered).await.map(ObserverGuard)
    }

    /// Asks each publisher for how many keys it has evicted the retained event. Those that do not
    /// reply within a second are omitted.
    ///
    /// This method is cancel safe.
    pub async fn evicted_keys(&self) -> Vec<(NodeId, u64)> {
        let client = EventSourceClient::new(&self.node);
        let ask = async |publisher: NodeId| {
            let call = client.last_events(self.topic.service.clone(), None).to(publisher);
            let reply = call.no_wait().timeout(ANNOUNCE_TIMEOUT).await.ok()?;
            reply.map(|retained| (publisher, retained.forgotten))
        };
        let asked = others_serving(&self.node, PUBLISHER).into_iter().map(|peer| ask(peer.id));
        join_all(Vec::from_iter(asked)).await.into_iter().flatten().collect()
    }
}

impl std::fmt::Debug for OpaqueEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OpaqueEvents").field(&self.topic.info.name).finish()
    }
}

impl Topic {
    /// Creates a topic with this name, whose events are left undecoded.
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

    /// Passes a batch to the observers, which are the only subscribers of an opaque topic.
    pub(crate) fn notify_observers(&self, publisher: &NodeRef, ordered: &OrderedBatch) {
        let observers = self.subscribers.read().observers();
        // A malformed batch was already logged on receipt, and has no events here.
        let (frames, _) = frames::read_with_positions(&ordered.batch.events).unwrap_or_default();
        // Observers do not see republished events, which are those with an origin.
        if observers.is_empty() || frames.iter().any(|frame| frame.origin.is_some()) {
            return;
        }

        let BatchHeader { run, opened, end, .. } = ordered.batch.head;
        let frames = frames.iter().filter(|frame| frame.seq >= ordered.first_new_seq);
        let events = Vec::from_iter(frames.filter_map(|frame| OpaqueEvent::from_frame(frame, run)));
        self.metrics.received(events.len() as u64);

        let batch = OpaqueBatch { publisher: publisher.clone(), run, opened, events, end };
        observers.iter().for_each(|observer| observer(&batch));
    }
}
