//! Fan-out of this node's outgoing events of one type.
//!
//! Each event gets a sequence number and is queued for each interested node and group. All
//! subscribers see the events in sequence number order.
//!
//! There are four kinds of destinations:
//!
//! - a *peer* is another node with subscriptions, and gets the events that pass its key filter;
//! - a *group* is a queue group, and one of its workers gets each event;
//! - a *feed* is a gateway or a hub, which gets all events without having their type;
//! - a *tap* copies events for an operator, and drops them when it is full.
//!
//! The outbox does no I/O. Each queue of a peer, group or feed has a sender task, which a `Notify`
//! wakes.

mod reconcile;
mod republish;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use macula::identity::NodeId;
use tokio::sync::Notify;

pub use self::republish::Delivery;
pub(crate) use self::republish::Imported;
use super::pacing::ReceiverState;
use crate::events::groups::logic::queue::{GroupJob, JobQueue};
use crate::events::imports::logic::positions::Imports;
use crate::events::leaves::logic::rejected::RejectedUploads;
use crate::events::outcomes::logic::ledger::{Loss, Outcome};
use crate::events::outcomes::logic::receipt::{EventDestination, Receipt, ReceiptSender, receipt};
use crate::events::publishing::logic::peer_queue::PeerQueue;
use crate::events::publishing::logic::subscribing_nodes::SubscribingNode;
use crate::events::retained::logic::claims::Claims;
use crate::events::retained::logic::store::EventStore;
use crate::events::tools::logic::tap_sender::TapSender;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::leaf_protocol::Millis;

/// The maximum number of groups that events of one type go to.
pub(crate) const MAX_GROUPS: usize = 256;

/// The outgoing queues of one event type.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// A random id, regenerated at each process start.
    run: u64,
    /// The sequence number of the next event.
    next_seq: u64,
    /// How many sequence numbers a bridge has used for reports instead of events.
    reports: u64,
    pub(crate) peers: BTreeMap<NodeId, RemoteSubscriber>,
    pub(crate) groups: BTreeMap<String, WorkerGroup>,
    /// By their ids. They neither count as receivers nor give receipts, because a browser must not
    /// satisfy a publisher that waits for a worker.
    pub(crate) feeds: BTreeMap<u64, PeerQueue>,
    /// With `keep_last`: the messages that make other publishers drop their older event of a key.
    claims: Claims,
    /// The retained events and the history for hubs, if the type has `keep_last` or `to_leaves`.
    pub(crate) store: Option<EventStore>,
    /// On a bridge: the imports that it reads.
    pub(crate) imports: Imports,
    /// On a hub: the uploads of leaves that it has queued, and then rejected.
    pub(crate) rejected: RejectedUploads,
    /// Taps that receive a copy of every event, for operators.
    taps: Vec<TapSender>,
    needed_encodings: NeededEncodings,
    /// The directory version from which `peers` and `groups` were last updated.
    directory_version: u64,
    is_closed: bool,
}

/// Another node with subscribers.
#[derive(Debug)]
pub(crate) struct RemoteSubscriber {
    pub(crate) subscribing_node: SubscribingNode,
    /// Whether the subscriber's event type differs from the local one, so that events are sent with
    /// field names.
    needs_field_names: bool,
    pub(crate) queue: PeerQueue,
    /// The sequence number after the last event that the key filter has withheld.
    pub(crate) filtered_until: u64,
    /// On a bridge: whether imports wait for this node. See `pacing.rs`.
    receiver_state: ReceiverState,
}

/// A group of workers.
#[derive(Debug, Default)]
pub(crate) struct WorkerGroup {
    pub(crate) queue: JobQueue,
    /// On a bridge: whether imports wait for this group. See `pacing.rs`.
    receiver_state: ReceiverState,
    /// On a bridge: whether no worker has finished an event since an overdue import found it full.
    pub(crate) is_hung: bool,
    /// Whether the directory lists a worker. If not, the queue is kept for a grace period.
    pub(crate) has_workers: bool,
    /// The queue only keeps its events until a worker joins, and takes no new ones.
    pub(crate) is_suspended: bool,
    /// On a bridge: whether the latest workers allow redelivery.
    pub(crate) is_idempotent: bool,
    /// Wakes the task that calls the workers.
    pub(crate) wake: Arc<Notify>,
}

/// An event in the encodings that its receivers need.
#[derive(Clone, Debug)]
pub(crate) struct OutgoingEvent {
    pub(crate) key: Bytes,
    /// The most compact encoding that the type allows.
    pub(crate) compact: Option<EncodedEvent>,
    /// The encoding with field names.
    pub(crate) cbor: Option<EncodedEvent>,
}

/// The encodings that the receivers of a type need.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct NeededEncodings {
    pub(crate) compact: bool,
    pub(crate) cbor: bool,
}

impl OutgoingEvent {
    /// The length of the longest encoding.
    pub(crate) fn len(&self) -> usize {
        [&self.compact, &self.cbor].into_iter().flatten().map(EncodedEvent::len).max().unwrap_or(0)
    }
}

/// A summary of where an event was sent.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Published {
    /// The number of nodes with a matching subscription, including this node. Another node may
    /// still count for 30 s after its last subscription was dropped.
    ///
    /// Nodes that subscribe only to other keys count for a few milliseconds after the type's first
    /// event, and always if their key has another type.
    pub nodes: usize,
    /// The number of queue groups. One worker in each gets the event.
    pub groups: usize,
    /// How many older events were dropped because a queue was full. Their subscribers receive the
    /// number of missed events. To wait for capacity instead, publish with
    /// [`wait`](crate::pubsub::Publish::wait).
    pub dropped: u64,
}

/// The destinations for which an event was queued.
#[derive(Debug)]
pub(crate) struct PublishSummary {
    pub(crate) seq: u64,
    pub(crate) published: Published,
    /// The delivery receipt for each receiver, if receipts were requested.
    pub(crate) receipts: Vec<(EventDestination, Receipt)>,
}

impl Outbox {
    pub(crate) fn new(run: u64, store: Option<EventStore>) -> Self {
        let needed_encodings = NeededEncodings { compact: false, cbor: store.is_some() };
        Self { run, next_seq: 1, store, needed_encodings, ..Self::default() }
    }

    pub(crate) fn run(&self) -> u64 {
        self.run
    }

    /// The sequence number of the next event.
    pub(crate) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    /// The number of events published so far.
    pub(crate) fn published(&self) -> u64 {
        self.next_seq - 1 - self.reports
    }

    /// The encodings that receivers need. Retained events have field names, because their receivers
    /// are not known yet.
    pub(crate) fn needed_encodings(&self) -> NeededEncodings {
        self.needed_encodings
    }

    fn update_needed_encodings(&mut self) {
        let needs_field_names = |peer: &RemoteSubscriber| peer.needs_field_names;
        self.needed_encodings = NeededEncodings {
            compact: !self.peers.values().all(needs_field_names),
            cbor: self.store.is_some()
                || !self.taps.is_empty()
                || !self.feeds.is_empty()
                || !self.groups.is_empty()
                || self.peers.values().any(needs_field_names),
        };
    }

    /// Whether an event has the encodings that receivers need.
    pub(crate) fn can_send(&self, event: &OutgoingEvent) -> bool {
        let NeededEncodings { compact, cbor } = self.needed_encodings;
        (event.compact.is_some() || !compact) && (event.cbor.is_some() || !cbor)
    }

    /// Whether an event can be published now. With `waits_for_capacity`, every destination queue
    /// must have capacity; otherwise only the queues to lossless nodes.
    pub(crate) fn has_capacity(&self, event: &OutgoingEvent, waits_for_capacity: bool) -> bool {
        self.has_capacity_for(&event.key, event.len(), waits_for_capacity)
            && (!waits_for_capacity
                || self.feeds.values().all(|feed| feed.has_capacity(event.len())))
    }

    /// Like `has_capacity`, for an event with this key and encoded length, but ignores the feeds.
    pub(crate) fn has_capacity_for(
        &self,
        key: &[u8],
        length: usize,
        waits_for_capacity: bool,
    ) -> bool {
        let blocks = |peer: &RemoteSubscriber| {
            (waits_for_capacity || peer.queue.filter.is_lossless)
                && !peer.queue.has_capacity(length)
                && peer.queue.filter.matches(key)
        };
        !self.peers.values().any(blocks)
            && (!waits_for_capacity
                || self.groups.values().all(|group| group.queue.has_capacity(length)))
    }

    /// Assigns a sequence number to an event, and queues it for all destinations. A full queue
    /// drops older events.
    ///
    /// With `needs_receipts`, the summary has a receipt for each peer and group. With
    /// `is_admitted`, the caller has checked the capacity of the groups, so their queues drop
    /// nothing.
    pub(crate) fn enqueue(
        &mut self,
        event: &OutgoingEvent,
        needs_receipts: bool,
        is_admitted: bool,
    ) -> PublishSummary {
        let seq = self.next_seq;
        self.next_seq += 1;
        let mut published = Published::default();
        let mut receipts = Vec::new();
        let OutgoingEvent { key, compact, cbor } = event;

        for peer in self.peers.values_mut() {
            if !peer.queue.filter.matches(key) {
                peer.filtered_until = self.next_seq;
                continue;
            }
            let Some(event) = (if peer.needs_field_names { cbor } else { compact }) else {
                continue;
            };

            let receiver = || EventDestination::Node(peer.subscribing_node.node.clone());
            let receipt = needs_receipts.then(|| add_receipt(&mut receipts, receiver()));
            published.dropped += peer.queue.push(seq, event.clone(), receipt);
            published.nodes += 1;
        }

        for (name, group) in self.groups.iter_mut().filter(|(_, group)| !group.is_suspended) {
            let Some(cbor) = cbor else { continue };
            let receiver = || EventDestination::Group(name.clone());
            let receipt = needs_receipts.then(|| add_receipt(&mut receipts, receiver()));
            let job = GroupJob::new(cbor.clone(), receipt);
            if is_admitted {
                group.queue.append(job);
            } else {
                published.dropped += group.queue.push(job);
            }
            published.groups += 1;
            group.wake.notify_one();
        }

        if let Some(cbor) = cbor {
            for feed in self.feeds.values_mut() {
                published.dropped += feed.push_for_feed(seq, cbor.clone());
            }
            self.taps.iter().for_each(|tap| tap.send(cbor));
        }
        PublishSummary { seq, published, receipts }
    }

    /// Adds the event that was just published to the store, and claims its key.
    pub(crate) fn store_event(&mut self, seq: u64, at: Millis, event: &OutgoingEvent) {
        if let (Some(store), Some(cbor)) = (&mut self.store, &event.cbor) {
            self.claims.on_publish(cbor, store);
            store.push(seq, at, cbor.clone());
        }
    }

    fn send_queues(&self) -> impl Iterator<Item = &PeerQueue> {
        self.peers.values().map(|peer| &peer.queue).chain(self.feeds.values())
    }

    fn send_queues_mut(&mut self) -> impl Iterator<Item = &mut PeerQueue> {
        self.peers.values_mut().map(|peer| &mut peer.queue).chain(self.feeds.values_mut())
    }

    /// Adds a tap that gets a copy of each event. The tap never delays a receiver.
    pub(crate) fn add_tap(&mut self, tap: TapSender) {
        self.taps.push(tap);
        self.update_needed_encodings();
    }

    pub(crate) fn remove_closed_taps(&mut self) {
        self.taps.retain(|tap| !tap.is_closed());
        self.update_needed_encodings();
    }

    pub(crate) fn has_workers(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(|group| group.has_workers)
    }

    /// The number of nodes subscribed to this key, plus the groups with workers.
    pub(crate) fn count_receivers(&self, key: &[u8]) -> usize {
        let nodes = self.peers.values().filter(|peer| peer.queue.filter.matches(key)).count();
        nodes + self.groups.values().filter(|group| group.has_workers).count()
    }

    /// The retained events whose key passes the filter, and how many such keys were evicted.
    pub(crate) fn retained_events(
        &self,
        matches: impl Fn(&[u8]) -> bool,
    ) -> (Vec<(u64, EncodedEvent)>, u64) {
        let Some(retained) = &self.store else { return Default::default() };
        let evicted = retained.count_evicted(&matches).saturating_add(self.imports.evicted_keys());
        (retained.matching(&matches), evicted)
    }

    /// The number of undelivered events, counted once per receiver.
    pub(crate) fn backlog(&self) -> usize {
        let groups = self.groups.values().map(|group| group.queue.backlog());
        self.send_queues().map(PeerQueue::backlog).chain(groups).sum()
    }

    /// Opens a suspended queue, and returns the `Notify` for its task. `None` if the group has a
    /// queue, there are too many groups, or the outbox is closed.
    pub(crate) fn open_suspended_group(&mut self, name: &str) -> Option<Arc<Notify>> {
        if self.is_closed || self.groups.len() >= MAX_GROUPS || self.groups.contains_key(name) {
            return None;
        }
        let group = self.groups.entry(name.to_owned()).or_default();
        group.is_suspended = true;
        Some(Arc::clone(&group.wake))
    }

    /// Queues events for one group only, if it has a queue.
    pub(crate) fn append_to_group(
        &mut self,
        name: &str,
        events: impl IntoIterator<Item = EncodedEvent>,
    ) {
        let Some(group) = self.groups.get_mut(name) else { return };
        for event in events {
            group.queue.append(GroupJob::new(event, None));
        }
        group.wake.notify_one();
    }

    /// Removes the queue of a group that has neither workers nor events.
    pub(crate) fn remove_unused_group(&mut self, name: &str) {
        self.groups.retain(|key, group| key != name || group.has_workers || !group.queue.is_idle());
        self.update_needed_encodings();
    }

    /// Whether all subscribing nodes have acknowledged the events before the number `end`.
    pub(crate) fn has_delivered(&self, end: u64) -> bool {
        !self.is_closed && self.send_queues().all(|queue| queue.has_delivered(end))
    }

    /// Whether everything was sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.send_queues().all(PeerQueue::is_idle)
            && self.claims.is_idle()
            && self.groups.values().all(|group| group.queue.is_idle() || group.is_suspended)
    }

    /// Closes all queues on node shutdown.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.send_queues_mut().for_each(PeerQueue::close);
        self.feeds.clear();
        self.peers.clear();
        self.claims = Claims::default();
        for mut group in std::mem::take(&mut self.groups).into_values() {
            group.queue.discard(Outcome::Lost(Loss::NoReceiver, None), None);
            group.wake.notify_one();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }
}

/// Adds a pending receipt for `receiver` to the list, and returns the half that resolves it.
fn add_receipt(
    receipts: &mut Vec<(EventDestination, Receipt)>,
    receiver: EventDestination,
) -> ReceiptSender {
    let (sender, receipt) = receipt();
    receipts.push((receiver, receipt));
    sender
}
