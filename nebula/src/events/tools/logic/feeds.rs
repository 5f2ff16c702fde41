//! The publisher's side of feeds: subscriptions by name, for gateways that lack the event type.
//!
//! A feed uses the sessions and batches of other subscriptions, but gets all versions and all keys,
//! both keys and bodies in CBOR. Its queue serves many clients, so on overflow it applies *longest
//! queue drop*: the keys with the largest backlog lose all but their newest event. A *marker* takes
//! their place in the queue: a frame with that key, whose body is the number of lost events.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use macula::directory::{NodeStatus, View};
use macula::identity::NodeId;
use macula::trust::FEED_EVENT_METADATA;
use macula::{HUB, is_hub};
use nebula_codec::Format;
use nebula_util::fnv::fnv1a;

use crate::contract::wire_keys::FEED_ID_METADATA;
use crate::events::publishing::logic::peer_queue::{PeerQueue, QueuedEvent};
use crate::events::wire::batch::{MAX_BYTES, MAX_EVENTS};
use crate::events::wire::frames::{EncodedEvent, EventFrame, loss_marker_count};

/// The name prefix of the services that receive the events of a feed.
pub(crate) const FEED_PREFIX: &str = "nebula.feed.";

/// A feed that the directory lists.
#[derive(Clone, Debug)]
pub(crate) struct ListedFeed {
    pub(crate) id: u64,
    pub(crate) node: NodeId,
    pub(crate) service: String,
    pub(crate) event: String,
}

/// The feeds of all nodes, including this node.
pub(crate) fn read_feeds(view: &View) -> Vec<ListedFeed> {
    let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    let feeds = records.filter(|record| record.status == NodeStatus::Serving).flat_map(|record| {
        let services = record.services.iter().filter(|own| own.name.starts_with(FEED_PREFIX));
        services.filter_map(|service| {
            Some(ListedFeed {
                id: u64::from_str_radix(service.metadata.get(FEED_ID_METADATA)?, 16).ok()?,
                node: record.node,
                service: service.name.clone(),
                event: service.metadata.get(FEED_EVENT_METADATA)?.to_owned(),
            })
        })
    });
    feeds.collect()
}

/// Lists the hubs as feeds. Each receives all event types with `to_leaves`, so its `event` is
/// empty. Its id is derived from the start time of its service, so a restarted hub is a new feed.
pub(crate) fn read_hubs(view: &View) -> Vec<ListedFeed> {
    let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    let feeds = records.filter(|record| is_hub(record)).filter_map(|record| {
        let service = record.services.iter().find(|service| service.name == HUB)?;
        let id = fnv1a(service.started, record.node.as_bytes());
        Some(ListedFeed { id, node: record.node, service: HUB.to_owned(), event: String::new() })
    });
    feeds.collect()
}

impl PeerQueue {
    /// Appends an event to the queue of a feed. Returns how many older ones were dropped.
    pub(crate) fn push_for_feed(&mut self, seq: u64, event: EncodedEvent) -> u64 {
        let dropped = if self.has_capacity(event.len()) { 0 } else { self.shed(shed) };
        dropped + self.push(seq, event, None)
    }
}

/// The share of a queue's capacity that an event takes, in bytes. The minimum makes `MAX_EVENTS`
/// small events cost `MAX_BYTES`, so that one number covers both limits.
fn cost(queued: &QueuedEvent) -> usize {
    queued.event.len().max(MAX_BYTES / MAX_EVENTS)
}

/// The number of lost events that an entry stands for, or `None` if it is no marker.
fn queued_loss_count(queued: &QueuedEvent) -> Option<u64> {
    loss_marker_count(&queued.event.frame()?)
}

/// The queued events and markers of one key.
#[derive(Default)]
struct KeyBacklog {
    /// Their number. `shed` counts it down to the entries that follow the current one.
    entries: usize,
    cost: usize,
    /// The events that the entries which `shed` has visited stand for.
    lost: u64,
}

/// Frees at least a third of a full queue, so that the amortized cost per event is low. Returns the
/// number of dropped events, and the number of lost events that no marker reports.
fn shed(events: &mut VecDeque<QueuedEvent>) -> (u64, u64) {
    let count_events =
        |all: &VecDeque<_>| all.iter().filter(|queued| queued_loss_count(queued).is_none()).count();
    let before = count_events(events);
    let mut longest = longest_backlogs(events);

    // A key keeps its newest event, and the entry before it becomes the marker.
    events.retain_mut(|queued| {
        let key = queued.event.key();
        let Some(backlog) = longest.get_mut(&key) else { return true };
        backlog.entries -= 1;
        backlog.lost += queued_loss_count(queued).unwrap_or(1);
        if backlog.entries == 1 {
            let count = backlog.lost.to_be_bytes();
            queued.event = EventFrame::new(Format::Postcard, &key, &count).encode();
        }
        backlog.entries <= 1
    });

    // The backlog may be spread over so many keys that none of them is long. Then the oldest
    // entries are dropped too, without a marker.
    let mut total: usize = events.iter().map(cost).sum();
    let mut unmarked = 0;
    while total > MAX_BYTES / 3 * 2
        && let Some(oldest) = events.pop_front()
    {
        total -= cost(&oldest);
        unmarked += queued_loss_count(&oldest).unwrap_or(1);
    }

    ((before - count_events(events)) as u64, unmarked)
}

/// The largest backlogs, which together take half of the capacity.
fn longest_backlogs(events: &VecDeque<QueuedEvent>) -> BTreeMap<Bytes, KeyBacklog> {
    let mut backlogs = BTreeMap::<Bytes, KeyBacklog>::new();
    for queued in events {
        let backlog = backlogs.entry(queued.event.key()).or_default();
        backlog.entries += 1;
        backlog.cost += cost(queued);
    }

    let mut backlogs = Vec::from_iter(backlogs);
    backlogs.sort_by_key(|(_, backlog)| Reverse(backlog.cost));
    let mut taken = 0;
    let longest = backlogs.into_iter().take_while(|(_, backlog)| {
        taken += backlog.cost;
        taken - backlog.cost < MAX_BYTES / 2
    });
    longest.collect()
}
