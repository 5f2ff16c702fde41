//! The events that a leaf holds for a queue group, because no hub has them queued for it.
//!
//! A hub's reply to an upload names the groups for which it has queued the events, and those that
//! are absent. The leaf remembers all these groups, because its next hub may never have seen their
//! workers. For each group that lacks the events, the leaf keeps them in a `HeldQueue`, and one
//! task per queue (`offer`) sends them until a hub accepts them. A hub that stops may also return
//! the events that it had queued (`take_back`).
//!
//! Limits: [`MAX_BYTES`] for each group, and `RETENTION` without a worker. Dropped events are
//! logged and counted.

use std::sync::Arc;
use std::time::Duration;

use macula::rpc::{Answer, Executed, HandlerError, Incoming, RpcError};
use nebula_util::text::Safe;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::logic::pacer::quota_cost;
use super::logic::retry::retry_delay;
use super::logic::uploader::GroupOutcome;
use super::upload::pace;
use super::{
    BACKOFF, ENQUEUE, InternalService, MAX_BACKLOG_BYTES, PUBLISHER_SERVICE, call, decode,
    permanent_error, reply,
};
use crate::events::outcomes::logic::ledger::Loss;
use crate::events::outcomes::metrics::{count_loss, group_meter};
use crate::events::topic::Topic;
use crate::events::topic::held::HeldQueue;
use crate::events::topic::registry::Topics;
use crate::events::wire::batch::MAX_BYTES;
use crate::events::wire::frames;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::leaf_protocol::{Backlog, Upload};
use crate::node::Node;
use crate::node::support::spawn;

/// A hub that stops may return a full queue, and the events that it had in flight.
const MAX_RETURNED_BYTES: usize = 2 * MAX_BYTES;

/// The bytes that these events count towards the limit of a queue.
fn memory(events: &[EncodedEvent]) -> usize {
    events.iter().map(EncodedEvent::len).sum::<usize>() + size_of_val(events)
}

fn report_loss(node: &Node, topic: &Topic, group: &str, count: usize, reason: &str) {
    if count > 0 {
        topic.metrics.dropped(count as u64);
        let meter = group_meter(node, topic.info.name, group);
        count_loss(node, &meter, Loss::OnLeaf, count as u64, reason);
        tracing::warn!(target: "nebula::pubsub::transfer", event = topic.info.name, group = %Safe(group), count, reason, "dropped events of a queue group");
    }
}

/// Reports events that any of the groups may or may not have received.
pub(crate) fn report_possible_loss(node: &Node, topic: &Topic, count: u64, reason: &str) {
    if count > 0 {
        topic.metrics.dropped(count);
        count_for_all_groups(node, topic, Loss::WithHub, count, reason);
        tracing::warn!(target: "nebula::pubsub::transfer", event = topic.info.name, count, reason, "queue groups may have missed events");
    }
}

/// Counts a loss for each group that hubs have named to this leaf.
pub(crate) fn count_for_all_groups(
    node: &Node,
    topic: &Topic,
    loss: Loss,
    count: u64,
    error: &str,
) {
    for group in topic.held.0.lock().keys().filter(|_| count > 0) {
        count_loss(node, &group_meter(node, topic.info.name, group), loss, count, error);
    }
}

/// Holds the events of an accepted upload for the groups that lack them, and returns these groups.
/// An event with a receipt is left to its publisher.
pub(crate) fn on_upload(
    node: &Node,
    topic: &Arc<Topic>,
    upload: &Upload,
    outcome: GroupOutcome,
) -> Vec<String> {
    let absent = match outcome {
        GroupOutcome::Known(groups) => topic.held.learn(&groups),
        GroupOutcome::Unknown(groups) => {
            if !topic.held.learn(&groups).is_empty() || !groups.queued.is_empty() {
                let count = frames::split(&upload.events).count() as u64;
                let reason = "an upload was interrupted, and the type is not `idempotent`";
                report_possible_loss(node, topic, count, reason);
            }
            Vec::new()
        }
    };

    if !absent.is_empty() {
        let events = frames::split(&upload.events)
            .filter(|(seq, _)| upload.acknowledged.binary_search(seq).is_err());
        let events = Vec::from_iter(events.map(|(_, event)| event));
        absent.iter().for_each(|group| hold(node, topic, group, &events));
    }
    absent
}

/// Keeps events until a hub accepts them for this group. On overflow, the oldest are dropped.
pub(crate) fn hold(node: &Node, topic: &Arc<Topic>, group: &str, events: &[EncodedEvent]) {
    hold_up_to(node, topic, group, events, MAX_BYTES);
}

/// Like `hold`, with a `limit` in bytes. Starts the `offer` task of the group if it has none.
fn hold_up_to(node: &Node, topic: &Arc<Topic>, group: &str, events: &[EncodedEvent], limit: usize) {
    let new_sender = topic.held.with(group, |queue| {
        // A new event must not evict everything that a hub has returned beyond the limit.
        let limit = limit.max(queue.bytes);
        queue.events.extend(events.iter().cloned());
        queue.bytes += memory(events);

        while queue.bytes > limit
            && let Some(oldest) = queue.events.pop_front()
        {
            queue.bytes -= memory(&[oldest]);
            queue.dropped += 1;
        }

        let is_needed = queue.sender.is_none() && !events.is_empty();
        is_needed.then(|| Arc::clone(queue.sender.insert(Arc::default())))
    });

    match new_sender {
        Some(Some(wake)) => {
            let task = offer(node.clone(), Arc::clone(topic), group.to_owned(), wake);
            spawn(node, Topics::for_node(node).closed.clone().run_until_cancelled_owned(task));
        }
        // The task is already running, or there is nothing to send.
        Some(None) => {}
        None => report_loss(node, topic, group, events.len(), "there are too many groups"),
    }
}

/// Sends the held events of one group to the current hub, until the queue is empty.
///
/// The first request, and each after a failure, is an empty batch. It asks whether the hub would
/// accept events, so that they are not transmitted only to be rejected.
async fn offer(node: Node, topic: Arc<Topic>, group: String, wake: Arc<Notify>) {
    let mut batch = Backlog {
        event: topic.versioned_name().to_owned(),
        group: group.clone(),
        events: Vec::new(),
    };
    let mut backoff = BACKOFF;
    let mut is_accepted = false;

    loop {
        if is_accepted {
            topic.held.with(&group, |queue| {
                batch.refill(&mut queue.events);
                queue.bytes -= memory(&batch.events);
                queue.in_flight = batch.events.len();
            });
        }

        pace(&node, quota_cost(batch.events.len(), memory(&batch.events))).await;
        let (hub, _) = node.mesh().attachment().await;
        let result = call::<()>(node.mesh(), hub, ENQUEUE, &batch).await;
        is_accepted = result.is_ok();

        // Whatever remains in `events` after the `match` returns to the front of the queue.
        let mut events = std::mem::take(&mut batch.events);
        let delay = match &result {
            Ok(()) => {
                backoff.reset();
                events.clear();
                Duration::ZERO
            }
            Err(error) => {
                let may_repeat = topic.info.idempotent || error.executed() == Executed::No;
                let in_doubt = (!may_repeat).then(|| format!("they may have arrived: {error}"));
                // A denial is not final, because the hub's policy may only be older than the
                // leaf's.
                let invalid =
                    permanent_error(error).filter(|_| !matches!(error, RpcError::Denied(_)));
                if let Some(reason) = invalid.or(in_doubt) {
                    report_loss(&node, &topic, &group, std::mem::take(&mut events).len(), &reason);
                }
                retry_delay(error, &mut backoff)
            }
        };

        let state = topic.held.with(&group, |queue| {
            queue.in_flight = 0;
            queue.bytes += memory(&events);
            events.into_iter().rev().for_each(|event| queue.events.push_front(event));
            // Every failure but overload counts towards the time without a worker.
            queue.absent_since = match result {
                Ok(()) | Err(RpcError::Overloaded { .. }) => None,
                Err(_) => queue.absent_since.or_else(|| Some(Instant::now())),
            };
            let dropped = if queue.has_expired() {
                queue.clear()
            } else {
                std::mem::take(&mut queue.dropped)
            };
            // Unregistered under the lock, so that the next `hold` starts a new task.
            let is_done = queue.sender.take_if(|_| queue.events.is_empty()).is_some();
            (dropped, is_done)
        });

        let (dropped, is_done) = state.unwrap_or((0, true));
        report_loss(&node, &topic, &group, dropped, "the group has had no worker for too long");
        if is_done {
            return topic.notify_changed();
        }

        tokio::select! {
            () = sleep(delay) => {}
            () = wake.notified() => {}
        }
    }
}

/// Offers the held events of a leaf that stops for the last time, and reports those that remain.
pub(crate) async fn flush(node: &Node, within: Duration) {
    let deadline = Instant::now() + within;
    let topics = Topics::for_node(node).published();
    topics.iter().for_each(|topic| topic.held.0.lock().values().for_each(HeldQueue::wake));

    for topic in topics {
        loop {
            let changed = topic.changed.notified();
            let is_empty = topic.held.0.lock().values().all(|queue| queue.sender.is_none());
            if is_empty || timeout_at(deadline, changed).await.is_err() {
                break;
            }
        }

        for (group, queue) in &mut *topic.held.0.lock() {
            let count @ 1.. = queue.clear() + queue.in_flight else { continue };
            report_loss(node, &topic, group, count, "the node has stopped");
            let failure = format!("cannot send {count} events to the group `{}`", Safe(group));
            node.server().unfinished.report(failure);
        }
    }
}

/// Lets a hub that stops give this leaf its events back.
pub(crate) fn serve(node: &Node) {
    let service = InternalService::export(node, PUBLISHER_SERVICE, &["hold"], take_back);
    if let Err(error) = node.mesh().serve(service) {
        // The hub reports the events that it cannot return.
        tracing::debug!(target: "nebula::pubsub::transfer", %error, "cannot take events back from hubs");
    }
}

/// Serves `hold`: accepts a whole batch that the current hub returns, or rejects it.
fn take_back(node: &Node, call: &Incoming) -> Result<Answer, HandlerError> {
    if node.mesh().hub() != Some(call.caller.node) || node.mesh().is_draining() {
        return Err(HandlerError::Draining);
    }

    let Backlog { event, group, events } = decode(&call.body, MAX_BACKLOG_BYTES)?;
    let fits = |queue: &mut HeldQueue| queue.bytes + memory(&events) <= MAX_RETURNED_BYTES;
    let topics = Topics::for_node(node).published();

    let topic = topics.iter().find(|topic| topic.versioned_name() == event);
    let topic = topic.filter(|topic| topic.held.with(&group, fits) == Some(true));
    hold_up_to(node, topic.ok_or(HandlerError::Draining)?, &group, &events, MAX_RETURNED_BYTES);
    reply(&())
}
