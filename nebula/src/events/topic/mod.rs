//! The state of one event type on a node, which all roles share.
//!
//! A publisher uses the `outbox`, which has the queues to other nodes. A subscriber uses
//! `subscribers`, which has the local subscriptions, and `publishers`, which has the incoming
//! sessions. Other fields serve *leaves*, which are attached to a *hub* instead of being members,
//! and *bridges*, which import the events of another cluster. The modules of these roles add their
//! own methods to `Topic`.
//!
//! Guarantee: an event gets its sequence number and enters all queues under one lock, that of the
//! outbox, so all receivers see the same order.

pub(crate) mod held;
pub(crate) mod logic;
pub(crate) mod registry;
#[cfg(feature = "json")]
pub(crate) mod schemas;
pub(crate) mod sessions;
pub(crate) mod subscribers;
pub(crate) mod timeline;

use std::any::{TypeId, type_name};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use macula::identity::NodeId;
use nebula_codec::Format;
use nebula_util::fnv::fnv1a;
use nebula_util::sync::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::event::{Event, EventInfo, SharedEvent};
use super::imports::logic::positions::ImportPosition;
use super::leaves::logic::positions::LeafPositions;
use super::outcomes::metrics::TopicMetrics;
use super::outcomes::missed::{Missed, MissedReason};
use super::publishing::logic::subscribing_nodes::{EVENT_SERVICE_PREFIX, EventTypeKeys};
use super::retained::logic::event_times::NewestEventTimes;
use super::retained::logic::store::EventStore;
use super::topic::held::HeldEvents;
use super::topic::logic::outbox::{NeededEncodings, Outbox, OutgoingEvent, PublishSummary};
use super::topic::sessions::PublisherState;
use super::topic::subscribers::{DeferredWork, DeliveredEvent, LocalSubscriptions};
use super::topic::timeline::Timeline;
use super::wire::key_bytes::key_bytes;
use super::wire::leaf_protocol::Millis;
use crate::call::reply::NodeRef;
use crate::contract::codec;
use crate::contract::codec::CodecError;
use crate::contract::context::trace::TraceContext;
use crate::node::Node;
use crate::serve::instance::ServiceHandle;

/// The bits of `Topic::needed_encodings`.
const NEEDS_COMPACT: u8 = 1;
const NEEDS_CBOR: u8 = 2;

/// The state of one event type.
pub(crate) struct Topic {
    pub(crate) info: EventInfo,
    /// The name of the service that subscribing nodes run for this event type.
    pub(crate) service: String,
    pub(crate) type_id: TypeId,
    pub(crate) type_name: &'static str,
    /// Fingerprints of the event type and its key type, by which nodes compare their types.
    pub(crate) type_keys: EventTypeKeys,
    /// Whether its events have keys.
    pub(crate) has_keys: bool,
    /// Decodes the body of an event. `Topic` is not generic, so such functions stand in for `E`.
    pub(crate) decode: fn(&[u8], Format) -> Result<SharedEvent, String>,
    /// The [key](super::wire::key_bytes) of an event.
    pub(crate) encoded_key: fn(&SharedEvent) -> Option<Bytes>,
    /// Converts a key from postcard to CBOR.
    pub(crate) key_to_cbor: fn(&[u8]) -> Result<Bytes, CodecError>,
    pub(crate) this_node: Arc<NodeRef>,
    pub(crate) outbox: Mutex<Outbox>,
    /// The encodings that receivers need, cached for lock-free reads.
    needed_encodings: AtomicU8,
    /// Whether `subscribers` has any subscription, cached likewise.
    has_subscribers: AtomicBool,
    /// Whether this node has published events of this type.
    pub(crate) is_published: AtomicBool,
    pub(crate) subscribers: RwLock<LocalSubscriptions>,
    /// The newest event times, if the type has `keep_last`.
    pub(crate) newest_event_times: Mutex<NewestEventTimes>,
    /// How far this node has received the events that bridges republish.
    pub(crate) import_position: Mutex<ImportPosition>,
    /// The state of each node that sends this type here. The `bool` is set for the events that a
    /// hub relays for its leaves, because a hub can also publish the type itself.
    pub(crate) publishers: Mutex<BTreeMap<(NodeId, bool), Arc<PublisherState>>>,
    /// How far this node has received the events of each leaf.
    pub(crate) leaf_positions: Mutex<LeafPositions>,
    /// On a leaf, the events that no hub has queued for their queue group yet.
    pub(crate) held: HeldEvents,
    /// On a hub, held while the events of an upload are queued.
    pub(crate) upload_admission: tokio::sync::Mutex<()>,
    /// On a bridge, held by the import whose event waits for capacity.
    pub(crate) import_admission: tokio::sync::Mutex<()>,
    /// Whether this node is a leaf.
    pub(crate) is_via_hub: bool,
    pub(crate) node_started_at: Instant,
    /// Notified when capacity may be available, and when subscribers join or leave. Uses
    /// `notify_waiters`, so a `Notified` future receives wakeups as soon as it is created.
    pub(crate) changed: Notify,
    pub(crate) metrics: TopicMetrics,
    /// The service that receives events, while there are subscribers.
    pub(crate) receiver: tokio::sync::Mutex<Option<ServiceHandle>>,
    /// When that service was started, in milliseconds since the Unix epoch.
    pub(crate) receiving_since: AtomicU64,
    /// How many times the subscription count has dropped to zero.
    pub(crate) idle_epoch: AtomicU64,
    pub(crate) timeline: Timeline,
}

/// A fingerprint of an event's key type, hashed from its type key and the name of the key field.
fn key_type_fingerprint(type_key: u64, field: &str) -> u64 {
    fnv1a(type_key, field.as_bytes())
}

/// How an event enters the queues.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Queueing {
    /// No queue may drop older events to make room.
    pub(crate) waits_for_capacity: bool,
    pub(crate) needs_receipts: bool,
}

/// Why an event was not published yet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NotPublished {
    /// A queue that may not drop events is full.
    QueueFull,
    /// The event lacks an encoding that a receiver needs, or the unencoded value that local
    /// subscriptions need.
    MissingEncoding,
    /// The node has stopped.
    Stopped,
}

impl Topic {
    pub(crate) fn new<E: Event>(node: &Node) -> Self {
        let this_node = Arc::new(NodeRef { id: node.id(), name: node.name().into() });
        let is_for_leaves = E::INFO.to_leaves && !node.mesh().is_via_hub();
        let store = is_for_leaves.then(EventStore::for_leaves);
        let store = store.or_else(|| E::INFO.keep_last.then(EventStore::default));

        Self {
            info: E::INFO,
            service: E::INFO.service(),
            type_id: TypeId::of::<E>(),
            type_name: type_name::<E>(),
            type_keys: EventTypeKeys {
                event: codec::type_key::<E>(),
                key: codec::type_key::<E::Key>().map(|key| key_type_fingerprint(key, E::INFO.key)),
            },
            has_keys: size_of::<E::Key>() > 0,
            decode: |bytes, format| {
                codec::decode_message::<E>(bytes, format).map(|event| Arc::new(event) as _)
            },
            encoded_key: |event| key_bytes(event.downcast_ref::<E>()?.key()).ok().map(Bytes::from),
            key_to_cbor: |key| {
                codec::encode(&codec::decode::<E::Key>(key, Format::Postcard)?, Format::Cbor)
            },
            this_node,
            outbox: Mutex::new(Outbox::new(rand::random(), store)),
            needed_encodings: AtomicU8::new(0),
            has_subscribers: AtomicBool::new(false),
            is_published: AtomicBool::new(false),
            subscribers: RwLock::default(),
            newest_event_times: Mutex::default(),
            import_position: Mutex::default(),
            publishers: Mutex::default(),
            leaf_positions: Mutex::default(),
            held: HeldEvents::default(),
            upload_admission: tokio::sync::Mutex::default(),
            import_admission: tokio::sync::Mutex::default(),
            is_via_hub: node.mesh().is_via_hub(),
            node_started_at: node.live().started_at,
            changed: Notify::new(),
            metrics: TopicMetrics::new(node, E::INFO.name),
            receiver: tokio::sync::Mutex::default(),
            receiving_since: AtomicU64::new(0),
            idle_epoch: AtomicU64::new(0),
            timeline: Timeline::default(),
        }
    }

    /// Whether this node has published events of this type.
    pub(crate) fn is_published(&self) -> bool {
        self.is_published.load(Ordering::Acquire)
    }

    /// The event name, with its version unless that is 1: `Sold` or `Sold:2`.
    pub(crate) fn versioned_name(&self) -> &str {
        &self.service[EVENT_SERVICE_PREFIX.len()..]
    }

    /// The timestamp for an event published now, in nanoseconds since the Unix epoch.
    pub(crate) fn next_timestamp(&self, key: &[u8]) -> u64 {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        self.newest_event_times.lock().next(key, now.map_or(1, |now| now.as_nanos() as u64))
    }

    /// Publishes an event to the local subscribers and the peer queues.
    ///
    /// `outgoing` has the encodings for other nodes, and `event` is the value that the local
    /// subscriptions share. The caller prepares both without a lock, from the cached flags, so a
    /// receiver that has joined since then can cause `MissingEncoding`.
    ///
    /// # Errors
    ///
    /// The event was not published.
    pub(crate) fn publish(
        &self,
        outgoing: &OutgoingEvent,
        event: Option<&SharedEvent>,
        trace: Option<TraceContext>,
        queueing: Queueing,
    ) -> Result<PublishSummary, NotPublished> {
        let mut deferred = DeferredWork::default();
        // Held to the end, so that all subscribers see the same order.
        let mut outbox = self.outbox.lock();
        if outbox.is_closed() {
            return Err(NotPublished::Stopped);
        }

        let subscribers = self.subscribers.read();
        if !outbox.can_send(outgoing) || (event.is_none() && subscribers.len() > 0) {
            return Err(NotPublished::MissingEncoding);
        }

        let key = &outgoing.key;
        if !outbox.has_capacity(outgoing, queueing.waits_for_capacity)
            || (subscribers.is_blocked(self.this_node.id) && subscribers.wants(key))
        {
            return Err(NotPublished::QueueFull);
        }

        let is_admitted = false;
        let mut queued = outbox.enqueue(outgoing, queueing.needs_receipts, is_admitted);
        self.timeline.on_publish(queued.seq);
        // Only the history that hubs get needs a time, so other topics skip this clock read.
        let at = if self.info.to_leaves { self.node_started_at.elapsed().as_millis() } else { 0 };
        outbox.store_event(queued.seq, at as Millis, outgoing);

        let local_deliveries = event.map_or(0, |event| {
            let publisher = &self.this_node;
            let run = outbox.run();
            let seq = queued.seq;
            let bytes = outgoing.len();
            let delivered =
                DeliveredEvent { publisher, run, seq, key, event, trace, cluster: None, bytes };
            subscribers.deliver(&[delivered], &mut deferred)
        });

        drop((subscribers, outbox));
        self.metrics.published(local_deliveries > 0, queued.published.dropped);
        self.metrics.missed(MissedReason::SlowSubscriber, deferred.run());
        queued.published.nodes += local_deliveries;
        Ok(queued)
    }

    /// Counts a loss, and reports it to all subscriptions, unless it is empty.
    pub(crate) fn report_missed(&self, missed: Missed, deferred: &mut DeferredWork) {
        if missed.count > 0 {
            self.metrics.missed(missed.reason, missed.count);
            self.subscribers.read().push_missed(&missed, deferred);
        }
    }

    /// The format of events for nodes with the same types.
    pub(crate) fn compact_format(&self) -> Format {
        if self.type_keys.event.is_some() { Format::Postcard } else { Format::Cbor }
    }

    /// The encodings that receivers need. May be stale: [`publish`](Self::publish) rechecks.
    pub(crate) fn needed_encodings(&self) -> NeededEncodings {
        let needed_encodings = self.needed_encodings.load(Ordering::Relaxed);
        NeededEncodings {
            compact: needed_encodings & NEEDS_COMPACT != 0,
            cbor: needed_encodings & NEEDS_CBOR != 0,
        }
    }

    /// Whether this node has subscriptions. May be stale.
    pub(crate) fn has_subscribers(&self) -> bool {
        self.has_subscribers.load(Ordering::Relaxed)
    }

    /// Lets the meter read the backlog of the subscriptions.
    pub(crate) fn report_backlog(self: &Arc<Self>) {
        let topic = Arc::downgrade(self);
        self.metrics.meter.set_backlog(move |now| {
            topic.upgrade().map(|topic| topic.subscribers.read().backlog(now)).unwrap_or_default()
        });
    }

    /// Wakes tasks that wait for capacity or for subscribers.
    pub(crate) fn notify_changed(&self) {
        self.changed.notify_waiters();
    }

    /// Waits until `is_done` holds, which is checked after each change.
    pub(crate) async fn wait_until(&self, is_done: impl Fn(&Outbox) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_done(&self.outbox.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Refreshes the cached `needed_encodings` and `has_subscribers`, after subscribers have joined
    /// or left.
    pub(crate) fn refresh_cached_flags(&self) {
        // Hold the lock across both stores, so that a racing update cannot write stale values.
        let outbox = self.outbox.lock();
        let NeededEncodings { compact, cbor } = outbox.needed_encodings();
        let bits = (u8::from(compact) * NEEDS_COMPACT) | (u8::from(cbor) * NEEDS_CBOR);
        self.needed_encodings.store(bits, Ordering::Relaxed);
        self.has_subscribers.store(self.subscribers.read().len() > 0, Ordering::Relaxed);
    }

    /// The number of nodes subscribed to this key, including this node, plus the number of groups
    /// with workers.
    pub(crate) fn count_receivers(&self, key: &[u8]) -> usize {
        let peers = self.outbox.lock().count_receivers(key);
        peers + usize::from(self.subscribers.read().wants_from(self.this_node.id, key))
    }

    /// Closes the subscriptions on node shutdown.
    pub(crate) fn close_subscriptions(&self) {
        let mut deferred = DeferredWork::default();
        self.subscribers.write().close(&mut deferred);
        deferred.run();
        self.notify_changed();
    }

    /// Closes all queues and subscriptions after the node has stopped.
    pub(crate) fn close(&self) {
        self.outbox.lock().close();
        self.close_subscriptions();
    }
}
