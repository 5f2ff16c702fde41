//! Moves the backlogs of queue groups from and to a hub.
//!
//! Guarantee: a hub that shuts down gives each queued event to another hub, or else back to its leaf,
//! or else its shutdown fails. A batch that may have arrived is not sent again, because a hub does not
//! know whether its events are idempotent.
//!
//! A hub queues the events of its leaves for each queue group, in a topic called a *relay*.
//! `enqueue` adds to such a queue: events that a leaf has held, or those of a hub that stops. A hub
//! that stops empties its own queues in two steps:
//!
//! 1. `pass_to_hubs`, before the flush, moves the events whose receipt no publisher awaits.
//! 2. `pass_on_rest`, after the flush, moves all that remain, to hubs or else to their leaves.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use macula::HUB;
use macula::identity::NodeId;
use macula::rpc::{Executed, HandlerError};
use macula::trust::access::Permission;
use tokio::time::{Instant, sleep, timeout_at};

use super::uploads::{self, EVENT_COST};
use crate::events::groups::logic::queue::Waiting;
use crate::events::groups::sender::dispatch_to_workers;
use crate::events::leaves::replicate::other_hubs;
use crate::events::leaves::upkeep::{KnownGroups, Receivers};
use crate::events::leaves::{ENQUEUE, HOLD, call};
use crate::events::publishing::logic::subscribing_nodes::{EVENT_SERVICE_PREFIX, group_service};
use crate::events::topic::Topic;
use crate::events::topic::registry::Topics;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::leaf_protocol::{
    Backlog, DELIVERY_TIMEOUT, LeafOrigin, MAX_NAME_BYTES, MAX_UPLOADED_EVENTS,
};
use crate::node::Node;
use crate::node::support::spawn;

/// The time for one transfer, even if the grace period is used up.
const MIN_TRANSFER_TIME: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A busy worker has rejected the events in flight after this time.
const REJECTION_TIME: Duration = Duration::from_secs(1);
const MAX_RELAYS: usize = 4096;

/// Serves `enqueue` for a leaf or a hub. Accepts all events or none. From a leaf, it accepts them
/// only while the group has workers.
pub(crate) async fn enqueue(
    node: &Node,
    caller: NodeId,
    backlog: Backlog,
) -> Result<(), HandlerError> {
    let invalid = || HandlerError::Malformed("invalid event backlog".into());
    let Backlog { event, group, events } = &backlog;
    if events.len() > MAX_UPLOADED_EVENTS || event.len().max(group.len()) > MAX_NAME_BYTES {
        return Err(invalid());
    }

    for publisher in [caller, node.id()] {
        node.mesh().require(publisher, Some(Permission::Publish(event)))?;
    }

    let Some(leaf) = node.mesh().leaf(&caller) else { return inherit(node, caller, backlog).await };

    leaf.charge(events.len() * EVENT_COST);
    let events = backlog.relayed(caller, &leaf.record().name).ok_or_else(invalid)?;
    let is_for_hub = false;
    let topic = uploads::open(node, event, is_for_hub).await?;
    let topic =
        topic.filter(|t| t.outbox.lock().has_workers(group)).ok_or(HandlerError::Draining)?;

    let bytes = events.iter().map(EncodedEvent::len).sum();
    let _admission = topic.wait_for_groups(node, Some(group), bytes).await?;
    let mut outbox = topic.outbox.lock();
    // The last worker may have left during the wait.
    if !outbox.has_workers(group) {
        return Err(HandlerError::Draining);
    }
    outbox.append_to_group(group, events);
    Ok(())
}

/// Takes events from a hub that stops, also for a group without workers.
async fn inherit(
    node: &Node,
    hub: NodeId,
    Backlog { event, group, events }: Backlog,
) -> Result<(), HandlerError> {
    let mesh = node.mesh();
    let is_hub =
        !mesh.is_leaf_peer(&hub) && mesh.record(&hub).is_some_and(|peer| peer.tags.contains(HUB));
    let service = group_service(&format!("{EVENT_SERVICE_PREFIX}{event}"), &group);
    if !is_hub || !KnownGroups::for_node(node).inherit(service) {
        return Err(HandlerError::Draining);
    }

    let may_create = Topics::for_node(node).topics_where(Topic::is_relay).len() < MAX_RELAYS;
    let topic = uploads::open(node, &event, may_create).await?.ok_or(HandlerError::Draining)?;
    let _admission = topic.upload_admission.lock().await;

    let opened = topic.outbox.lock().open_suspended_group(&group);
    if let Some(wake) = opened {
        spawn(node, dispatch_to_workers(Arc::clone(&topic), node.clone(), group.clone(), wake));
    }

    let mut outbox = topic.outbox.lock();
    if mesh.is_draining()
        || outbox.groups.get(&group).is_none_or(|group| !group.queue.has_capacity_for_handover())
    {
        return Err(HandlerError::Overloaded { retry_after: DELIVERY_TIMEOUT });
    }
    outbox.append_to_group(&group, events);
    Ok(())
}

/// Runs before a hub flushes its queues. Returns the number of events that may be lost.
pub(crate) async fn pass_to_hubs(node: &Node) -> usize {
    if other_hubs(node).is_empty() {
        return 0;
    }
    let pass = async |queue: HandoverQueue<'_>| {
        let mut events = queue.take(Waiting::Unawaited);
        let unconfirmed = queue.send_to_hubs(&mut events).await;
        queue.put_back(events);
        unconfirmed
    };
    join_all(HandoverQueue::all(node).into_iter().map(pass)).await.into_iter().sum()
}

/// Runs after the flush. Returns the number of events that are lost, or may be.
pub(crate) async fn pass_on_rest(node: &Node) -> usize {
    join_all(HandoverQueue::all(node).into_iter().map(HandoverQueue::pass_on))
        .await
        .into_iter()
        .sum()
}

/// The queue of one group on a hub that stops.
struct HandoverQueue<'a> {
    node: &'a Node,
    topic: Arc<Topic>,
    group: String,
}

impl<'a> HandoverQueue<'a> {
    fn all(node: &'a Node) -> Vec<Self> {
        let mut queues = Vec::new();
        for topic in Topics::for_node(node).topics_where(Topic::is_relay) {
            let queue = |group| Self { node, topic: Arc::clone(&topic), group };
            queues.extend(topic.outbox.lock().groups.keys().cloned().map(queue));
        }
        queues
    }

    /// Removes events that no worker has.
    fn take(&self, which: Waiting) -> VecDeque<EncodedEvent> {
        let mut outbox = self.topic.outbox.lock();
        outbox
            .groups
            .get_mut(&self.group)
            .map(|group| group.queue.take_backlog(which))
            .unwrap_or_default()
    }

    fn put_back(&self, events: VecDeque<EncodedEvent>) {
        let mut outbox = self.topic.outbox.lock();
        // The queue may have been closed while it was empty.
        outbox.open_suspended_group(&self.group);
        outbox.append_to_group(&self.group, events);
    }

    fn is_idle(&self) -> bool {
        self.topic.outbox.lock().groups.get(&self.group).is_none_or(|group| group.queue.is_idle())
    }

    async fn reaches_all_workers(&self) -> bool {
        let service = group_service(&self.topic.service, &self.group);
        Receivers::ping(self.node, &service, PROBE_TIMEOUT).all(std::future::ready).await
    }

    /// Gives all events to other hubs or to their leaves. Returns how many are lost, or may be.
    async fn pass_on(self) -> usize {
        let mut events = self.take(Waiting::All);
        // Events in flight return to the queue if their worker rejects them.
        let deadline = Instant::now() + REJECTION_TIME;
        while !self.is_idle() && Instant::now() < deadline {
            sleep(REJECTION_TIME / 20).await;
            events.extend(self.take(Waiting::All));
        }

        // Events still in flight are not lost if their calls have arrived, because a handler
        // outlives its call. A call to a partitioned worker may never have arrived.
        let have_calls_arrived = self.is_idle() || self.reaches_all_workers().await;
        events.extend(self.take(Waiting::All));

        let mut lost = self.send_to_hubs(&mut events).await;

        // What no hub has taken goes back to its leaf, if that is attached here.
        let mut by_leaf = BTreeMap::<_, VecDeque<_>>::new();
        for event in events {
            let leaf = LeafOrigin::read(&event.key()).map(|origin| origin.id);
            let attached = leaf.filter(|id| self.node.mesh().leaf(id).is_some());
            by_leaf.entry(attached).or_default().push_back(event);
        }
        let mut sends = Vec::new();
        for (leaf, events) in &mut by_leaf {
            sends.extend(leaf.map(|leaf| self.send(leaf, HOLD, events)));
        }
        lost += join_all(sends).await.into_iter().sum::<usize>();

        if !have_calls_arrived {
            let outbox = self.topic.outbox.lock();
            lost += outbox.groups.get(&self.group).map_or(0, |group| group.queue.dispatched());
        }

        // The rest returns to the queue, where the shutdown reports it as unsent.
        let rest =
            VecDeque::from_iter(by_leaf.into_values().flatten().chain(self.take(Waiting::All)));
        lost += rest.len();
        self.put_back(rest);
        lost
    }

    fn empty_batch(&self) -> Backlog {
        Backlog {
            event: self.topic.info.name.to_owned(),
            group: self.group.clone(),
            events: Vec::new(),
        }
    }

    /// Offers the events to one hub after the other, and leaves in `events` what none has taken.
    /// Returns the number of events whose arrival is unknown.
    async fn send_to_hubs(&self, events: &mut VecDeque<EncodedEvent>) -> usize {
        let mesh = self.node.mesh();
        let mut hubs = other_hubs(self.node);
        let needed = || Permission::Publish(self.topic.info.name);
        hubs.retain(|hub| !events.is_empty() && mesh.denial(hub.node, needed()).is_none());

        // A batch without a reply counts as lost, so an empty one first tests each hub.
        let probe = self.empty_batch();
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let probes = hubs
            .iter()
            .map(|hub| timeout_at(deadline, call::<()>(mesh, hub.node, ENQUEUE, &probe)));
        let replies = join_all(probes).await;

        let mut unconfirmed = 0;
        for (hub, reply) in hubs.iter().zip(replies) {
            if let Ok(Ok(())) = reply {
                unconfirmed += self.send(hub.node, ENQUEUE, events).await;
            }
        }
        unconfirmed
    }

    /// Removes the events that the peer has or may have, and returns the number of the latter.
    async fn send(&self, to: NodeId, method: u64, events: &mut VecDeque<EncodedEvent>) -> usize {
        let deadline = Instant::now() + self.node.remaining_grace().max(MIN_TRANSFER_TIME);
        let mut batch = self.empty_batch();
        while !events.is_empty() {
            batch.refill(events);
            let result = timeout_at(deadline, call(self.node.mesh(), to, method, &batch)).await;
            let was_rejected = match &result {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.executed() == Executed::No,
                Err(_) => false,
            };

            tracing::debug!(target: "nebula::pubsub::transfer", %to, ?result, "cannot hand over the events of a group");
            if !was_rejected {
                return batch.events.len();
            }
            batch.events.into_iter().rev().for_each(|event| events.push_front(event));
            break;
        }
        0
    }
}
