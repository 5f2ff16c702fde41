//! Opens and closes the queues of the published topics as the directory changes.
//!
//! A topic has a queue and a sending task for each of its receivers: the subscribing nodes, the
//! queue groups, the feeds (through which gateways and hubs get events), and with `keep_last` the
//! other publishers, which get its claims. A leaf only uploads to its hub.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use macula::HUB;
use macula::directory::View;
use tokio::time::Instant;

use super::logic::subscribing_nodes::{
    EVENT_SERVICE_PREFIX, SubscribingNodes, read_subscribers_of_leaves, read_subscribing_nodes,
    split_group_service,
};
use super::sender::{Recipient, send_events};
use super::service::PublisherService;
use crate::events::groups::sender::{dispatch_to_workers, draining_workers};
#[cfg(feature = "fleets")]
use crate::events::leaves::held;
use crate::events::outcomes::logic::receipt::EventDestination;
use crate::events::retained::invalidation::{
    RETAINER_PREFIX, receive_claims, retaining_nodes, send_claims,
};
use crate::events::subscribing::gaps;
use crate::events::tools::logic::feeds::{FEED_PREFIX, ListedFeed, read_feeds, read_hubs};
use crate::events::topic::Topic;
use crate::events::topic::registry::Topics;
use crate::node::Node;
use crate::node::support::{DIRECTORY_TIMEOUT, spawn};
use crate::serve::instance::{Service, ServiceError};

/// Starts the node's publisher service and directory watcher if needed, and opens the queues of a
/// topic.
pub(crate) async fn start_publishing(
    topics: Arc<Topics>,
    topic: Arc<Topic>,
    node: Node,
) -> Result<(), ServiceError> {
    let mut is_publishing = topics.is_publishing.lock().await;
    if topics.closed.is_cancelled() {
        return Err(ServiceError::NodeStopped);
    }

    // This node is a leaf.
    #[cfg(feature = "fleets")]
    if topic.is_via_hub {
        if !std::mem::replace(&mut *is_publishing, true) {
            held::serve(&node);
        }
        crate::events::leaves::upload::start(&node, &topic, &topics.closed);
        topic.is_published.store(true, Ordering::Release);
        return Ok(());
    }

    if !*is_publishing {
        let source = PublisherService { topics: Arc::clone(&topics), node: node.clone() };
        match node.serve(Service::new(source)).await {
            // A handler may publish the node's first event while it drains. Without the service,
            // subscribers cannot set filters, and so get all keys.
            Err(ServiceError::NodeStopped) if !node.has_stopped() => {}
            served => drop(served?),
        }
        *is_publishing = true;
        spawn(&node, watch_directory(Arc::clone(&topics), node.clone()));
    }

    if topic.info.keep_last {
        receive_claims(&topic, &node).await;
    }
    drop(is_publishing);

    // A new subscriber sends its record to all members that it knows. This node may have joined
    // later, so it fetches the records of receivers before its first event.
    let is_receiver = |name: &str| {
        [EVENT_SERVICE_PREFIX, FEED_PREFIX, RETAINER_PREFIX].iter().any(|p| name.starts_with(p))
            || name == HUB
    };
    node.mesh().sync_directory(Instant::now() + DIRECTORY_TIMEOUT, is_receiver).await;

    gaps::start_checkpoints(&topic, &node);
    // Loaded twice, because changes are not tracked until the topic is marked as published.
    load_subscribing_nodes(&topic, &node);
    topic.is_published.store(true, Ordering::Release);
    load_subscribing_nodes(&topic, &node);
    Ok(())
}

/// Reads the receivers of one topic from the directory.
pub(crate) fn load_subscribing_nodes(topic: &Arc<Topic>, node: &Node) {
    if !topic.is_via_hub {
        Receivers::read(node, Some(&topic.service)).apply(topic, node);
    }
}

/// Creates the queue of a group that has a new worker on this node.
pub(crate) fn add_local_worker(node: &Node, worker: &str) {
    let Some((event, _)) = split_group_service(worker) else { return };
    for topic in Topics::for_node(node).published().iter().filter(|topic| topic.service == event) {
        load_subscribing_nodes(topic, node);
    }
}

/// Opens and closes queues as the directory changes.
async fn watch_directory(topics: Arc<Topics>, node: Node) {
    let mut versions = node.mesh().watch_view();
    loop {
        versions.mark_unchanged();
        let receivers = Receivers::read(&node, None);
        topics.published().iter().for_each(|topic| receivers.apply(topic, &node));
        drop(receivers);
        tokio::select! {
            () = topics.closed.cancelled() => return,
            changed = versions.changed() => if changed.is_err() { return },
        }
    }
}

/// The receivers of events in one version of the directory.
pub(crate) struct Receivers {
    version: u64,
    view: Arc<View>,
    subscribers: BTreeMap<String, SubscribingNodes>,
    feeds: Vec<ListedFeed>,
}

impl Receivers {
    /// `service_filter` restricts the subscribers to those of one service.
    pub(crate) fn read(node: &Node, service_filter: Option<&str>) -> Self {
        let version = *node.mesh().watch_view().borrow();
        let view = node.mesh().view();
        let is_wanted = |event: &str, _: &_| service_filter.is_none_or(|only| only == event);
        let mut subscribers = read_subscribing_nodes(&view, Some(node.id()), is_wanted);
        for worker in draining_workers(node) {
            if let Some((event, group)) = split_group_service(&worker.service) {
                subscribers.entry(event.to_owned()).or_default().groups.insert(group.to_owned());
            }
        }
        Self { version, subscribers, feeds: read_feeds(&view), view }
    }

    /// Sets the receivers of a topic, and spawns a task for each new one.
    pub(crate) fn apply(&self, topic: &Arc<Topic>, node: &Node) {
        let no_subscribers = SubscribingNodes::default();
        // A relay is the topic in which a hub republishes the events of its leaves. It sends only
        // to the subscribers that accept those.
        let relayed =
            topic.is_relay().then(|| read_subscribers_of_leaves(&self.view, &topic.service));
        let subscribers =
            relayed.as_ref().or(self.subscribers.get(&topic.service)).unwrap_or(&no_subscribers);
        let hubs = if topic.info.to_leaves { read_hubs(&self.view) } else { Vec::new() };
        let feeds = self.feeds.iter().filter(|f| f.event == topic.info.name && !topic.is_relay());
        let feeds = Vec::from_iter(feeds.chain(&hubs));
        let retaining = topic.info.keep_last.then(|| retaining_nodes(topic, node, &self.view));

        let mut outbox = topic.outbox.lock();
        // The outbox is closed, or another task has applied a newer version.
        if !outbox.accepts_version(self.version) {
            return;
        }
        let new_subscribers =
            outbox.set_subscribing_nodes(self.version, subscribers, topic.type_keys);
        let new_feeds = outbox.set_feeds(&feeds);
        let new_retaining = outbox.set_retaining_nodes(retaining.unwrap_or_default(), node.id());
        drop(outbox);

        topic.refresh_cached_flags();
        let send = |to, wake| spawn(node, send_events(Arc::clone(topic), node.clone(), to, wake));
        for (destination, wake) in new_subscribers {
            match destination {
                EventDestination::Node(peer) => send(Recipient::Node(peer.id), wake),
                EventDestination::Group(group) => {
                    spawn(node, dispatch_to_workers(Arc::clone(topic), node.clone(), group, wake))
                }
            };
        }
        for (feed, wake) in new_feeds {
            send(Recipient::Feed(feed), wake);
        }
        for (peer, wake) in new_retaining {
            spawn(node, send_claims(Arc::clone(topic), node.clone(), peer, wake));
        }

        topic.notify_changed();
    }
}
