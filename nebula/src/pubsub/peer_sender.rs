//! The task that sends the events of one type to one other node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nebula::call::{CallError, NodeRef};
use nebula::{Node, NodeId};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::contract::{BatchReply, EventReceiverClient};
use super::peer_queue::{EventBatch, PeerQueue};
use super::topic::Topic;

/// The pause before a batch that did not arrive is sent again.
const PAUSE: Duration = Duration::from_millis(50);

/// Sends events until their queue has ended.
pub(super) async fn send_events(topic: Arc<Topic>, node: Node, peer: NodeRef, wake: Arc<Notify>) {
    let client = match EventReceiverClient::named(&node, &topic.service) {
        Ok(client) => client,
        Err(error) => return tracing::error!(%error, "events cannot be sent"),
    };
    let mut calls = FuturesUnordered::new();
    loop {
        loop {
            let next = |queue: &mut PeerQueue| (queue.next_batch(), queue.is_half_empty());
            let Some((batch, has_room)) = with_queue(&topic, peer.id, &wake, next) else { return };
            if has_room {
                topic.notify_changed();
            }
            match batch {
                Some(batch) => calls.push(send(&client, peer.id, batch.encode())),
                None => break,
            }
        }
        tokio::select! {
            Some((batch, answer, time)) = calls.next() => {
                let settle = |queue: &mut PeerQueue| match answer {
                    Ok(BatchReply::Next(next)) => {
                        queue.record_round_trip(time);
                        queue.confirm(batch, next);
                    }
                    Ok(BatchReply::Reopen) => queue.reopen(batch),
                    Err(error) if is_unsendable(&error) => queue.give_up(batch),
                    Err(_) => queue.send_again(batch),
                };
                if with_queue(&topic, peer.id, &wake, settle).is_none() {
                    return;
                }
            }
            () = wake.notified() => {}
        }
    }
}

/// Calls `work` with the queue of this task, if it still exists.
fn with_queue<R>(
    topic: &Topic,
    peer: NodeId,
    wake: &Arc<Notify>,
    work: impl FnOnce(&mut PeerQueue) -> R,
) -> Option<R> {
    let mut outbox = topic.outbox.lock();
    let peer = outbox.peers.get_mut(&peer).filter(|peer| Arc::ptr_eq(&peer.wake, wake))?;
    Some(work(&mut peer.queue))
}

/// Whether the same message would fail again in the same way.
pub(super) fn is_unsendable(error: &CallError) -> bool {
    matches!(error, CallError::TooLarge { .. } | CallError::Protocol(_))
}

/// Sends a batch, and returns it with the answer and the time that this took. After a failure it returns after a pause.
async fn send(
    client: &EventReceiverClient,
    peer: NodeId,
    batch: EventBatch,
) -> (EventBatch, Result<BatchReply, CallError>, Duration) {
    let began = Instant::now();
    let answer = client.receive(batch.head, batch.events.clone()).to(peer).await;
    let time = began.elapsed();
    match &answer {
        Ok(BatchReply::Next(_)) => return (batch, answer, time),
        Ok(BatchReply::Reopen) => {}
        Err(error) if is_unsendable(error) => {
            tracing::warn!(%error, "a batch of events cannot be sent")
        }
        Err(error) => tracing::debug!(%error, "a batch of events is sent again"),
    }
    tokio::time::sleep(PAUSE).await;
    (batch, answer, time)
}
