//! The registry of all event types that a node publishes or subscribes to.

use std::any::{TypeId, type_name};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use macula::directory::View;
use macula::fleet::HUB;
use macula::sync::RwLock;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::Topic;
use super::logic::outbox::{EventDestination, Outbox};
use crate::error::Error;
use crate::features::pubsub::event::{Event, EventInfo};
use crate::features::pubsub::groups::sender::{dispatch_to_workers, draining_workers};
use crate::features::pubsub::leaves::held;
use crate::features::pubsub::leaves::logic::run_log::RunLog;
use crate::features::pubsub::publishing::logic::subscribing_nodes::{
    EVENT_SERVICE_PREFIX, SubscribingNodes, read_subscribers_of_leaves, read_subscribing_nodes,
    split_group_service,
};
use crate::features::pubsub::publishing::sender::{Recipient, send_events};
use crate::features::pubsub::publishing::service::PublisherService;
use crate::features::pubsub::relay::backlog;
use crate::features::pubsub::retained::invalidation::{
    RETAINER_PREFIX, receive_claims, retaining_nodes, send_claims,
};
use crate::features::pubsub::subscribing::announce::watch_publishers;
use crate::features::pubsub::subscribing::gaps;
use crate::features::pubsub::tools::logic::feeds::{
    FEED_PREFIX, ListedFeed, read_feeds, read_hubs,
};
use crate::features::support::{DIRECTORY_TIMEOUT, others_serving, spawn};
use crate::node::Node;
use crate::service::instance::{Service, ServiceError};

/// The time that queued events get at shutdown even if handlers have used up the grace period.
const MIN_FLUSH_TIME: Duration = Duration::from_secs(3);

/// The pub/sub state of a node.
#[derive(Default)]
pub(crate) struct EventHub {
    topics: RwLock<BTreeMap<(&'static str, u32), Arc<Topic>>>,
    /// Whether the publisher service is running. Locked while the service starts.
    is_publishing: tokio::sync::Mutex<bool>,
    is_watching_publishers: AtomicBool,
    pub(crate) closed: CancellationToken,
}

/// Another event type has the same name.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "event types `{0}` and `{1}` have the same name; rename one with \
     `#[event(name = \"..\")]`"
)]
pub struct SameName(pub(crate) &'static str, pub(crate) &'static str);

impl EventHub {
    /// The hub of a node.
    pub(crate) fn for_node(node: &Node) -> Arc<Self> {
        node.extensions().get_or_insert_with(Self::default)
    }

    /// The topic for events of the type `E`.
    pub(crate) fn topic<E: Event>(&self, node: &Node) -> Result<Arc<Topic>, SameName> {
        self.get_or_create_topic::<E>(E::INFO, || {
            #[cfg(feature = "json")]
            super::schemas::register_type::<E>(node);
            Topic::new::<E>(node)
        })
    }

    /// The topic with the name and version of `info`, whose local event type is `E`.
    pub(crate) fn get_or_create_topic<E: Event>(
        &self,
        info: EventInfo,
        create: impl FnOnce() -> Topic,
    ) -> Result<Arc<Topic>, SameName> {
        let name = (info.name, info.version);
        let known = self.topics.read().get(&name).cloned();
        let topic = known.unwrap_or_else(|| {
            // Created outside the lock, because this runs application code.
            let topic = Arc::new(create());
            Arc::clone(self.topics.write().entry(name).or_insert(topic))
        });
        if topic.type_id != TypeId::of::<E>() {
            return Err(SameName(type_name::<E>(), topic.type_name));
        }
        Ok(topic)
    }

    /// Starts watching the publishing nodes, on the first subscription.
    pub(crate) fn watch_publishers(self: &Arc<Self>, node: &Node) {
        if !self.is_watching_publishers.swap(true, Ordering::SeqCst) {
            spawn(node, watch_publishers(Arc::clone(self), node.clone()));
        }
    }

    /// Creates the queue of a group that has a new worker on this node.
    pub(crate) fn add_local_worker(&self, node: &Node, worker: &str) {
        let is_worker_topic = |topic: &&Arc<Topic>| {
            split_group_service(worker).is_some_and(|(event, _)| event == topic.service)
        };
        for topic in self.published().iter().filter(is_worker_topic) {
            load_subscribing_nodes(topic, node);
        }
    }

    pub(crate) fn topics_where(&self, is_wanted: impl Fn(&Topic) -> bool) -> Vec<Arc<Topic>> {
        self.topics.read().values().filter(|topic| is_wanted(topic)).cloned().collect()
    }

    pub(crate) fn published(&self) -> Vec<Arc<Topic>> {
        self.topics_where(Topic::is_published)
    }

    /// Closes all queues and subscriptions on node shutdown.
    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.topics.read().values().for_each(|topic| topic.close());
    }
}

/// Starts the node's publisher service and directory watcher if needed, and opens the queues of a
/// topic.
pub(crate) async fn start_publishing(
    hub: Arc<EventHub>,
    topic: Arc<Topic>,
    node: Node,
) -> Result<(), ServiceError> {
    let mut is_publishing = hub.is_publishing.lock().await;
    if hub.closed.is_cancelled() {
        return Err(ServiceError::NodeStopped);
    }
    if topic.is_via_hub {
        if !std::mem::replace(&mut *is_publishing, true) {
            held::serve(&node);
        }
        crate::features::pubsub::leaves::upload::start(&node, &topic, &hub.closed);
        topic.is_published.store(true, Ordering::Release);
        return Ok(());
    }
    if !*is_publishing {
        let source = PublisherService { hub: Arc::clone(&hub), node: node.clone() };
        match node.serve(Service::new(source)).await {
            // A handler may publish the node's first event while it drains. Without the service,
            // subscribers cannot set filters, and so get all keys.
            Err(ServiceError::NodeStopped) if !node.has_stopped() => {}
            served => drop(served?),
        }
        *is_publishing = true;
        spawn(&node, watch_directory(Arc::clone(&hub), node.clone()));
    }
    if topic.info.to_leaves {
        let run = topic.leaf_run();
        topic.outbox.lock().leaf_log.get_or_insert_with(|| Box::new(RunLog::new(run)));
    }
    if topic.info.keep_last {
        receive_claims(&topic, &node).await;
    }
    drop(is_publishing);
    // A subscriber that is ready has given its record to all members that it knew, but this node
    // may have joined since.
    let is_receiver = |name: &str| {
        [EVENT_SERVICE_PREFIX, FEED_PREFIX, RETAINER_PREFIX].iter().any(|it| name.starts_with(it))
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

/// Opens and closes queues as the directory changes.
async fn watch_directory(hub: Arc<EventHub>, node: Node) {
    let mut versions = node.mesh().watch_view();
    loop {
        versions.mark_unchanged();
        let receivers = Receivers::read(&node, None);
        hub.published().iter().for_each(|topic| receivers.apply(topic, &node));
        drop(receivers);
        tokio::select! {
            () = hub.closed.cancelled() => return,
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
        let mut subscribers = read_subscribing_nodes(&view, node.id(), service_filter);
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
        let relayed =
            topic.is_relay().then(|| read_subscribers_of_leaves(&self.view, &topic.service));
        let subscribers =
            relayed.as_ref().or(self.subscribers.get(&topic.service)).unwrap_or(&no_subscribers);
        let hubs = if topic.info.to_leaves { read_hubs(&self.view) } else { Vec::new() };
        let feeds = self.feeds.iter().filter(|it| it.event == topic.info.name && !topic.is_relay());
        let feeds = Vec::from_iter(feeds.chain(&hubs));
        let retaining = topic.info.keep_last.then(|| retaining_nodes(topic, node, &self.view));
        let mut outbox = topic.outbox.lock();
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

/// Drops the queued events and closes the subscriptions of a node that has crashed.
#[cfg(feature = "testing")]
pub(crate) fn abort(node: &Node) {
    EventHub::for_node(node).close();
}

/// Waits until the outboxes of all event types are done at the same time, because a worker of one
/// type may publish another.
async fn wait_for_outboxes(node: &Node, is_done: impl Fn(&Topic, &Outbox) -> bool) {
    let hub = EventHub::for_node(node);
    while let Some(busy) = hub.published().into_iter().find(|it| !is_done(it, &it.outbox.lock())) {
        busy.wait_until(|outbox| is_done(&busy, outbox)).await;
    }
}

/// Waits until the groups that only this draining node serves have handled its events.
pub(crate) async fn wait_for_local_backlog(node: &Node) {
    let mut workers = draining_workers(node);
    workers.retain(|worker| others_serving(node, &worker.service).is_empty());
    let is_done = |topic: &Topic, outbox: &Outbox| {
        let groups = workers.iter().filter_map(|worker| split_group_service(&worker.service));
        let mut groups = groups.filter(|(event, _)| *event == topic.service);
        groups.all(|(_, name)| outbox.groups.get(name).is_none_or(|group| group.queue.is_idle()))
    };
    wait_for_outboxes(node, is_done).await;
}

/// Flushes queued events for the rest of the grace period, and counts those that remain. Called at
/// shutdown, when nothing publishes any more. Returns an error if a hub has lost events of leaves.
pub(crate) async fn close(node: &Node) -> Option<Error> {
    let hub = EventHub::for_node(node);
    crate::features::pubsub::leaves::replicate::discover_hubs(node).await;
    // The directory's watcher may not have seen yet that this node drains.
    hub.published().iter().for_each(|topic| load_subscribing_nodes(topic, node));
    crate::features::pubsub::leaves::session::hand_over(node).await;
    let unconfirmed = backlog::pass_to_hubs(node).await;
    let flushed = wait_for_outboxes(node, |_, outbox| outbox.is_idle());
    let is_flushed = timeout(node.remaining_grace().max(MIN_FLUSH_TIME), flushed).await.is_ok();
    let lost = unconfirmed + backlog::pass_on_rest(node).await;
    held::flush(node, MIN_FLUSH_TIME).await;
    if !is_flushed || lost > 0 {
        for topic in hub.published() {
            let dropped @ 1.. = topic.outbox.lock().backlog() as u64 else { continue };
            topic.metrics.dropped(dropped);
            tracing::warn!(
                target: "nebula::pubsub::hub",
                event = topic.info.name,
                dropped,
                "node stopped with unsent events"
            );
            let failure = format!("cannot send {dropped} events `{}`", topic.info.name);
            node.server().unfinished.report(failure);
        }
    }
    crate::features::pubsub::leaves::replicate::hand_over(node).await;
    join_all(hub.published().into_iter().map(|topic| gaps::report_backlog(topic, node))).await;
    hub.close();
    (lost > 0).then(|| {
        Error::msg(format!(
            "cannot hand over {lost} events of leaves that `{}` had queued for groups; keep another \
             hub running, or increase `.grace(..)`",
            node.name()
        ))
    })
}
