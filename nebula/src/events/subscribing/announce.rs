//! Announces this node's subscriptions to the publishing nodes.
//!
//! A node's *interests* are the keys and patterns of its subscriptions of one type. A publisher
//! uses them as a filter, so that it sends no other events. After the first announcement, only the
//! changes since the acknowledged *position* are sent. A new session resets the publisher's filter,
//! so the interests are then announced in full again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use macula::identity::NodeId;
use nebula_util::backoff::Backoff;
use tokio::time::Instant;

use crate::call::error::CallError;
use crate::call::reply::NodeRef;
use crate::events::contract::EventSourceClient;
use crate::events::topic::Topic;
use crate::events::topic::registry::Topics;
use crate::events::topic::sessions::AnnouncedInterests;
use crate::events::wire::interest::Interest;
use crate::node::Node;
use crate::node::support::{DIRECTORY_TIMEOUT, others_serving, spawn, watch_providers};

/// The name of the service that every publishing node runs.
pub(crate) const PUBLISHER: &str = "nebula.publisher";

/// The backoff before retrying an announcement that got no reply.
const ANNOUNCE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Announces this node's interests to all publishers and waits for their acknowledgements. Dropping
/// the future does not cancel the announcement.
pub(crate) async fn announce(topic: &Arc<Topic>, node: &Node) {
    let notify = |to: NodeRef| spawn(node, announce_to(Arc::clone(topic), node.clone(), to.id));
    join_all(others_serving(node, PUBLISHER).into_iter().map(notify)).await;
}

/// Announces this node's interests to a publisher, unless it is up to date. Returns once the
/// publisher has acknowledged them or has left.
pub(crate) async fn announce_to(topic: Arc<Topic>, node: Node, publisher: NodeId) {
    let state = topic.publisher_state(publisher);
    let client = EventSourceClient::new(&node);
    let mut backoff = ANNOUNCE_BACKOFF;
    let mut announced = state.announced.lock().await;
    loop {
        let session_count = state.session_count.load(Ordering::SeqCst);
        // An announcement is valid only within the session in which it was made.
        let announced_position =
            match announced.filter(|announcement| announcement.session_count == session_count) {
                // The peer does not publish this type, and opens a session before it does.
                Some(AnnouncedInterests { position: None, .. }) => return,
                announcement => announcement.and_then(|announcement| announcement.position),
            };

        let Some((mut update, position)) =
            topic.subscribers.read().interests.update_since(announced_position)
        else {
            // The publisher is up to date.
            return;
        };
        update.since = topic.receiving_since.load(Ordering::SeqCst);

        match &mut update.only {
            // Send no key filter, because the publisher would compare keys of different types. The
            // announcement is resent when the publisher opens a session.
            only if !state.has_same_key_type.load(Ordering::SeqCst) => *only = None,
            // Also match the empty key: the event type may be unkeyed in the publisher's program.
            Some(keys) if update.replaces => keys.push(Interest::Key(Bytes::new())),
            _ => {}
        }

        match client.subscribe(topic.service.clone(), update).to(publisher).no_wait().await {
            Ok(publishes) => {
                let position = publishes.then_some(position);
                *announced = Some(AnnouncedInterests { session_count, position });
            }
            Err(CallError::NoProvider(_)) => return,
            Err(_) if topic.subscribers.read().len() == 0 || node.mesh().is_draining() => return,
            Err(error) => {
                tracing::debug!(
                    target: "nebula::pubsub::announce",
                    %error,
                    "cannot announce subscriptions to publisher; retrying"
                );
                *announced = None;
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Gives every member this node's record, which lists a new receiver, and discovers the publishers.
/// A node that publishes its first event relies on this, instead of dialling every member itself.
pub(crate) async fn broadcast_record(node: &Node) {
    let deadline = Instant::now() + DIRECTORY_TIMEOUT;
    node.cluster().refresh(DIRECTORY_TIMEOUT).await;
    // Finds the publishers that have only just joined through another member.
    node.mesh().sync_directory(deadline, |service| service == PUBLISHER).await;
}

/// Announces this node's interests to publishers that join or rejoin, and forgets departed
/// publishers. Only the first call has an effect.
pub(crate) fn watch_publishers(topics: Arc<Topics>, node: &Node) {
    if !topics.is_watching_publishers.swap(true, Ordering::SeqCst) {
        spawn(node, follow_publishers(topics, node.clone()));
    }
}

async fn follow_publishers(topics: Arc<Topics>, node: Node) {
    let mut watch = watch_providers(&node, PUBLISHER.into());
    while watch.changed().await.is_some() {
        for topic in topics.topics_where(|topic| topic.subscribers.read().len() > 0) {
            topic.forget_departed_publishers(&node);
            let task_node = node.clone();
            spawn(&node, async move { announce(&topic, &task_node).await });
        }
    }
}

/// How many departed publishers are remembered, so that missed events can be detected when they
/// rejoin.
const MAX_DEPARTED: usize = 1024;

impl Topic {
    /// Forgets the departed publishers that never sent this type, and all departed ones once there
    /// are more than `MAX_DEPARTED`.
    fn forget_departed_publishers(&self, node: &Node) {
        let view = node.mesh().view();
        let mut publishers = self.publishers.lock();
        publishers.retain(|(publisher, _), state| {
            let is_used =
                Arc::strong_count(state) > 1 || state.session_count.load(Ordering::SeqCst) > 0;
            is_used || view.node(publisher).is_some()
        });
        if publishers.keys().filter(|(id, _)| view.node(id).is_none()).count() > MAX_DEPARTED {
            publishers.retain(|(id, _), _| view.node(id).is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};
    use tokio::time::sleep;

    use super::*;
    use crate::event;

    #[event(crate = "crate")]
    #[derive(Debug, Deserialize, Serialize)]
    struct SubscribedEvent;

    #[event(crate = "crate")]
    #[derive(Debug, Deserialize, Serialize)]
    struct UnrelatedEvent;

    #[test]
    fn departed_publisher_is_remembered_only_for_the_types_that_it_sent() {
        crate::testing::run(1, async |mut cluster| {
            let node = cluster.node("subscriber").start().await;
            let _events = node.subscribe::<SubscribedEvent>().await.unwrap();
            let topic = Topics::for_node(&node).topic::<SubscribedEvent>(&node).unwrap();
            let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
            a.publish(SubscribedEvent).at_least(1).acknowledged().await.unwrap();
            b.publish(UnrelatedEvent).await.unwrap();
            sleep(Duration::from_secs(1)).await;
            let is_known =
                || [&a, &b].map(|it| topic.publishers.lock().contains_key(&(it.id(), false)));
            assert_eq!(is_known(), [true, true]);

            cluster.shutdown(&b).await.unwrap();
            sleep(Duration::from_secs(5)).await;
            cluster.shutdown(&a).await.unwrap();
            sleep(Duration::from_secs(5)).await;
            topic.forget_departed_publishers(&node);
            assert_eq!(is_known(), [true, false]);
        });
    }
}
