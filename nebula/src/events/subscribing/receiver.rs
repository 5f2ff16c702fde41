//! The service that receives batches of events for the subscriptions of a node.
//!
//! A subscribing node runs one such service per event type, and publishers call it with each batch:
//!
//! 1. `EventReceiverService::deliver` checks the type, and notes whether the batch opens a session.
//! 2. `Topic::receive` applies backpressure, and passes the batch through the publisher's
//!    sequencer, which restores the order and drops duplicates.
//! 3. `Topic::deliver` reports the losses before the batch, decodes the wanted events, and pushes
//!    them into the buffers of the subscriptions.
//!
//! A *relayed* batch comes from a hub, and has the events of its leaves. An *imported* event was
//! republished by a bridge from another cluster. An *opaque* topic leaves its events undecoded.

use std::borrow::Cow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use macula::identity::NodeId;
use macula::trust::access::Permission;
use tokio::time::Instant;

use super::announce::announce_to;
use super::logic::sequence::OrderedBatch;
use crate::call::reply::NodeRef;
use crate::contract::context::Context;
use crate::contract::wire_keys::{
    ANNOTATED_KEYS_METADATA, FROM_LEAVES_METADATA, KEY_TYPE_METADATA, TYPE_KEY_METADATA,
};
use crate::events::contract::{BatchReply, EventReceiver};
use crate::events::event::SharedEvent;
use crate::events::imports::logic::positions::ImportPosition;
use crate::events::outcomes::missed::{Missed, MissedReason};
use crate::events::publishing::logic::subscribing_nodes::EventTypeKeys;
use crate::events::topic::Topic;
use crate::events::topic::sessions::PublisherState;
use crate::events::topic::subscribers::{DeferredWork, DeliveredEvent};
use crate::events::wire::batch::{BatchHeader, EventBatch, MAX_EVENTS};
use crate::events::wire::frames;
use crate::events::wire::frames::EventFrame;
use crate::events::wire::leaf_protocol::RELAYED;
use crate::node::Node;
use crate::node::support::{StopHook, since_epoch, spawn};
use crate::serve::instance::{Service, ServiceError, ServiceHandle};

/// How much later than this node a publisher may adopt an access policy that lets this node
/// subscribe again. A session that opens this soon after a denial reports its gap as `Denied`.
const GRANT_ROLLOUT_TIME: std::time::Duration = std::time::Duration::from_secs(120);

/// How many empty sessions a publisher may open despite backpressure, to report [gaps](super::gaps).
const MAX_EXEMPT_SESSIONS: u64 = 8;

/// The service that receives events for the subscriptions of a node.
pub(crate) struct EventReceiverService {
    pub(crate) topic: Arc<Topic>,
    pub(crate) node: Node,
}

impl EventReceiver for EventReceiverService {
    async fn subscribed_for(&self, cx: &Context, run: u64) -> Option<u64> {
        // The publisher uses the reply to report the events before its first session as missed.
        let since = (*self.topic.timeline.subscribed_at.lock())?;
        let state = self.topic.publisher_state(cx.caller()?.id);
        let is_new = !self.topic.is_opaque() && !state.sequencer.lock().await.knows(run);
        is_new.then(|| since.elapsed().as_millis() as u64)
    }

    async fn deliver(
        &self,
        cx: &Context,
        head: BatchHeader,
        events: Bytes,
        confirmed: u64,
    ) -> (BatchReply, Vec<u64>) {
        let Some(caller) = cx.caller() else { return (BatchReply::Reopen, Vec::new()) };
        let publisher = Arc::new(NodeRef { id: caller.id, name: caller.name.as_ref().into() });

        // A type key in the header claims that both nodes have the same event type or key type.
        let EventTypeKeys { event, key } = self.topic.type_keys;
        let is_relayed = head.type_key == Some(RELAYED) && self.topic.info.accepts_relay(cx);
        if !is_relayed && head.type_key.is_some() && ![event, key].contains(&head.type_key) {
            return (BatchReply::Reopen, Vec::new());
        }

        let state = self.topic.session_state(publisher.id, is_relayed);
        if head.opened.is_some() {
            state.has_same_key_type.store(head.type_key.is_some(), Ordering::SeqCst);
            state.session_count.fetch_add(1, Ordering::SeqCst);
        }
        if head.opened.is_some() && !is_relayed {
            let needed = Permission::Subscribe(self.topic.info.name);
            state
                .was_denied
                .store(self.node.mesh().was_denied(needed, GRANT_ROLLOUT_TIME), Ordering::SeqCst);

            // A new session resets the publisher's key filter, so the interests are sent again.
            let topic = Arc::clone(&self.topic);
            let node = self.node.clone();
            spawn(&self.node, announce_to(topic, node, publisher.id));
        }

        let batch = EventBatch { head, events };
        // Backpressure: the reply waits while a lossless subscription is full.
        let reply = loop {
            let changed = self.topic.changed.notified();
            match self.topic.receive(&publisher, &state, &batch).await {
                Some(reply) => break reply,
                None => changed.await,
            }
        };

        // Replies can be lost, so each lists all undecodable events that are not yet confirmed.
        let mut undecodable = state.undecodable.lock();
        undecodable.retain(|(run, seq)| *run == head.run && *seq >= confirmed);
        undecodable.truncate(MAX_EVENTS);
        (reply, undecodable.iter().map(|(_, seq)| *seq).collect())
    }
}

impl Topic {
    /// The state of a publishing node.
    pub(crate) fn publisher_state(&self, publisher: NodeId) -> Arc<PublisherState> {
        self.session_state(publisher, false)
    }

    /// The state of a sender. A hub has separate ones for its own events and for relayed events.
    fn session_state(&self, sender: NodeId, is_relayed: bool) -> Arc<PublisherState> {
        Arc::clone(self.publishers.lock().entry((sender, is_relayed)).or_default())
    }

    /// Delivers a batch, and any batches that it unblocks in the reorder buffer. Returns `None`,
    /// without accepting the batch, if a lossless subscription is full.
    async fn receive(
        &self,
        publisher: &Arc<NodeRef>,
        state: &PublisherState,
        batch: &EventBatch,
    ) -> Option<BatchReply> {
        let mut sequencer = state.sequencer.lock().await;
        if !self.subscribers.read().is_blocked(publisher.id) {
            state.exempt_sessions.store(0, Ordering::Relaxed);
        } else if sequencer.is_next(batch) {
            // Only the next batch waits, because others are stored or dropped. An empty session
            // only reports a gap, so a few of them may pass.
            let is_exempt = batch.head.opened.is_some()
                && batch.events.is_empty()
                && state.exempt_sessions.fetch_add(1, Ordering::Relaxed) < MAX_EXEMPT_SESSIONS;
            if !is_exempt {
                return None;
            }
        }

        let mut batch = batch.clone();
        // A malformed batch is accepted as a loss of its whole range, so the session continues.
        if frames::read_with_positions(&batch.events).is_none() {
            tracing::warn!(
                target: "nebula::pubsub::transfer",
                %publisher,
                event = self.info.name,
                "received malformed event batch"
            );
            batch.head.lost += batch.head.end.saturating_sub(batch.head.first);
            batch.events = Bytes::new();
        }

        let Ok(ordered) = sequencer.accept(batch) else { return Some(BatchReply::Reopen) };
        ordered.iter().for_each(|ordered| self.deliver(publisher, state, ordered));
        Some(BatchReply::Next(sequencer.next()))
    }

    /// Delivers the events of a batch to the subscriptions.
    fn deliver(&self, publisher: &Arc<NodeRef>, state: &PublisherState, ordered: &OrderedBatch) {
        let OrderedBatch { missed, batch, first_new_seq } = ordered;
        if self.is_opaque() {
            return self.notify_observers(publisher, ordered);
        }

        let head = &batch.head;
        let mut deferred = DeferredWork::default();
        let was_denied = state.was_denied.load(Ordering::Relaxed);
        let gap_reason = if was_denied { MissedReason::Denied } else { MissedReason::Disconnected };

        let (frames, positions) = frames::read_with_positions(&batch.events).unwrap_or_default();
        let mut missed = *missed;
        // Imported events are also counted by the sequence numbers of their original publishers,
        // which corrects the gap that the session alone suggests.
        let is_imported = positions.is_some() || frames.iter().any(|frame| frame.origin.is_some());
        if is_imported || missed > 0 || head.lost > 0 {
            let losses = &mut *state.losses.lock();
            let mut position = self.import_position.lock();
            missed = position.count_missed(&frames, positions, missed, head.lost, losses);
        }

        for (count, reason) in [(missed, gap_reason), (head.lost, MissedReason::SlowConnection)] {
            self.report_missed(Missed::new(publisher, count, reason), &mut deferred);
        }

        if head.type_key == Some(RELAYED) {
            self.deliver_relayed(state, ordered, &mut deferred);
            return self.metrics.missed(MissedReason::SlowSubscriber, deferred.run());
        }

        // Decoded outside the subscribers lock, because decoding runs application code.
        let decoded = self.decode_wanted(batch, frames, *first_new_seq);
        let subscribers = self.subscribers.read();
        let mut events = Vec::with_capacity(decoded.len());
        let mut received = 0;
        for DecodedEvent { frame, key, event } in &decoded {
            if let (Some(event), Some(key)) = (event, key) {
                let event = DeliveredEvent::new(publisher, frame, key, event);
                events.push(DeliveredEvent { run: head.run, seq: frame.seq, ..event });
            } else {
                // Flush first, so that the loss is reported at its position.
                received += subscribers.deliver(&events, &mut deferred);
                events.clear();
                if subscribers.len() > 0 {
                    state.undecodable.lock().push((head.run, frame.seq));
                }
                let missed = Missed::new(publisher, 1, MissedReason::Unreadable);
                self.metrics.missed(missed.reason, 1);
                match key {
                    Some(key) => subscribers.push_missed_for_key(key, &missed, &mut deferred),
                    None => subscribers.push_missed(&missed, &mut deferred),
                }
            }
        }

        received += subscribers.deliver(&events, &mut deferred);
        drop(subscribers);
        self.metrics.received(received as u64);
        self.metrics.missed(MissedReason::SlowSubscriber, deferred.run());
    }

    /// Decodes the events of a batch that may match a subscription, starting at sequence number
    /// `from`.
    fn decode_wanted<'b>(
        &self,
        batch: &EventBatch,
        mut frames: Vec<EventFrame<'b>>,
        from: u64,
    ) -> Vec<DecodedEvent<'b>> {
        let has_same_key_type = batch.head.type_key.is_some();

        // The frame's key, or `None` if it is unusable and must be taken from the decoded event.
        // A publisher whose version of the event type has no key sends an empty key.
        let sent_key = |frame: &EventFrame<'b>| {
            (has_same_key_type && (!frame.key.is_empty() || !self.has_keys)).then_some(frame.key)
        };

        let subscribers = self.subscribers.read();
        let wants = |frame: &EventFrame<'b>| {
            frame.seq >= from && sent_key(frame).is_none_or(|key| subscribers.wants(key))
        };
        frames.retain(wants);
        drop(subscribers);

        // Drops the imported events that were already received. `is_new` records the others.
        frames.retain(|frame| frame.origin.is_none() || self.import_position.lock().is_new(frame));

        let decode = |frame: EventFrame<'b>| {
            let decoded = (self.decode)(frame.body, frame.format);
            let log_failure = |error: &String| {
                tracing::debug!(
                    target: "nebula::pubsub::transfer",
                    event = self.info.name,
                    %error,
                    "cannot decode event"
                );
            };
            let event = decoded.inspect_err(log_failure).ok();

            let key = match sent_key(&frame) {
                Some(key) => Some(Cow::Borrowed(key)),
                None => {
                    event.as_ref().and_then(self.encoded_key).map(|key| Cow::Owned(key.to_vec()))
                }
            };
            DecodedEvent { frame, key, event }
        };

        let admit = |event: &DecodedEvent<'_>| self.admit_by_time(event, batch.head.opened);
        frames.into_iter().map(decode).filter(admit).collect()
    }

    /// Records the publish time of an event, if it has one, and returns whether to deliver it.
    ///
    /// Returns `false` for a retained event that another node has superseded with a newer event of
    /// the same key. A session starts with retained events, whose numbers are less than `opened`.
    fn admit_by_time(&self, event: &DecodedEvent<'_>, opened: Option<u64>) -> bool {
        let (Some(key), time @ 1..) = (&event.key, event.frame.time) else { return true };
        let mut newest = self.newest_event_times.lock();
        // A retained event that a bridge replays is also dropped if this node has seen its time.
        if event.frame.origin.is_some_and(|origin| origin.is_retained)
            && newest.has_same_or_newer(key, time)
        {
            return false;
        }
        let is_newest = newest.add(key, time);
        is_newest || opened.is_none_or(|start| event.frame.seq >= start)
    }
}

/// An event of a batch.
struct DecodedEvent<'b> {
    frame: EventFrame<'b>,
    /// Its [key](crate::events::wire::key_bytes) on this node. `None` if it is unknown.
    key: Option<Cow<'b, [u8]>>,
    /// `None` if it cannot be decoded.
    event: Option<SharedEvent>,
}

/// Starts the service that receives events from other nodes. Returns `false` if it is already
/// running.
pub(crate) async fn start_receiver(topic: Arc<Topic>, node: Node) -> Result<bool, ServiceError> {
    let mut receiver = topic.receiver.lock().await;
    let is_missing = receiver.is_none();
    if is_missing {
        let service = EventReceiverService { topic: Arc::clone(&topic), node: node.clone() };
        // The topic holds the handle of this service, and thereby its plugins.
        let weak = Arc::new(Arc::downgrade(&topic));
        let stop = StopHook::new("CloseSubscriptionsOnStop", &weak, close_subscriptions);
        let mut service = Service::new(service).name(&topic.service).plugin(stop);

        // The metadata tells publishers which types this node has, and which events it wants.
        if let Some(key) = topic.type_keys.event {
            service = service.metadata(TYPE_KEY_METADATA, format!("{key:x}"));
        }
        if let Some(key) = topic.type_keys.key {
            service = service.metadata(KEY_TYPE_METADATA, format!("{key:x}"));
        }
        if topic.is_opaque() && !topic.is_relay() {
            service = service.metadata(ANNOTATED_KEYS_METADATA, "1");
        }
        if topic.info.from_leaves {
            service = service.metadata(FROM_LEAVES_METADATA, "1");
        }

        *topic.timeline.receiver_started_at.lock() = Some(Instant::now());
        let service = node.serve(service).await?;
        topic.receiving_since.store(started_at_millis(&service), Ordering::SeqCst);
        *receiver = Some(service);
    }
    Ok(is_missing)
}

/// When a service was started, in milliseconds since the Unix epoch.
pub(crate) fn started_at_millis(service: &ServiceHandle) -> u64 {
    since_epoch(service.info().started).as_millis() as u64
}

impl Topic {
    /// Stops the receiving service, unless a subscription was created since the `idle_epoch`
    /// counter reached `epoch`.
    pub(crate) async fn stop_receiver_if_unused(&self, epoch: u64) {
        let mut receiver = self.receiver.lock().await;
        if self.subscribers.read().len() > 0 || self.idle_epoch.load(Ordering::SeqCst) != epoch {
            return;
        }

        if let Some(service) = receiver.take()
            && let Err(error) = service.stop().await
        {
            tracing::debug!(
                target: "nebula::pubsub::transfer",
                %error,
                "cannot stop event receiver service"
            );
        }

        // Events published before the next subscription do not count as missed.
        self.publishers.lock().clear();
        *self.import_position.lock() = ImportPosition::default();
        *self.timeline.subscribed_at.lock() = None;
        *self.leaf_positions.lock() = Default::default();
    }
}

/// The stop hook of the service: closes the subscriptions if the node is stopping. The service also
/// stops when it is unused, and the topic then stays open for later subscriptions.
async fn close_subscriptions(
    topic: Arc<Weak<Topic>>,
    node: Option<Node>,
) -> crate::contract::error::Result<()> {
    if node.is_none_or(|node| node.has_stopped_admitting())
        && let Some(topic) = topic.upgrade()
    {
        // The events that this node has published are still sent.
        topic.close_subscriptions();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::{Barrier, mpsc};
    use std::thread;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use macula_macros::event;
    use nebula_codec::Format;
    use serde::{Deserialize, Deserializer, Serialize};

    use super::*;
    use crate::events::wire::frames::tests::encoded;

    /// Synchronizes with the decoder of event 0 twice: when decoding begins, and before it ends.
    static DECODING: Barrier = Barrier::new(2);

    #[event(crate = "crate")]
    #[derive(Clone, Debug, Deserialize, Serialize)]
    struct Slow {
        #[serde(deserialize_with = "block")]
        is_first: bool,
    }

    fn block<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
        let is_first = bool::deserialize(from)?;
        if is_first && thread::current().name() == Some("first batch") {
            DECODING.wait();
            DECODING.wait();
        }
        Ok(is_first)
    }

    #[test]
    fn batch_waits_without_its_thread_when_an_earlier_one_is_being_decoded() {
        let topic = crate::testing::run(1, async |mut cluster| {
            Topic::new::<Slow>(&*cluster.node("a").start().await)
        });
        let state = PublisherState::default();
        let batch = |first: u64| {
            let event = encoded(Format::Postcard, None, &[], &[u8::from(first == 0)]);
            let opened = (first == 0).then_some(0);
            let head =
                BatchHeader { run: 1, type_key: None, first, end: first + 1, lost: 0, opened };
            EventBatch { head, events: frames::write_all(&[(first, event)]).into() }
        };
        let receive = |first| topic.receive(&topic.this_node, &state, &batch(first)).now_or_never();
        let (polled, result) = mpsc::channel();
        let second = thread::scope(|scope| {
            let first = thread::Builder::new().name("first batch".into());
            first.spawn_scoped(scope, || receive(0).is_some()).unwrap();
            DECODING.wait();
            scope.spawn(|| polled.send(receive(1).is_some()));
            let second = result.recv_timeout(Duration::from_secs(30));
            DECODING.wait();
            second
        });
        assert_eq!(second, Ok(false), "the second batch should be pending");
        assert_matches!(receive(1), Some(Some(BatchReply::Next(2))));
    }
}
