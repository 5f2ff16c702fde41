//! Tells a leaf what has become of its upload session, wherever that session is now.
//!
//! A leaf opens a session at its hub, and names it in each upload. It closes the session through
//! any hub, which fences a delayed upload and tells whether the last one was queued.
//!
//! A node that stops gracefully seals its sessions, and copies them to a few *keepers*: other hubs,
//! and nodes with workers for the events of leaves, which outlast the restart of an only hub.
//!
//! A leaf's events are in the subscriber queues of one hub at a time: its next hub takes no upload
//! while the previous one is still [delivering](is_queued_elsewhere) some. That delays all receivers
//! of the leaf, so it does not apply to a stalled subscriber or an unresponsive hub.
//!
//! Limit: the outcome stays unknown if the node with the session has crashed, is unreachable, or
//! has stopped without a keeper.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use macula::HUB;
use macula::directory::{NodeRecord, NodeStatus};
use macula::identity::NodeId;
use macula::rpc::{Answer, HandlerError, Incoming, RpcError};
use nebula_util::fnv::method_id;
use nebula_util::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::logic::upload_sessions::{MAX_CHUNK_BYTES, UploadSessions};
use super::{
    BACKOFF, CLOSE, InternalService, LEAF_SERVICE, call, clock, decode, permanent_error, reply,
};
use crate::contract::wire_keys::FROM_LEAVES_METADATA;
use crate::events::publishing::logic::subscribing_nodes::split_group_service;
use crate::events::topic::registry::Topics;
use crate::events::wire::leaf_protocol::{LastUpload, QueuePosition, SealedSession, UploadSession};
use crate::node::Node;

const INHERIT: u64 = method_id(LEAF_SERVICE, "inherit");
const FIND: u64 = method_id(LEAF_SERVICE, "find");
const IS_QUEUED: u64 = method_id(LEAF_SERVICE, "is_queued");
/// How long a node that does not answer delays a leaf's events, or a shutdown.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// A subscriber that has acknowledged nothing for this long no longer delays a handover. It
/// acknowledges whole batches, so a slow one needs many seconds.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The keepers to which sessions are offered.
const MAX_COPIES: usize = 3;
/// The workers that are asked for a session: more than may have it, because others may have joined.
const MAX_ASKED_WORKERS: usize = 8;

pub(crate) fn table(node: &Node) -> Arc<Mutex<UploadSessions>> {
    node.extensions().get_or_insert_with(Mutex::default)
}

pub(crate) fn open(node: &Node, leaf: NodeId, run: u64) -> Result<UploadSession, HandlerError> {
    let session = UploadSession { hub: node.id(), leaf, run, id: rand::random() };
    table(node).lock().open(session).then_some(session).ok_or(HandlerError::Draining)
}

/// Returns `None` if the outcome is unknown.
pub(crate) async fn close(
    node: &Node,
    caller: NodeId,
    session: UploadSession,
) -> Option<LastUpload> {
    let mesh = node.mesh();
    let local = table(node).lock().close(session);
    if local.is_some() || caller != session.leaf {
        return local;
    }

    // Its hub comes first, which exits only after a keeper has the session.
    if is_other_hub(node, session.hub)
        && let Ok(Ok(Some(last))) =
            timeout(PEER_TIMEOUT, call(mesh, session.hub, CLOSE, &session)).await
    {
        return Some(last);
    }

    // The leaf reports an unknown outcome.
    timeout(PEER_TIMEOUT, find(node, session)).await.unwrap_or_default()
}

fn is_other_hub(node: &Node, id: NodeId) -> bool {
    id != node.id() && node.mesh().record(&id).is_some_and(|record| record.tags.contains(HUB))
}

/// Whether another hub is still delivering an upload to a subscriber.
pub(crate) async fn is_queued_elsewhere(node: &Node, position: QueuePosition) -> bool {
    if !is_other_hub(node, position.hub) {
        return false;
    }

    match timeout(PEER_TIMEOUT, call(node.mesh(), position.hub, IS_QUEUED, &position)).await {
        Ok(Ok(is_queued)) => is_queued,
        Ok(Err(RpcError::Overloaded { .. })) => true,
        // The hub has probably crashed. If it is only slow, the leaf's next upload may overtake the
        // events that it has queued.
        Ok(Err(_)) | Err(_) => false,
    }
}

/// Whether this hub has events before the position queued for a subscriber that makes progress.
fn is_queued_here(node: &Node, QueuePosition { run, end, .. }: QueuePosition) -> bool {
    let now = Instant::now();
    Topics::for_node(node).published().iter().any(|topic| {
        let outbox = topic.outbox.lock();
        let mut queues = outbox.peers.values().map(|peer| &peer.queue);
        outbox.run() == run
            && queues
                .any(|queue| !queue.has_delivered(end) && queue.stall_time(now) < STALL_TIMEOUT)
    })
}

/// Retries until all keepers have answered, because one that stops may be handing the session over.
async fn find(node: &Node, session: UploadSession) -> Option<LastUpload> {
    let mesh = node.mesh();
    let mut backoff = BACKOFF;
    loop {
        let mut is_conclusive = mesh.is_synced(&mesh.view());
        let asked = keepers(node).into_iter().map(|peer| peer.node).filter(|id| *id != session.hub);
        let mut answers =
            FuturesUnordered::from_iter(asked.map(|id| call(mesh, id, FIND, &session)));
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(last)) => return Some(last),
                // A node that has not started to keep sessions has none.
                Ok(None) | Err(RpcError::UnknownMethod) => {}
                Err(error) => is_conclusive &= permanent_error(&error).is_some(),
            }
        }

        let local = table(node).lock().close(session);
        if local.is_some() || is_conclusive {
            return local;
        }
        sleep(backoff.next_delay()).await;
    }
}

/// The other hubs, and then some nodes with workers, in an order on which all nodes agree.
fn keepers(node: &Node) -> Vec<Arc<NodeRecord>> {
    let has_worker = |record: &Arc<NodeRecord>| {
        record.services.iter().any(|service| {
            service.metadata.get(FROM_LEAVES_METADATA).is_some()
                && split_group_service(&service.name).is_some()
        })
    };

    let view = node.mesh().view();
    let records = view.nodes().iter().filter_map(|member| member.record.clone());
    let (mut keepers, others): (Vec<_>, Vec<_>) =
        records.filter(|peer| peer.node != node.id()).partition(|peer| peer.tags.contains(HUB));
    keepers.extend(others.into_iter().filter(has_worker).take(MAX_ASKED_WORKERS));
    keepers
}

/// Seals the sessions of a node that stops, and returns once a keeper has them all.
pub(crate) async fn hand_over(node: &Node) {
    let chunks = table(node).lock().seal(clock(node));
    if chunks.is_empty() {
        return;
    }

    let mut keepers = keepers(node);
    keepers.retain(|k| k.status == NodeStatus::Serving && !node.mesh().peer(&k.node).suspect);
    if keepers.is_empty() {
        return;
    }

    let copies = keepers.iter().take(MAX_COPIES).map(|peer| copy(node, peer.node, &chunks).boxed());
    // That alone loses no event, and a leaf reports those that it cannot account for.
    if let Err(error) = select_ok(Vec::from_iter(copies)).await {
        tracing::warn!(target: "nebula::pubsub::transfer", %error, "cannot hand over the upload sessions of leaves");
    }
}

async fn copy(node: &Node, to: NodeId, chunks: &[Vec<SealedSession>]) -> Result<(), RpcError> {
    for chunk in chunks {
        let sent = timeout(PEER_TIMEOUT, call::<()>(node.mesh(), to, INHERIT, chunk)).await;
        sent.unwrap_or(Err(RpcError::Silent))?;
    }
    Ok(())
}

/// Makes this member a keeper, unless it is one.
pub(crate) fn start_keeper(node: &Node) {
    struct IsKeeper;
    if node.mesh().is_via_hub() || node.extensions().insert(IsKeeper).is_some() {
        return;
    }

    let service =
        InternalService::export(node, LEAF_SERVICE, &["inherit", "find", "is_queued"], answer);
    if let Err(error) = node.mesh().serve(service) {
        // A node that stops reports that no keeper has accepted its sessions.
        tracing::debug!(target: "nebula::pubsub::transfer", %error, "cannot keep the upload sessions of leaves");
    }
}

fn answer(node: &Node, call: &Incoming) -> Result<Answer, HandlerError> {
    match call.method {
        0 => {
            let sessions = decode(&call.body, 2 * MAX_CHUNK_BYTES)?;
            let is_kept = table(node).lock().inherit(sessions, clock(node));
            if is_kept { reply(&()) } else { Err(HandlerError::Draining) }
        }
        1 => reply(&table(node).lock().close(decode(&call.body, 128)?)),
        _ => reply(&is_queued_here(node, decode(&call.body, 128)?)),
    }
}
