//! Seeds a new subscription with the events that its publishers retain.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use macula::trust::access::Permission;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, timeout_at};

use super::announce::PUBLISHER;
use super::logic::buffer::BufferedEvent;
use super::register::SubscriptionGuard;
use super::subscribe::ANNOUNCE_TIMEOUT;
use crate::call::reply::NodeRef;
use crate::events::contract::{EventSourceClient, KeptEvents};
use crate::events::event::SharedEvent;
use crate::events::outcomes::missed::{Missed, MissedReason};
use crate::events::topic::subscribers::DeliveredEvent;
use crate::events::wire::frames;
use crate::node::support::others_serving;

impl SubscriptionGuard {
    /// Announces the subscription to each publisher, and fetches its retained events. Also returns
    /// the publishers that did not reply in time.
    pub(super) async fn fetch_retained_events(&self) -> (Vec<(NodeRef, KeptEvents)>, Vec<NodeRef>) {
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
    pub(super) fn seed_retained(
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
                let Ok(event) = (self.topic.decode)(frame.body, frame.format) else {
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
