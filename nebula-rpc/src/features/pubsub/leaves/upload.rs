//! A leaf's task that sends its events of one type to its hub, one batch at a time.

use std::sync::Arc;
use std::time::Duration;

use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::{Executed, RpcError};
use nebula_util::backoff::Backoff;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{BACKOFF, CLOSE, CONFIRM, OPEN, UPLOAD, call, held, permanent_error};
use crate::client::reply::NodeRef;
use crate::features::pubsub::logic::frames;
use crate::features::pubsub::logic::leaf_protocol::{
    Confirm, Groups, LastUpload, Trailer, Upload, UploadSession,
};
use crate::features::pubsub::logic::peer_queue::PeerQueue;
use crate::features::pubsub::logic::receipt::{DeliveryOutcome, ReceiptSender, report_outcome};
use crate::features::pubsub::logic::subscribing_nodes::{
    EventTypeKeys, SubscribingNode, SubscribingNodes,
};
use crate::features::pubsub::topic::Topic;
use crate::features::support::spawn;
use crate::node::Node;

/// These delays leave half of a leaf's default quota for its calls.
pub(super) const TIME_PER_CALL: Duration = Duration::from_millis(10);
pub(super) const TIME_PER_EVENT: Duration = Duration::from_micros(625);
const BURST: Duration = Duration::from_secs(2);
const MAX_CONFIRMATIONS: usize = 64;

/// Opens the topic's only queue, which outlives attachments.
pub(in crate::features::pubsub) fn start(
    node: &Node,
    topic: &Arc<Topic>,
    closed: &CancellationToken,
) {
    let any_hub = NodeRef { id: NodeId::from_bytes([0; 32]), name: "the cluster".into() };
    let nodes = vec![SubscribingNode::new(any_hub, EventTypeKeys::default(), 0)];
    let receivers = SubscribingNodes { nodes, ..SubscribingNodes::default() };
    let opened = topic.outbox.lock().set_subscribing_nodes(0, &receivers, topic.type_keys);
    topic.refresh_cached_flags();
    for (_, wake) in opened {
        let task = upload_queue(node.clone(), Arc::clone(topic), wake);
        spawn(node, closed.clone().run_until_cancelled_owned(task));
    }
}

fn with_queue<R>(topic: &Topic, work: impl FnOnce(&mut PeerQueue) -> R) -> Option<R> {
    topic.outbox.lock().peers.values_mut().next().map(|peer| work(&mut peer.queue))
}

async fn upload_queue(node: Node, topic: Arc<Topic>, wake: Arc<Notify>) {
    let mesh = node.mesh();
    let mut lost = 0;
    let mut uploader =
        Uploader { mesh, is_idempotent: topic.info.idempotent, previous: None, session: None };
    let mut used_until = Instant::now();
    let mut pace = |cost| {
        used_until = used_until.max(Instant::now()) + cost;
        sleep(used_until.saturating_duration_since(Instant::now() + BURST))
    };
    let mut confirmations = JoinSet::new();
    loop {
        // While the leaf is offline, events stay in the queue, where they can be withdrawn.
        let (_hub, _) = mesh.attachment().await;
        let next = with_queue(&topic, |queue| Some((queue.next_batch()?, queue.take_receipts())));
        let Some((batch, receipts)) = next.flatten() else {
            wake.notified().await;
            continue;
        };
        let batch = batch.encode();

        let count = frames::read(&batch.events).map_or(0, |it| it.len() as u32);
        lost += batch.head.lost;
        let mut upload = Upload {
            event: topic.versioned_name().to_owned(),
            run: batch.head.run,
            lost,
            skips_groups: false,
            acknowledged: receipts.keys().copied().collect(),
            events: batch.events.clone(),
        };
        match if count > 0 { Some(uploader.send(&mut upload).await) } else { None } {
            None => {}
            Some(Ok((hub, groups))) => {
                let absent = held::on_upload(&node, &topic, &upload, groups);
                lost = 0;
                for (seq, receipt) in receipts {
                    if confirmations.len() >= MAX_CONFIRMATIONS {
                        confirmations.join_next().await;
                    }
                    confirmations.spawn(confirm(
                        mesh.clone(),
                        hub,
                        (upload.run, seq),
                        receipt,
                        absent.clone(),
                    ));
                    pace(TIME_PER_CALL).await;
                }
            }
            Some(Err(error)) => {
                lost += u64::from(count);
                topic.metrics.dropped(count.into());
                tracing::warn!(target: "nebula::pubsub::transfer", event = topic.info.name, error, "hub rejected events");
                for receipt in receipts.into_values() {
                    report_outcome(Some(receipt), DeliveryOutcome::Failed(error.clone()));
                }
            }
        }
        let end = batch.head.end;
        with_queue(&topic, |queue| queue.on_ack(batch, end));
        topic.notify_changed();
        pace(TIME_PER_CALL + TIME_PER_EVENT * count).await;
    }
}

async fn confirm(
    mesh: Mesh,
    hub: NodeId,
    event: Confirm,
    receipt: ReceiptSender,
    absent: Vec<String>,
) {
    let (outcome, Trailer(groups)) = loop {
        match call(&mesh, hub, CONFIRM, &event).await {
            Err(RpcError::Overloaded { retry_after }) => {
                sleep(retry_after.max(TIME_PER_CALL)).await
            }
            result => break result.unwrap_or((DeliveryOutcome::Unknown, Trailer(None))),
        }
    };
    receipt.report_relayed(outcome, Groups { queued: groups.unwrap_or_default(), absent });
}

struct Uploader<'a> {
    mesh: &'a Mesh,
    is_idempotent: bool,
    /// When the last accepted upload was sent.
    previous: Option<Instant>,
    /// A hub and its session. A hub of 0.1.2 has none.
    session: Option<(NodeId, Option<UploadSession>)>,
}

impl Uploader<'_> {
    /// Retries until a hub has accepted or rejected the events, and returns that hub. Afterwards,
    /// `skips_groups` means that it is unknown which groups have the events.
    async fn send(&mut self, upload: &mut Upload) -> Result<(NodeId, Option<Groups>), String> {
        let mut backoff = BACKOFF;
        let mut queued_earlier = None;
        loop {
            let (hub, moved) = self.mesh.attachment().await;
            let is_at_most_once = !self.is_idempotent && !upload.skips_groups;
            let mut sent_at = None;
            let attempt = async {
                let id = if is_at_most_once { self.open(hub, upload.run).await? } else { None };
                let now = *sent_at.insert(Instant::now());
                let request = (&*upload, Trailer(self.previous.map(|at| now - at)), Trailer(id));
                call::<Trailer<Groups>>(self.mesh, hub, UPLOAD, &request).await
            };
            let error = match unless_abandoned(attempt, moved).await {
                Ok(Trailer(mut groups)) => {
                    self.previous = sent_at;
                    if let Some((groups, queued)) = groups.as_mut().zip(queued_earlier) {
                        groups.absent.extend(std::mem::replace(&mut groups.queued, queued));
                        upload.skips_groups = false;
                    }
                    return Ok((hub, groups));
                }
                Err(error) => error,
            };
            if let Some(reason) = permanent_error(&error) {
                return Err(reason);
            }
            if is_at_most_once && sent_at.is_some() && error.executed() != Executed::No {
                let outcome = self.close().await;
                let outcome =
                    outcome.map(|it| it.filter(|(seq, _)| Some(*seq) == upload.first_seq()));
                upload.skips_groups = outcome != Some(None);
                queued_earlier = outcome.flatten().map(|(_, groups)| groups);
            } else if !matches!(error, RpcError::Overloaded { .. }) {
                // The hub may have forgotten the session.
                self.session = None;
            }
            tracing::debug!(target: "nebula::pubsub::transfer", %error, "cannot send event batch; retrying");
            sleep(retry_delay(&error, &mut backoff)).await;
        }
    }

    /// Returns the id of the session at this hub, which it opens if necessary.
    async fn open(&mut self, hub: NodeId, run: u64) -> Result<Option<u64>, RpcError> {
        if self.session.is_none_or(|(at, _)| at != hub) {
            self.session = match call(self.mesh, hub, OPEN, &run).await {
                Err(error) if is_unsupported(&error) => Some((hub, None)),
                session => Some((hub, Some(session?))),
            };
        }
        Ok(self.session.and_then(|(_, session)| Some(session?.id)))
    }

    /// Retries until a hub answers. Returns `None` if the outcome is unknown.
    async fn close(&mut self) -> Option<LastUpload> {
        let session = self.session.take()?.1?;
        let mut backoff = BACKOFF;
        loop {
            let (hub, moved) = self.mesh.attachment().await;
            match unless_abandoned(call(self.mesh, hub, CLOSE, &session), moved).await {
                Ok(outcome) => return outcome,
                Err(error) if is_unsupported(&error) => return None,
                Err(error) => sleep(retry_delay(&error, &mut backoff)).await,
            }
        }
    }
}

fn is_unsupported(error: &RpcError) -> bool {
    matches!(error, RpcError::UnknownMethod) || permanent_error(error).is_some()
}

async fn unless_abandoned<T>(
    call: impl Future<Output = Result<T, RpcError>>,
    moved: impl Future<Output = ()>,
) -> Result<T, RpcError> {
    // A hub that hands this leaf over still answers.
    let abandoned = async {
        moved.await;
        sleep(2 * super::relay::DELIVERY_TIMEOUT).await;
    };
    tokio::select! {
        result = call => result,
        () = abandoned => Err(RpcError::Disconnected),
    }
}

pub(super) fn retry_delay(error: &RpcError, backoff: &mut Backoff) -> Duration {
    match *error {
        // Backpressure from a queue group, which a growing backoff would leave idle.
        RpcError::Overloaded { retry_after } => retry_after.clamp(TIME_PER_CALL, BURST),
        _ => backoff.next_delay(),
    }
}
