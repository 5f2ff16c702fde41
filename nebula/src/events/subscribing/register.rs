//! Starts and ends a subscription.
//!
//! `register`:
//!
//! 1. adds the subscription to its topic. On a leaf, it then subscribes at the hub and returns;
//! 2. starts the service that receives the type's events, unless it is running;
//! 3. *announces* the subscription: sends this node's keys to each publisher, as a filter;
//! 4. for a type with `keep_last`, fetches the retained events and puts them first in the buffer.
//!
//! Dropping the `SubscriptionGuard` removes the subscription. The service stops once the type has
//! had no subscription for `IDLE_TIMEOUT`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use macula::trust::access::Permission;
use nebula_util::discard::Discard as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::announce::{PUBLISHER, announce, announce_to, broadcast_record, watch_publishers};
use super::gaps::report_filtered;
use super::receiver::start_receiver;
use super::subscribe::ANNOUNCE_TIMEOUT;
use crate::call::reply::NodeRef;
use crate::events::error::SubscribeError;
use crate::events::leaves;
use crate::events::topic::Topic;
use crate::events::topic::registry::Topics;
use crate::events::topic::subscribers::LocalSubscription;
use crate::node::Node;
use crate::node::support::{DIRECTORY_TIMEOUT, others_serving, run_in_task, spawn};

/// The maximum number of subscriptions to one type of events on a node.
const MAX_SUBSCRIPTIONS: usize = 65_536;
/// The maximum number of pattern subscriptions to one event type on a node.
const MAX_PATTERN_SUBSCRIPTIONS: usize = 1024;
/// How long a node keeps receiving events of a type after its last subscription is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Adds a subscriber to its topic, and announces it to the publishers.
// Boxed so that it is compiled once, and not for each type of event.
pub(crate) fn register(
    node: &Node,
    topic: Arc<Topic>,
    subscriber: LocalSubscription,
) -> BoxFuture<'_, Result<SubscriptionGuard, SubscribeError>> {
    Box::pin(async move {
        let authorized = node.mesh().authorize(node.id(), Permission::Subscribe(topic.info.name));
        authorized.map_err(|denial| SubscribeError::Denied(denial.to_string().into()))?;

        let topics = Topics::for_node(node);
        #[cfg_attr(not(feature = "fleets"), expect(unused_mut))]
        let mut registration = SubscriptionGuard::new(&topic, node, subscriber)?;
        #[cfg(feature = "fleets")]
        if topic.is_via_hub {
            let task =
                leaves::subscription::subscribe(node, &topic, &registration.subscriber).await?;
            registration.leaf_task = Some(task);
            return Ok(registration);
        }

        let started_receiver =
            run_in_task(node, start_receiver(Arc::clone(&topic), node.clone())).await?;
        watch_publishers(topics, node);

        // Publishers find a new service in this node's directory record. A node that starts
        // publishing later discovers this node and notifies it.
        if started_receiver {
            broadcast_record(node).await;
        } else {
            wait_for_directory(node).await;
        }

        // Announcements to slower publishers finish in the background.
        if topic.info.keep_last {
            let (retained, unanswered) = registration.fetch_retained_events().await;
            // If the service is new, each publisher has yet to open a session with it. A session
            // begins with the retained events, so those of a slow publisher are not lost.
            registration.seed_retained(retained, if started_receiver { &[] } else { &unanswered });
        } else {
            let publishers = others_serving(node, PUBLISHER).into_iter();
            let announcements = join_all(publishers.map(|to| registration.announce_to(to)));
            timeout(ANNOUNCE_TIMEOUT, announcements)
                .await
                .discard("a late announcement reports its gap");
            // The subscription starts now, so earlier losses are not reported.
            drop(registration.subscriber.with_buffer(|buffer| buffer.skip_past_losses()));
        }

        topic.timeline.subscribed_at.lock().get_or_insert_with(Instant::now);
        topic.notify_changed();
        Ok(registration)
    })
}

/// Waits, with a short timeout, for the directory records of all nodes.
async fn wait_for_directory(node: &Node) {
    let mut view_changes = node.mesh().watch_view();
    let complete = async {
        while !node.mesh().view().is_complete() && view_changes.changed().await.is_ok() {}
    };
    timeout(DIRECTORY_TIMEOUT, complete).await.discard("later publishers report their gap");
}

/// A guard that keeps a subscriber registered in its topic.
pub(crate) struct SubscriptionGuard {
    pub(crate) topic: Arc<Topic>,
    pub(crate) subscriber: Arc<LocalSubscription>,
    pub(super) node: Node,
    /// The subscriber's id in `topic.subscribers`.
    id: u64,
    /// On a leaf, the task that maintains the subscription at the hub.
    leaf_task: Option<AbortOnDropHandle<()>>,
}

impl SubscriptionGuard {
    fn new(
        topic: &Arc<Topic>,
        node: &Node,
        subscriber: LocalSubscription,
    ) -> Result<Self, SubscribeError> {
        let subscriber = Arc::new(subscriber);
        let mut subscribers = topic.subscribers.write();
        let has_patterns = !subscriber.key_selection.patterns.is_empty();
        if subscribers.len() >= MAX_SUBSCRIPTIONS {
            return Err(SubscribeError::TooMany { limit: MAX_SUBSCRIPTIONS });
        }
        if has_patterns && subscribers.pattern_subscription_count() >= MAX_PATTERN_SUBSCRIPTIONS {
            return Err(SubscribeError::TooManyPatterns { limit: MAX_PATTERN_SUBSCRIPTIONS });
        }

        let id = subscribers.add(&subscriber).ok_or(SubscribeError::NodeStopped)?;
        drop(subscribers);
        topic.report_backlog();
        topic.refresh_cached_flags();
        Ok(Self { topic: Arc::clone(topic), subscriber, node: node.clone(), id, leaf_task: None })
    }

    /// Announces the subscription to a publisher. If the caller stops waiting for that, the
    /// subscription later [reports](super::gaps) what it has missed meanwhile.
    pub(super) fn announce_to(&self, publisher: NodeRef) -> oneshot::Receiver<()> {
        let (done, acknowledged) = oneshot::channel();
        let topic = Arc::clone(&self.topic);
        let node = self.node.clone();
        let subscription = Arc::downgrade(&self.subscriber);
        let since = Instant::now();

        spawn(&self.node, async move {
            announce_to(Arc::clone(&topic), node.clone(), publisher.id).await;
            let is_late = done.send(()).is_err();
            if is_late && subscription.strong_count() > 0 {
                report_filtered(&topic, &node, publisher, subscription, since).await;
            }
        });
        acknowledged
    }
}

impl Drop for SubscriptionGuard {
    fn drop(&mut self) {
        let mut subscribers = self.topic.subscribers.write();
        let narrows_filter = subscribers.remove(self.id);
        let is_last = subscribers.len() == 0;
        drop(subscribers);
        self.topic.refresh_cached_flags();
        // Publishers may have been blocked on this subscription.
        self.topic.notify_changed();

        let topic = Arc::clone(&self.topic);
        let node = self.node.clone();
        // Publishers detect a departing node on their own.
        if (narrows_filter || is_last) && !node.mesh().is_draining() && !topic.is_via_hub {
            // Only the last subscription starts an idle period. If another period starts during the
            // sleep, `epoch` is outdated, and this task leaves the service running.
            let epoch = topic.idle_epoch.fetch_add(u64::from(is_last), Ordering::SeqCst) + 1;
            spawn(&self.node, async move {
                announce(&topic, &node).await;
                if is_last {
                    // Strong references would keep the port of a stopped node open meanwhile.
                    let idle = Arc::downgrade(&topic);
                    drop((topic, node));
                    sleep(IDLE_TIMEOUT).await;
                    if let Some(topic) = idle.upgrade() {
                        topic.stop_receiver_if_unused(epoch).await;
                    }
                }
            });
        }
    }
}
