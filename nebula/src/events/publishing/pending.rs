//! The slow path of publishing. It starts the publisher if needed, encodes the event, and then waits
//! for subscribers, for capacity and for receipts, all within one timeout.

use std::sync::Arc;

use macula::trust::access::Permission;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::encode::{EncodeEventFn, drop_invalid};
use super::publish::Options;
use super::receivers::start_publishing;
use super::span::{begin_span, end_span};
use crate::contract::context::trace::TraceContext;
use crate::events::error::{NotReceived, PublishError};
use crate::events::event::SharedEvent;
#[cfg(feature = "fleets")]
use crate::events::leaves::held::hold;
use crate::events::outcomes::logic::receipt::{DeliveryOutcome, EventDestination};
use crate::events::topic::logic::outbox::{
    NeededEncodings, OutgoingEvent, PublishSummary, Published,
};
use crate::events::topic::registry::Topics;
use crate::events::topic::{NotPublished, Topic};
use crate::node::Node;
use crate::node::support::run_in_task;

/// Checks that the node may publish, and opens the queues of a topic before its first event.
pub(crate) async fn ensure_publishing(
    node: &Node,
    topic: &Arc<Topic>,
    deadline: Instant,
) -> Result<(), PublishError> {
    let authorized = node.mesh().authorize(node.id(), Permission::Publish(topic.info.name));
    authorized.map_err(|denial| PublishError::Denied(denial.to_string().into()))?;

    if topic.is_via_hub && !topic.info.from_leaves {
        let reason =
            format!("a leaf cannot publish `{}`; add `#[event(from_leaves)]`", topic.info.name);
        return Err(PublishError::Denied(reason.into()));
    }

    if !topic.is_published() {
        let begin = start_publishing(Topics::for_node(node), Arc::clone(topic), node.clone());
        let started = timeout_at(deadline, run_in_task(node, begin)).await;
        started.map_err(|_| PublishError::Service("timed out starting the publisher".into()))??;
    }
    Ok(())
}

/// An event that cannot be published immediately.
pub(super) struct PendingPublish {
    pub(super) topic: Arc<Topic>,
    pub(super) event: SharedEvent,
    pub(super) encode: EncodeEventFn,
    pub(super) options: Options,
}

impl PendingPublish {
    pub(super) async fn publish(self, node: &Node) -> Result<Published, PublishError> {
        let (span, trace) = begin_span(node, self.topic.info.name);
        let published = self.publish_in_span(node, trace).instrument(span.clone()).await;
        end_span(&span, &published);
        published
    }

    async fn publish_in_span(
        self,
        node: &Node,
        trace: Option<TraceContext>,
    ) -> Result<Published, PublishError> {
        let deadline = Instant::now() + self.options.timeout;
        ensure_publishing(node, &self.topic, deadline).await?;

        let needed_encodings = self.topic.outbox.lock().needed_encodings();
        let outgoing = match (self.encode)(&self.event, &self.topic, needed_encodings, trace) {
            Ok(outgoing) => outgoing,
            Err(error) => return Err(drop_invalid(self.event, error)),
        };

        self.wait_for_subscribers(&outgoing.key, deadline).await?;
        #[cfg_attr(not(feature = "fleets"), expect(unused_variables))]
        let uploaded = outgoing.cbor.as_ref().filter(|_| self.topic.is_via_hub).cloned();
        let queued = self.wait_for_capacity(outgoing, trace, deadline).await?;
        let published = queued.published;
        #[cfg_attr(not(feature = "fleets"), expect(unused_variables))]
        let absent_groups = self.wait_for_receipts(queued, deadline).await?;

        // A leaf holds the event for the groups that lack it. It does so only on success, because
        // after an error it is up to the publisher to repeat the event.
        #[cfg(feature = "fleets")]
        for group in absent_groups {
            hold(node, &self.topic, &group, uploaded.as_slice());
        }
        Ok(published)
    }

    /// Waits until there are `min_receivers`, and each required group has a worker. A leaf sees
    /// neither: it rejects the first option, and checks the groups only in `wait_for_receipts`.
    async fn wait_for_subscribers(
        &self,
        key: &[u8],
        deadline: Instant,
    ) -> Result<(), PublishError> {
        let wanted = self.options.min_receivers;
        let groups = if self.topic.is_via_hub { &[] } else { &self.options.required_groups[..] };
        if wanted > 0 && self.topic.is_via_hub {
            let reason = "a leaf cannot count subscribers; use `.acknowledged()`, which fails if there is none";
            return Err(PublishError::Service(reason.into()));
        }

        loop {
            let changed = self.topic.changed.notified();
            let found = self.topic.count_receivers(key);
            let error = match groups.iter().find(|g| !self.topic.outbox.lock().has_workers(g)) {
                Some(group) => PublishError::NoWorker { group: group.as_str().into() },
                None if found < wanted => PublishError::NoSubscribers { wanted, found },
                None => return Ok(()),
            };
            timeout_at(deadline, changed).await.map_err(|_| error)?;
        }
    }

    /// Publishes the event as soon as the queues have capacity.
    async fn wait_for_capacity(
        &self,
        mut outgoing: OutgoingEvent,
        trace: Option<TraceContext>,
        deadline: Instant,
    ) -> Result<PublishSummary, PublishError> {
        let Options { queueing, timeout, .. } = self.options;
        loop {
            let changed = self.topic.changed.notified();
            let event = Some(&self.event);
            match self.topic.publish(&outgoing, event, trace, queueing) {
                Ok(queued) => return Ok(queued),
                Err(NotPublished::Stopped) => return Err(PublishError::NodeStopped),
                Err(NotPublished::MissingEncoding) => {
                    // The receivers have changed since the event was encoded.
                    let all = NeededEncodings { compact: true, cbor: true };
                    outgoing = (self.encode)(&self.event, &self.topic, all, trace)?;
                }
                Err(NotPublished::QueueFull) => {
                    if timeout_at(deadline, changed).await.is_err() {
                        return Err(PublishError::NoRoom { waited: timeout });
                    }
                }
            }
        }
    }

    /// Waits until all receivers have the event. On a leaf, returns the groups that lack it.
    async fn wait_for_receipts(
        &self,
        queued: PublishSummary,
        deadline: Instant,
    ) -> Result<Vec<String>, PublishError> {
        let mut absent_groups = Vec::new();
        let mut missing = Vec::new();
        // The groups for which the event was queued, here or by the hub.
        let mut groups = Vec::new();
        for (receiver, receipt) in queued.receipts {
            let (delivery, relayed_to) = receipt.wait_relayed(deadline).await;
            groups.extend(relayed_to.queued);
            absent_groups.extend(relayed_to.absent);
            if let EventDestination::Group(group) = &receiver {
                groups.push(group.clone());
            }
            if delivery != DeliveryOutcome::Done {
                missing.push(NotReceived { receiver, delivery });
            }
        }

        // A group may have lost its last worker just before the event was queued.
        for group in self.options.required_groups.iter().filter(|group| !groups.contains(group)) {
            let delivery = if self.topic.is_via_hub {
                DeliveryOutcome::Unknown
            } else {
                DeliveryOutcome::NotDelivered
            };
            missing
                .push(NotReceived { receiver: EventDestination::Group(group.clone()), delivery });
        }

        if missing.is_empty() { Ok(absent_groups) } else { Err(PublishError::NotReceived(missing)) }
    }
}
