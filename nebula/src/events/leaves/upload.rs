//! A leaf's task that sends its events of one type to its hub, one batch at a time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::RpcError;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::logic::pacer::{Pacer, quota_cost};
use super::logic::retry::TIME_PER_CALL;
use super::logic::uploader::{GroupOutcome, Rejection, Request, Step, Uploader};
use super::{CLOSE, CONFIRM, OPEN, UPLOAD, call, held};
use crate::events::contract::DENIED_RETRY_DELAY;
use crate::events::outcomes::logic::ledger::{Loss, Outcome, settle};
use crate::events::outcomes::logic::receipt::{DeliveryOutcome, ReceiptSender};
use crate::events::publishing::logic::peer_queue::PeerQueue;
use crate::events::publishing::logic::subscribing_nodes::{SubscribingNode, SubscribingNodes};
use crate::events::topic::Topic;
use crate::events::wire::batch::EventBatch;
use crate::events::wire::frames;
use crate::events::wire::leaf_protocol::{Confirm, DELIVERY_TIMEOUT, Groups, Upload, UploadReply};
use crate::node::Node;
use crate::node::support::spawn;

/// How long an idle leaf waits before it asks whether its hub still has its events queued.
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const MAX_CONFIRMATIONS: usize = 64;
/// A reservation at the pacer may wait for the backlogs of all types, so confirmations share one.
/// Their upload pays for the remainder.
const CONFIRMATION_BATCH: u32 = 32;

/// Opens the topic's only queue, which outlives attachments.
pub(crate) fn start(node: &Node, topic: &Arc<Topic>, closed: &CancellationToken) {
    let nodes = vec![SubscribingNode::any_hub()];
    let receivers = SubscribingNodes { nodes, ..SubscribingNodes::default() };
    let opened = topic.outbox.lock().set_subscribing_nodes(0, &receivers, topic.type_keys);
    topic.refresh_cached_flags();
    for (_, wake) in opened {
        let task = upload_queue(node.clone(), Arc::clone(topic), wake);
        spawn(node, closed.clone().run_until_cancelled_owned(task));
    }
}

fn pacer(node: &Node) -> Arc<Mutex<Pacer>> {
    node.extensions().get_or_insert_with(Mutex::default)
}

/// Waits until the leaf is attached, and may spend this many calls of its quota on events.
pub(super) async fn pace(node: &Node, calls: f64) {
    let (_hub, _) = node.mesh().attachment().await;
    let pacer = pacer(node);
    let mut reservation = None;

    // The calls that the leaf makes meanwhile postpone the reservation.
    loop {
        let quota = pacer.lock().quota;
        let own_calls = node.mesh().take_unpaced_calls(quota);
        let delay = {
            let mut pacer = pacer.lock();
            let now = Instant::now();
            pacer.charge_calls(own_calls, now);
            let reservation = reservation.get_or_insert_with(|| pacer.reserve(calls, now));
            pacer.delay(reservation, now)
        };
        let Some(delay) = delay else { return };
        sleep(delay).await;
    }
}

fn with_queue<R>(topic: &Topic, work: impl FnOnce(&mut PeerQueue) -> R) -> Option<R> {
    topic.outbox.lock().peers.values_mut().next().map(|peer| work(&mut peer.queue))
}

async fn upload_queue(node: Node, topic: Arc<Topic>, wake: Arc<Notify>) {
    let mesh = node.mesh();
    // Uploads have numbers of their own, so that a withdrawn event leaves no gap for subscribers.
    let mut next_seq = 1;
    let mut lost = 0;
    let mut uploader = Uploader::new(topic.info.idempotent);
    let mut confirmations = JoinSet::new();
    loop {
        // While the leaf is offline, events stay in the queue, where they can be withdrawn.
        let (_hub, _) = mesh.attachment().await;
        let Some(batch) = with_queue(&topic, PeerQueue::next_batch).flatten() else {
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = check_backlog(&node, &topic, &mut uploader), if uploader.has_unconfirmed() => {}
            }
            continue;
        };

        let count = batch.events.len() as u32;
        let numbered = || (next_seq + batch.head.lost..).zip(&batch.events);
        let events = Vec::from_iter(numbered().map(|(number, (_, event))| (number, event.clone())));
        let acknowledged = with_queue(&topic, |queue| {
            let awaited = numbered().filter(|(_, (seq, _))| queue.has_receipt(*seq));
            awaited.map(|(number, _)| number).collect()
        });
        let mut upload = Upload {
            lost: lost + batch.head.lost,
            acknowledged: acknowledged.unwrap_or_default(),
            events: frames::write_all(&events).into(),
            skips_groups: false,
            ..empty_upload(&topic)
        };
        let sent = match count {
            0 => None,
            _ => Some(send(&node, &topic, &mut uploader, &mut upload).await),
        };

        if let Some(Err(Rejection::Denied(reason))) = sent {
            with_queue(&topic, |queue| queue.requeue(batch));
            Box::pin(wait_for_grant(&node, &topic, &mut uploader, reason.into())).await;
            continue;
        }

        next_seq += batch.head.lost + u64::from(count);
        lost = upload.lost;
        let receipts = with_queue(&topic, |queue| queue.take_receipts()).unwrap_or_default();
        match sent {
            Some(Ok((hub, outcome))) => {
                let absent = held::on_upload(&node, &topic, &upload, outcome);
                lost = 0;
                let awaited = upload.acknowledged.iter().zip(receipts.into_values());
                for (number, (&seq, receipt)) in (1_u32..).zip(awaited) {
                    if confirmations.len() >= MAX_CONFIRMATIONS {
                        confirmations.join_next().await;
                    }
                    let event = (upload.run, seq);
                    confirmations.spawn(confirm(mesh.clone(), hub, event, receipt, absent.clone()));
                    if number.is_multiple_of(CONFIRMATION_BATCH) {
                        pace(&node, CONFIRMATION_BATCH.into()).await;
                    }
                }
            }
            Some(Err(Rejection::Invalid(error))) => {
                lost += u64::from(count);
                report_rejection(&node, &topic, count, receipts.into_values(), &error);
            }
            _ => {}
        }

        // A hub's reply may have named the first groups only now.
        let head = batch.head;
        held::count_for_all_groups(&node, &topic, Loss::Overflow, head.lost, "");
        with_queue(&topic, |queue| {
            queue.on_ack(EventBatch { head, events: upload.events }, head.end)
        });
        topic.notify_changed();
    }
}

/// Counts and logs the events of an upload that the hub has rejected, and fails their receipts.
fn report_rejection(
    node: &Node,
    topic: &Arc<Topic>,
    count: u32,
    receipts: impl Iterator<Item = ReceiptSender>,
    error: &str,
) {
    topic.metrics.dropped(count.into());
    held::count_for_all_groups(node, topic, Loss::OnLeaf, count.into(), error);
    tracing::warn!(target: "nebula::pubsub::transfer", event = topic.info.name, error, "hub rejected events");
    for receipt in receipts {
        settle(Some(receipt), Outcome::Failed(error));
    }
}

async fn confirm(
    mesh: Mesh,
    hub: NodeId,
    event: Confirm,
    receipt: ReceiptSender,
    absent: Vec<String>,
) {
    let (outcome, queued) = loop {
        match call(&mesh, hub, CONFIRM, &event).await {
            Err(RpcError::Overloaded { retry_after }) => {
                sleep(retry_after.max(TIME_PER_CALL)).await
            }
            result => break result.unwrap_or((DeliveryOutcome::Unknown, Vec::new())),
        }
    };
    receipt.report(outcome, Groups { queued, absent });
}

/// An upload without events, which only asks for the hub's reply.
fn empty_upload(topic: &Topic) -> Upload {
    Upload {
        event: topic.versioned_name().to_owned(),
        run: topic.outbox.lock().run(),
        // `send` sets these three for each attempt.
        session: 0,
        previous_age: None,
        previous_position: None,
        lost: 0,
        skips_groups: true,
        acknowledged: Vec::new(),
        events: Bytes::new(),
    }
}

/// Asks after a while what the hub's groups have handled.
async fn check_backlog(node: &Node, topic: &Topic, uploader: &mut Uploader) {
    sleep(BACKLOG_CHECK_INTERVAL).await;
    let checked = Box::pin(send(node, topic, uploader, &mut empty_upload(topic))).await;
    checked.discard("the check is repeated");
}

/// Waits until a hub permits the queued events, or their publishers have withdrawn them all. The
/// hub's policy may only be older than the leaf's, so the events wait as they do offline.
async fn wait_for_grant(node: &Node, topic: &Topic, uploader: &mut Uploader, reason: Arc<str>) {
    tracing::warn!(target: "nebula::pubsub::transfer", event = topic.info.name, %reason, "hub denies events; retrying");
    let keep_waiting = |queue: &mut PeerQueue| {
        queue.note_denial(&reason);
        queue.backlog() > 0
    };

    while with_queue(topic, keep_waiting) == Some(true) {
        sleep(DENIED_RETRY_DELAY).await;
        let probed = send(node, topic, uploader, &mut empty_upload(topic)).await;
        if !matches!(probed, Err(Rejection::Denied(_))) {
            return;
        }
    }
}

/// Makes the uploader's requests until a hub has accepted or rejected the events. Returns that hub.
async fn send(
    node: &Node,
    topic: &Topic,
    uploader: &mut Uploader,
    upload: &mut Upload,
) -> Result<(NodeId, GroupOutcome), Rejection> {
    let count = frames::read(&upload.events).map_or(0, |all| all.len() as u64);
    let confirmations = upload.acknowledged.len() as u32 % CONFIRMATION_BATCH;
    let cost = quota_cost(count as usize, upload.events.len()) + f64::from(confirmations);

    let mesh = node.mesh();
    uploader.begin(upload.first_seq(), count);
    pace(node, cost).await;

    loop {
        let (hub, moved) = mesh.attachment().await;
        let sent_at = Instant::now();
        let step = match uploader.next_request(hub, sent_at) {
            Request::Open => {
                let reply = unless_abandoned(call(mesh, hub, OPEN, &upload.run), moved).await;
                uploader.on_open(hub, reply)
            }
            Request::Upload { session, skips_groups, previous_age } => {
                upload.skips_groups = skips_groups;
                upload.session = session;
                upload.previous_age = previous_age;
                upload.previous_position =
                    uploader.queued_at.filter(|_| can_wait_for_handover(node, topic));

                let reply = unless_abandoned(call(mesh, hub, UPLOAD, &*upload), moved).await;
                if let Ok(UploadReply { quota, .. }) = &reply {
                    pacer(node).lock().quota = Some(*quota);
                }
                uploader.on_upload(reply, sent_at, Instant::now())
            }
            Request::Close(session) => {
                uploader.on_close(unless_abandoned(call(mesh, hub, CLOSE, &session), moved).await)
            }
        };

        let reason = "their hub was lost before it had confirmed that workers have them";
        held::report_possible_loss(node, topic, uploader.take_lost_with_hub(), reason);

        match step {
            Step::Continue => {}
            Step::Retry(delay, error) => {
                tracing::debug!(target: "nebula::pubsub::transfer", %error, "cannot send event batch; retrying");
                sleep(delay).await;
                if is_over_quota(&error) {
                    pacer(node).lock().on_over_quota();
                } else {
                    pace(node, cost).await;
                }
            }
            Step::Accepted(outcome) => return Ok((hub, outcome)),
            Step::Rejected(reason) => return Err(reason),
        }
    }
}

/// Whether the hub's quota has rejected a request, which is the only rejection that costs nothing.
/// A hub that waits for a group or a handover asks for a longer delay.
fn is_over_quota(error: &RpcError) -> bool {
    matches!(error, RpcError::Overloaded { retry_after } if *retry_after < DELIVERY_TIMEOUT)
}

/// Whether the next hub may delay an upload for a subscriber that is behind. That subscriber must
/// not cost all receivers the events that a shutdown or an overflow would drop meanwhile.
fn can_wait_for_handover(node: &Node, topic: &Topic) -> bool {
    !node.has_stopped_admitting() && with_queue(topic, |queue| queue.is_half_empty()) == Some(true)
}

async fn unless_abandoned<T>(
    call: impl Future<Output = Result<T, RpcError>>,
    moved: impl Future<Output = ()>,
) -> Result<T, RpcError> {
    // A hub that hands this leaf over still answers.
    let abandoned = async {
        moved.await;
        sleep(2 * DELIVERY_TIMEOUT).await;
    };
    tokio::select! {
        result = call => result,
        () = abandoned => Err(RpcError::Disconnected),
    }
}
