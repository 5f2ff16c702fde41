//! The service through which subscribing nodes set key filters and fetch retained events.
//!
//! Each member that publishes runs one instance for all its event types. The `event` of a request
//! is a service name, such as `event:Sold`, or `event:Sold@billing` from a worker. The methods are
//! documented on [`EventSource`].

use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use macula::trust::access::Permission;

use super::logic::subscribing_nodes::split_group_service;
use super::receivers::Receivers;
use crate::contract::context::Context;
use crate::events::contract::{EventSource, KeptEvents};
use crate::events::subscribing::gaps;
use crate::events::tools::logic::feeds::read_feeds;
use crate::events::topic::Topic;
use crate::events::topic::logic::outbox::Outbox;
use crate::events::topic::registry::Topics;
use crate::events::wire::frames;
use crate::events::wire::interest::{FilterUpdate, Interest, KeyFilter};
use crate::node::Node;

/// The service that subscribing nodes call.
pub(crate) struct PublisherService {
    pub(crate) topics: Arc<Topics>,
    pub(crate) node: Node,
}

impl PublisherService {
    fn topic(&self, service: &str) -> Option<Arc<Topic>> {
        self.topics
            .published()
            .into_iter()
            .find(|topic| topic.service == service && !topic.is_relay())
    }
}

/// Whether the directory lists the caller's receiving service with a start time of `since` or
/// later.
fn is_listed(node: &Node, caller: NodeId, event: &str, since: u64) -> bool {
    let view = node.mesh().view();
    let record = view.node(&caller).and_then(|node| node.record.as_deref());
    let mut services = record.into_iter().flat_map(|record| &record.services);
    services.any(|service| service.name == event && service.started >= since)
}

impl EventSource for PublisherService {
    async fn subscribe(&self, cx: &Context, event: String, update: FilterUpdate) -> bool {
        let Some(caller) = cx.caller() else { return false };

        // If the policy denies the caller its receiving service, that service never appears in the
        // view, and the loops below would wait in vain.
        let mesh = self.node.mesh();
        let needed = Permission::to_serve(&event, |_| None);
        if mesh.record(&caller.id).is_some()
            && needed.is_some_and(|needed| mesh.denial(caller.id, needed).is_some())
        {
            return false;
        }

        let mut versions = self.node.mesh().watch_view();
        // Finds the topic. If there is none, the reply `false` waits until the caller's service is
        // in the view, so that a topic that starts later is sure to open a queue for it.
        let (topic, group) = loop {
            versions.mark_unchanged();
            if let Some((event, group)) = split_group_service(&event)
                && let Some(topic) = self.topic(event)
            {
                break (topic, Some(group));
            }
            if let Some(topic) = self.topic(&event) {
                break (topic, None);
            }
            if is_listed(&self.node, caller.id, &event, update.since)
                || versions.changed().await.is_err()
            {
                return false;
            }
        };

        // Waits until the queues reflect the caller's record.
        loop {
            let changed = topic.changed.notified();
            if let Some(group) = group {
                // A new worker is checking whether this node dispatches events to its group.
                if topic.outbox.lock().groups.get(group).is_some_and(|group| group.has_workers) {
                    return true;
                }
            } else if topic.set_filter(caller.id, &update) {
                topic.notify_changed();
                return true;
            }
            changed.await;
        }
    }

    async fn last_events(
        &self,
        cx: &Context,
        event: String,
        wanted: Option<Vec<Interest>>,
    ) -> Option<KeptEvents> {
        let topic = self.topic(&event)?;
        let caller = cx.caller()?;
        self.node.mesh().authorize(caller.id, Permission::Subscribe(topic.info.name)).ok()?;

        let has_different_key_type = (topic.outbox.lock().peers.get(&caller.id))
            .is_some_and(|peer| peer.subscribing_node.shared_type_key(topic.type_keys).is_none());
        // Keys of different types cannot be compared, so such a caller gets all events.
        Some(topic.retained_events(wanted.filter(|_| !has_different_key_type)))
    }

    async fn count_filtered(&self, cx: &Context, event: String, millis: u64) -> u64 {
        let age = Duration::from_millis(millis);
        let count = |topic: Arc<Topic>| gaps::count_filtered(&topic, cx.caller()?.id, age);
        self.topic(&event).and_then(count).unwrap_or(0)
    }

    async fn open_feed(&self, id: u64) {
        let mut versions = self.node.mesh().watch_view();
        while !read_feeds(&self.node.mesh().view()).iter().any(|feed| feed.id == id) {
            if versions.changed().await.is_err() {
                return;
            }
        }

        let receivers = Receivers::read(&self.node, None);
        for topic in self.topics.published() {
            receivers.apply(&topic, &self.node);
            // The first batch of a feed carries the retained events.
            let is_open = |o: &Outbox| o.feeds.get(&id).is_none_or(|feed| feed.acked_until() > 0);
            topic.wait_until(is_open).await;
        }
    }
}

impl Topic {
    /// Updates a node's event filter. Returns `false` if the node's current receiving service has
    /// no queue yet, so that the caller must try again. Returns `true` if the update was applied or
    /// is obsolete.
    fn set_filter(&self, node: NodeId, update: &FilterUpdate) -> bool {
        let mut update = update.clone();
        let mut outbox = self.outbox.lock();
        let peer = outbox.peers.get_mut(&node);
        if let Some(peer) = peer.filter(|peer| peer.subscribing_node.started_at_ms >= update.since)
        {
            if peer.subscribing_node.shared_type_key(self.type_keys).is_none() {
                // The subscriber does not know yet that its keys have a different type.
                update.only = None;
            }
            peer.queue.filter.update(update);
            return true;
        }
        outbox.is_closed()
    }

    /// The retained events of this node for the wanted keys.
    pub(crate) fn retained_events(&self, wanted: Option<Vec<Interest>>) -> KeptEvents {
        let filter = KeyFilter::new(wanted);
        let outbox = self.outbox.lock();
        let (events, forgotten) = outbox.retained_events(|key| filter.matches(key));
        let run = outbox.run();
        let next = outbox.next_seq();
        drop(outbox);

        let events = frames::write_all(&events).into();
        KeptEvents { run, next, events, forgotten }
    }
}
