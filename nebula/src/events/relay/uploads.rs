//! Publishes the events that leaves upload to this hub.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use macula::fleet::Leaf;
use macula::identity::NodeId;
use macula::rpc::HandlerError;
use macula::trust::access::Permission;
use nebula_util::event_store::CompactedLog;
use nebula_util::sync::Mutex;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout};

use crate::events::event::EventInfo;
use crate::events::groups::logic::queue::JobQueue;
use crate::events::imports::logic::opaque_event::OpaqueEvent;
use crate::events::leaves::upkeep::{KnownGroups, Receivers};
use crate::events::leaves::{clock, session};
use crate::events::outcomes::logic::receipt::{DeliveryOutcome, EventDestination, Receipt};
use crate::events::publishing::logic::subscribing_nodes::{
    EVENT_SERVICE_PREFIX, EventTypeKeys, SubscribingNodes, read_subscribers_of_leaves,
};
use crate::events::publishing::pending::ensure_publishing;
use crate::events::publishing::receivers::load_subscribing_nodes;
use crate::events::topic::Topic;
use crate::events::topic::logic::outbox::{Outbox, OutgoingEvent};
use crate::events::topic::registry::Topics;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::leaf_protocol::{
    Confirm, DELIVERY_TIMEOUT, Groups, QueuePosition, Upload, UploadReply, UploadSession,
    UploadTimes, before,
};
use crate::node::Node;

const RECEIPT_TIMEOUT: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a subscriber that is behind may delay the events of a leaf that has changed its hub.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
const SMALL_BATCH_BYTES: usize = 4 << 10;
/// What each event costs of a leaf's quota, in bytes.
pub(crate) const EVENT_COST: usize = 1 << 10;
/// No event type has this version, so a relay and this node's own topic can have the same name.
const RELAY_VERSION: u32 = u32::MAX;

type Receipts = Vec<(EventDestination, Receipt)>;

/// The receipts that leaves are about to ask for.
#[derive(Default)]
struct Unconfirmed(CompactedLog<(NodeId, Confirm), (Instant, Receipts)>);

impl Unconfirmed {
    fn of(node: &Node) -> Arc<Mutex<Self>> {
        node.extensions().get_or_insert_with(Mutex::default)
    }

    fn insert(&mut self, key: (NodeId, Confirm), receipts: Receipts) {
        let now = Instant::now();
        let expired = self.0.since(0).take_while(|(_, _, (deadline, _))| *deadline <= now);
        for key in Vec::from_iter(expired.map(|(_, key, _)| *key)) {
            self.0.remove(&key);
        }
        self.0.push(key, (now + RECEIPT_TIMEOUT, receipts), 0);
    }
}

/// Accepts all events or none. The leaf keeps those that this hub rejects, and sends them again.
pub(crate) async fn publish(
    node: &Node,
    leaf: Leaf,
    upload: Upload,
    is_isolated: bool,
) -> Result<UploadReply, HandlerError> {
    let record = leaf.record();
    for publisher in [record.node, node.id()] {
        node.mesh().require(publisher, Some(Permission::Publish(&upload.event)))?;
    }

    // Subscribers discard the events that later ones have overtaken, so this upload waits for the
    // leaf's previous one, if another hub is still delivering that.
    let may_wait = upload.previous_age.is_none_or(|age| age < HANDOVER_TIMEOUT);
    if let Some(position) = upload.previous_position.filter(|_| may_wait)
        && session::is_queued_elsewhere(node, position).await
    {
        return Err(HandlerError::Overloaded { retry_after: DELIVERY_TIMEOUT });
    }

    let now = clock(node);
    let times =
        UploadTimes { this: now, previous: upload.previous_age.map(|age| before(now, age)) };
    let events = upload.relayed(record.node, &record.name, times);
    let events = events.ok_or_else(|| HandlerError::Malformed("invalid event batch".into()))?;
    let count = events.len() as u64;
    leaf.charge(events.len() * EVENT_COST);

    let topic = open(node, &upload.event, false).await?;
    let service = format!("{EVENT_SERVICE_PREFIX}{}", upload.event);
    // The subscribers that this hub does not see may exist.
    if topic.as_ref().is_none_or(|topic| topic.outbox.lock().count_receivers(&[]) == 0)
        && (is_isolated || Receivers::may_exist(node, &service))
    {
        return Err(HandlerError::Draining);
    }

    let bytes = events.iter().map(|(_, event)| event.len()).sum();
    let admission = match topic.as_ref().filter(|_| !upload.skips_groups) {
        Some(topic) => Some(topic.wait_for_groups(node, None, bytes).await?),
        None => None,
    };
    let (mut of_last, queued, end) = queue(node, topic.as_deref(), record.node, &upload, events)?;
    drop(admission);

    of_last.retain(|(receiver, _)| matches!(receiver, EventDestination::Node(_)));
    // The events stay queued for a slower subscriber, unless this hub is partitioned from all.
    if timeout(DELIVERY_TIMEOUT, outcome(of_last)).await != Ok(DeliveryOutcome::Done)
        && let Some(topic) = &topic
        && !Receivers::ping(node, &topic.service, PING_TIMEOUT).any(ready).await
    {
        topic.outbox.lock().rejected.add(end - count, count);
        return Err(HandlerError::Overran);
    }

    let mut absent = KnownGroups::for_node(node).names(node, &service);
    absent.retain(|group| !queued.contains(group));
    let mut outbox = topic.as_ref().map(|topic| topic.outbox.lock());
    let backlog_age = outbox.as_deref_mut().and_then(backlog_age);
    let lagging = outbox.filter(|outbox| !outbox.has_delivered(end));
    let position = lagging.map(|outbox| QueuePosition { hub: node.id(), run: outbox.run(), end });

    Ok(UploadReply {
        groups: Groups { queued, absent },
        backlog_age,
        position,
        quota: leaf.quota(),
    })
}

/// For how long the oldest event of any group has waited for a worker. `None` if all are idle.
fn backlog_age(outbox: &mut Outbox) -> Option<Duration> {
    let now = Instant::now();
    let queues = outbox.groups.values_mut().map(|g| &mut g.queue).filter(|g| !g.is_idle());
    let ages = queues.map(|queue| {
        queue.stamp(now);
        now.saturating_duration_since(queue.oldest().unwrap_or(now))
    });
    ages.max()
}

/// Returns the receipts of the last event that the leaf does not await, the groups with queues, and
/// the relay's sequence number after the events.
fn queue(
    node: &Node,
    topic: Option<&Topic>,
    leaf: NodeId,
    upload: &Upload,
    events: Vec<(u64, EncodedEvent)>,
) -> Result<(Receipts, Vec<String>, u64), HandlerError> {
    let unconfirmed = Unconfirmed::of(node);
    // Locked throughout, so that each group gets all events or none.
    let mut outbox = topic.map(|topic| topic.outbox.lock());
    if outbox.as_ref().is_some_and(|outbox| outbox.is_closed()) {
        return Err(HandlerError::Draining);
    }

    let groups = outbox.iter().flat_map(|all| &all.groups).filter(|(_, g)| !g.is_suspended);
    let groups = Vec::from_iter(groups.map(|(name, _)| name.clone()));

    let session = UploadSession { hub: node.id(), leaf, run: upload.run, id: upload.session };
    let queued = upload.first_seq().map(|seq| (seq, groups.clone()));
    if !session::table(node).lock().record(session, queued) {
        return Err(HandlerError::Draining);
    }

    let is_acknowledged = |seq: &u64| upload.acknowledged.binary_search(seq).is_ok();
    let last = events.iter().map(|(seq, _)| *seq).rfind(|seq| !is_acknowledged(seq));
    let skips_a_group = upload.skips_groups && !groups.is_empty();
    let mut of_last = Receipts::new();

    for (seq, event) in events {
        let is_awaited = !skips_a_group && is_acknowledged(&seq);
        let needs_receipts = is_awaited || Some(seq) == last;
        let mut receipts = Receipts::new();
        if let Some((topic, outbox)) = topic.zip(outbox.as_mut()) {
            // The nodes of a relay take the first encoding, and groups the second.
            let cbor = (!upload.skips_groups).then(|| event.clone());
            let event = OutgoingEvent { key: event.key(), compact: Some(event), cbor };
            let queued = outbox.enqueue(&event, needs_receipts, true);
            topic.metrics.published(false, queued.published.dropped);
            receipts = queued.receipts;
        }

        if is_awaited {
            unconfirmed.lock().insert((leaf, (upload.run, seq)), receipts);
        } else if needs_receipts {
            of_last = receipts;
        }
    }

    Ok((of_last, groups, outbox.map_or(0, |outbox| outbox.next_seq())))
}

/// A request of its own, so that a slow worker does not delay the leaf's next events.
pub(crate) async fn confirm(
    node: &Node,
    leaf: NodeId,
    event: Confirm,
) -> (DeliveryOutcome, Vec<String>) {
    let receipts = Unconfirmed::of(node).lock().0.remove(&(leaf, event)).map(|(.., entry)| entry.1);
    let groups =
        Vec::from_iter(receipts.iter().flatten().filter_map(|(receiver, _)| match receiver {
            EventDestination::Group(group) => Some(group.clone()),
            EventDestination::Node(_) => None,
        }));

    let outcome = match receipts {
        None => DeliveryOutcome::Unknown,
        Some(receipts) if receipts.is_empty() => {
            DeliveryOutcome::Failed("no node subscribes to this type with `from_leaves`".into())
        }
        Some(receipts) => outcome(receipts).await,
    };
    (outcome, groups)
}

async fn outcome(receipts: Receipts) -> DeliveryOutcome {
    let deadline = Instant::now() + RECEIPT_TIMEOUT;
    for (_, receipt) in receipts {
        match receipt.wait(deadline).await {
            DeliveryOutcome::Done => {}
            // Other receivers may have the event.
            DeliveryOutcome::NotDelivered => return DeliveryOutcome::Unknown,
            DeliveryOutcome::Denied(reason) => return DeliveryOutcome::Failed(reason),
            other => return other,
        }
    }
    DeliveryOutcome::Done
}

/// Returns the relay of an event type. Only a subscriber or another hub causes one to exist, so that
/// leaves cannot allocate them.
pub(crate) async fn open(
    node: &Node,
    event: &str,
    is_for_hub: bool,
) -> Result<Option<Arc<Topic>>, HandlerError> {
    let topics = Topics::for_node(node);
    let topic = match topics.topics_where(|t| t.is_relay() && t.info.name == event).pop() {
        Some(topic) => topic,
        None => {
            let service = format!("{EVENT_SERVICE_PREFIX}{event}");
            if event.contains('@')
                || !is_for_hub
                    && read_subscribers_of_leaves(&node.mesh().view(), &service)
                        == SubscribingNodes::default()
            {
                return Ok(None);
            }
            let name = &*event.to_owned().leak();
            let create = || Topic::untyped(node, name, EventTypeKeys::RELAYED);
            let created = topics
                .get_or_create_topic::<OpaqueEvent>(EventInfo::new(name, RELAY_VERSION), create);
            created.map_err(|error| HandlerError::Malformed(error.to_string()))?
        }
    };

    let deadline = Instant::now() + RECEIPT_TIMEOUT;
    ensure_publishing(node, &topic, deadline).await.map_err(|_| HandlerError::Draining)?;

    // A new subscriber knows that this node has its record, and so expects the next event.
    let previous_version = node.mesh().watch_view().borrow().saturating_sub(1);
    if topic.outbox.lock().accepts_version(previous_version) {
        load_subscribing_nodes(&topic, node);
    }
    Ok(Some(topic))
}

impl Topic {
    /// Waits until every group, or `only` one, has capacity for a batch of these bytes. A leaf with a
    /// backlog sends full batches, which cannot use the reserve, so it costs the other leaves
    /// nothing. The guard keeps the uploads on other threads from taking that capacity.
    pub(crate) async fn wait_for_groups(
        &self,
        node: &Node,
        only: Option<&str>,
        bytes: usize,
    ) -> Result<MutexGuard<'_, ()>, HandlerError> {
        let has_capacity = |queue: &JobQueue| {
            queue.has_capacity(bytes) || bytes <= SMALL_BATCH_BYTES && queue.has_reserve()
        };

        let until_capacity = async {
            loop {
                let changed = self.changed.notified();
                let admission = self.upload_admission.lock().await;
                // The queues may have been emptied for a handover.
                if node.mesh().is_draining() {
                    return Err(HandlerError::Draining);
                }

                if self.outbox.lock().groups.iter().all(|(name, group)| {
                    group.is_suspended
                        || only.is_some_and(|only| only != name)
                        || has_capacity(&group.queue)
                }) {
                    return Ok(admission);
                }
                drop(admission);
                changed.await;
            }
        };

        let overloaded = |_| HandlerError::Overloaded { retry_after: DELIVERY_TIMEOUT };
        timeout(DELIVERY_TIMEOUT, until_capacity).await.map_err(overloaded)?
    }
}
