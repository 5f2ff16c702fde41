//! What becomes of queued events when their node stops.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::groups::sender::draining_workers;
#[cfg(feature = "fleets")]
use super::leaves::held;
use super::publishing::logic::subscribing_nodes::split_group_service;
use super::publishing::receivers::load_subscribing_nodes;
#[cfg(feature = "fleets")]
use super::relay::backlog;
use super::subscribing::gaps;
use super::topic::Topic;
use super::topic::logic::outbox::Outbox;
use super::topic::registry::Topics;
use crate::contract::error::Error;
use crate::node::Node;
use crate::node::support::others_serving;

/// The time that queued events get at shutdown even if handlers have used up the grace period.
const MIN_FLUSH_TIME: Duration = Duration::from_secs(3);

/// Drops the queued events and closes the subscriptions of a node that has crashed.
#[cfg(feature = "testing")]
pub(crate) fn abort(node: &Node) {
    Topics::for_node(node).close();
}

/// Waits until the outboxes of all event types are done at the same time, because a worker of one
/// type may publish another.
async fn wait_for_outboxes(node: &Node, is_done: impl Fn(&Topic, &Outbox) -> bool) {
    let topics = Topics::for_node(node);
    while let Some(busy) = topics.published().into_iter().find(|t| !is_done(t, &t.outbox.lock())) {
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
    let topics = Topics::for_node(node);
    super::leaves::replicate::discover_hubs(node).await;
    // The directory's watcher may not have seen yet that this node drains.
    topics.published().iter().for_each(|topic| load_subscribing_nodes(topic, node));

    // A hub first forwards the upload sessions and the group queues of its leaves.
    super::leaves::session::hand_over(node).await;
    #[cfg(feature = "fleets")]
    let unconfirmed = backlog::pass_to_hubs(node).await;

    let flushed = wait_for_outboxes(node, |_, outbox| outbox.is_idle());
    let is_flushed = timeout(node.remaining_grace().max(MIN_FLUSH_TIME), flushed).await.is_ok();
    // A hub then forwards what the flush has left, and a leaf sends the events that it holds.
    #[cfg(feature = "fleets")]
    let lost = unconfirmed + backlog::pass_on_rest(node).await;
    #[cfg(feature = "fleets")]
    held::flush(node, MIN_FLUSH_TIME).await;
    #[cfg(not(feature = "fleets"))]
    let lost = 0;

    if !is_flushed || lost > 0 {
        for topic in topics.published() {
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

    // Last, a hub copies its logs to the other hubs, and subscribers learn what they will not get.
    super::leaves::replicate::hand_over(node).await;
    join_all(topics.published().into_iter().map(|topic| gaps::report_backlog(topic, node))).await;
    topics.close();

    (lost > 0).then(|| {
        Error::msg(format!(
            "cannot hand over {lost} events of leaves that `{}` had queued for groups; keep another \
             hub running, or increase `.grace(..)`",
            node.name()
        ))
    })
}
