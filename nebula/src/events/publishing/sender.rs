//! The task that sends the events of one type to one subscribing node or feed.
//!
//! `receivers.rs` spawns one task per `PeerQueue`. The task alternates between filling the queue's
//! send window with calls, and passing their replies back to the queue, which decides what to send
//! or retransmit. It exits when its queue is removed or replaced.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use macula::HUB;
use macula::identity::NodeId;
use macula::rpc::RpcError;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::logic::peer_queue::{PeerQueue, UnencodedBatch};
use crate::call::error::CallError;
use crate::contract::wire_keys::ANNOTATED_KEYS_METADATA;
use crate::events::contract::{BatchReply, DENIED_RETRY_DELAY, EventReceiverClient};
use crate::events::imports::logic::imported_keys;
use crate::events::imports::logic::imported_keys::annotate;
use crate::events::imports::logic::positions::Imports;
use crate::events::leaves::logs::send_to_hub;
use crate::events::leaves::permanent_error;
use crate::events::subscribing::gaps::report_before_session;
use crate::events::tools::logic::feeds::ListedFeed;
use crate::events::topic::Topic;
use crate::events::wire::batch::EventBatch;
use crate::events::wire::frames::EncodedEvent;
use crate::node::Node;

/// Delay before a failed batch is retransmitted.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(50);

/// The receiver of a send queue.
pub(crate) enum Recipient {
    /// A node with subscriptions.
    Node(NodeId),
    /// A receiver that does not know the event type: a gateway's feed, or a hub, which logs the
    /// events for its leaves. The `service` of a hub is [`HUB`].
    Feed(ListedFeed),
}

/// Sends events until their queue is closed. `wake` is the `Notify` of that queue.
pub(crate) async fn send_events(
    topic: Arc<Topic>,
    node: Node,
    recipient: Recipient,
    wake: Arc<Notify>,
) {
    let (peer, service) = match &recipient {
        Recipient::Node(peer) => (*peer, &topic.service),
        Recipient::Feed(feed) => (feed.node, &feed.service),
    };

    let client = match EventReceiverClient::named(&node, service) {
        Ok(client) => client,
        Err(error) => {
            return tracing::error!(
                target: "nebula::pubsub::transfer",
                %error,
                "cannot send events"
            );
        }
    };

    let queue = QueueHandle { topic: &topic, recipient: &recipient, wake: &wake };
    if matches!(recipient, Recipient::Node(_)) {
        queue.report_earlier_losses(&client, peer).await;
    }

    let annotates_keys = topic.has_keys && wants_annotated_keys(&node, peer, service);
    let is_hub = service == HUB;

    // Not an async closure: with the probed reply types of this client, rustc reports a query cycle
    // (E0391), but only in optimised builds that are not incremental.
    let call = |batch: EventBatch, acked_until| {
        let (node, topic, client) = (&node, &topic, &client);
        async move {
            SendResult::Ok(if is_hub {
                (Box::pin(send_to_hub(node, topic, peer, batch)).await?, Vec::new())
            } else {
                client.deliver(batch.head, batch.events, acked_until).to(peer).await?
            })
        }
    };

    let mut calls = FuturesUnordered::new();
    loop {
        // Fill the send window.
        loop {
            let Some((batch, acked_until)) = queue.next_batch(service) else { return };
            let Some(mut batch) = batch else { break };

            // Keys are in postcard, which a receiver cannot decode without their type. So a
            // gateway gets the key in CBOR instead, and a bridge asks for both encodings.
            if matches!(recipient, Recipient::Feed(_)) && !is_hub {
                batch
                    .map_events(|event| event.with_key(&topic.cbor_key(event).unwrap_or_default()));
            } else if annotates_keys {
                batch.map_events(|event| {
                    annotate(event, &topic.cbor_key(event).unwrap_or_default())
                });
            }

            let batch = batch.encode();
            calls.push(send(batch.clone(), call(batch, acked_until)));
        }

        tokio::select! {
            Some((batch, reply, elapsed)) = calls.next() => {
                let apply_reply = |queue: &mut PeerQueue, _: &Imports| match reply {
                    Ok((BatchReply::Next(next), undecodable)) => {
                        queue.record_round_trip(elapsed);
                        queue.fail_undecodable(&undecodable);
                        queue.on_ack(batch, next);
                    }
                    Ok((BatchReply::Reopen, _)) => queue.reopen(batch),
                    Err(error) if error.is_permanent => topic.metrics.dropped(queue.abandon(batch)),
                    Err(_) => queue.retransmit(batch),
                };
                if queue.with(apply_reply).is_none() {
                    return;
                }
            }
            () = wake.notified() => {}
        }
    }
}

impl Topic {
    /// The key of an event in CBOR, if it can be read. This runs application code.
    pub(crate) fn cbor_key(&self, event: &EncodedEvent) -> Option<Bytes> {
        let key = event.key();
        if self.is_opaque() && !key.is_empty() {
            return imported_keys::to_cbor(event);
        }
        (self.key_to_cbor)(&key).ok()
    }
}

/// Whether a subscriber lacks the event type, as a bridge does, and so asks for annotated keys.
fn wants_annotated_keys(node: &Node, peer: NodeId, service: &str) -> bool {
    let Some(record) = node.mesh().record(&peer) else { return false };
    let service = record.services.iter().find(|own| own.name == service);
    service.is_some_and(|service| service.metadata.get(ANNOTATED_KEYS_METADATA).is_some())
}

/// Access to a send queue, valid while this task owns the queue.
struct QueueHandle<'t> {
    topic: &'t Topic,
    recipient: &'t Recipient,
    wake: &'t Arc<Notify>,
}

impl QueueHandle<'_> {
    /// Calls `work` with the queue, if it still exists.
    fn with<R>(&self, work: impl FnOnce(&mut PeerQueue, &Imports) -> R) -> Option<R> {
        let outbox = &mut *self.topic.outbox.lock();
        let queue = match self.recipient {
            Recipient::Node(peer) => &mut outbox.peers.get_mut(peer)?.queue,
            Recipient::Feed(feed) => outbox.feeds.get_mut(&feed.id)?,
        };

        // A peer that has left and returned has a new queue with its own task, under the same id.
        Arc::ptr_eq(&queue.wake, self.wake).then(|| work(queue, &outbox.imports))
    }

    /// Reports the events that the peer has missed since it subscribed, before the first batch.
    async fn report_earlier_losses(&self, client: &EventReceiverClient, peer: NodeId) {
        while let Some(session) = self.with(|queue, _| queue.session)
            && let Err(error) = report_before_session(self.topic, client, peer, session).await
            && !is_permanent_error(&error)
        {
            tracing::debug!(target: "nebula::pubsub::transfer", %peer, %error, "cannot report earlier events as missed; retrying");
            tokio::time::sleep(RETRANSMIT_DELAY).await;
        }
    }

    /// The next batch for `service`, if the window allows one, and the peer's acknowledged position.
    /// `None` once the queue is closed.
    fn next_batch(&self, service: &str) -> Option<(Option<UnencodedBatch>, u64)> {
        let (batch, has_capacity, acked_until) = self.with(|queue, imports| {
            let mut batch = queue.next_batch();
            if let Some(batch) = batch.as_mut().filter(|_| service != HUB) {
                batch.add_positions(imports);
            }
            // Only a hub's handover needs the stall time, so other topics read no clock.
            if self.topic.is_relay() {
                queue.stamp(Instant::now());
            }
            (batch, queue.is_half_empty(), queue.acked_until())
        })?;

        // Wakes the publishers that wait for capacity.
        if has_capacity {
            self.topic.notify_changed();
        }
        Some((batch, acked_until))
    }
}

/// Whether the error is permanent, so that retrying the same message would fail again.
fn is_permanent_error(error: &CallError) -> bool {
    matches!(error, CallError::TooLarge { .. } | CallError::Protocol(_) | CallError::Denied(_))
}

/// The reply, with the sequence numbers of the events that the peer cannot decode.
type SendResult = Result<(BatchReply, Vec<u64>), SendError>;

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct SendError {
    message: String,
    is_permanent: bool,
}

impl From<CallError> for SendError {
    fn from(error: CallError) -> Self {
        Self { message: error.to_string(), is_permanent: is_permanent_error(&error) }
    }
}

impl From<RpcError> for SendError {
    fn from(error: RpcError) -> Self {
        let reason = permanent_error(&error);
        Self {
            is_permanent: reason.is_some(),
            message: reason.unwrap_or_else(|| error.to_string()),
        }
    }
}

/// Awaits the call that sends a batch, and returns the batch with the reply and the elapsed time.
/// After a failure, sleeps before returning.
async fn send(
    batch: EventBatch,
    call: impl Future<Output = SendResult>,
) -> (EventBatch, SendResult, Duration) {
    let sent_at = Instant::now();
    let reply = call.await;
    let elapsed = sent_at.elapsed();
    match &reply {
        Ok((BatchReply::Next(_), _)) => return (batch, reply, elapsed),
        Ok((BatchReply::Reopen, _)) => {}
        // An abandoned batch is resent without its events, to report their loss.
        Err(error) if error.is_permanent && batch.events.is_empty() => {
            tokio::time::sleep(DENIED_RETRY_DELAY).await;
        }
        Err(error) if error.is_permanent => {
            tracing::warn!(target: "nebula::pubsub::transfer", %error, "cannot send event batch");
        }
        Err(error) => tracing::debug!(
            target: "nebula::pubsub::transfer",
            %error,
            "cannot send event batch; retrying"
        ),
    }

    tokio::time::sleep(RETRANSMIT_DELAY).await;
    (batch, reply, elapsed)
}
