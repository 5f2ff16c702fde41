//! Handover on graceful shutdown: transfers to the peers the state that must outlive this node.
//!
//! Handover runs twice: first while the node still serves calls, so that peers can fetch whatever
//! they lack, and again after the application has stopped, for the writes made in between.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nebula_util::discard::Discard as _;
use futures_util::future::BoxFuture;
use macula::directory::NodeStatus;
use tokio::time::{Instant, timeout};

use super::custody::retire_ids;
use super::isolation::is_isolated;
use super::service::{ReplicatedHub, SERVICE};
use crate::client::reply::NodeRef;
use crate::features::shared::SharedError;
use crate::features::shared::protocol::ExchangeProtocol as _;
use crate::features::support::{DIRECTORY_TIMEOUT, application_services_stopped, since_epoch};
use crate::node::Node;

/// A node that started this recently may be about to join replication.
const RECENT_START_WINDOW: Duration = Duration::from_secs(1);
/// How often a waiting handover checks its timeouts and [`RECENT_START_WINDOW`].
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A handover is abandoned after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for each of the two handover phases.
const PHASE_TIMEOUT: Duration = Duration::from_secs(60);

/// Hands over the state that peers lack, before the stopping node starts to reject calls.
pub(crate) async fn hand_over(node: &Node) {
    if let Some(hand_over) = node.extensions().get::<HandOverHook>() {
        hand_over.0(node).await;
    }
}

/// Points to [`hand_over_replica`] once a node has a replica. A direct call would link the
/// replication code into every program.
pub(super) struct HandOverHook(pub(super) fn(&Node) -> BoxFuture<'_, ()>);

pub(super) async fn hand_over_replica(node: &Node) {
    if let Some(hub) = node.extensions().get::<ReplicatedHub>() {
        wait_for_peers(&hub, node, false).await;
    }
}

/// Stops replication on node shutdown. Application services may use the objects until they have
/// stopped too.
pub(super) async fn finish(
    hub: Arc<ReplicatedHub>,
    node: Option<Node>,
) -> crate::error::Result<()> {
    let Some(node) = node else {
        hub.close(SharedError::NodeStopped);
        return Ok(());
    };
    application_services_stopped(&node).await;
    let unresponsive = wait_for_peers(&hub, &node, true).await;
    warn_if_last_replica(&hub, &node);
    hub.close(SharedError::NodeStopped);
    retire_ids(&hub, &node, &unresponsive).await;
    Ok(())
}

/// Warns if the cluster outlives state that only this node is known to have.
fn warn_if_last_replica(hub: &ReplicatedHub, node: &Node) {
    #[cfg(feature = "persist")]
    if hub.is_persisted.try_lock().is_ok_and(|is_persisted| *is_persisted) {
        return;
    }
    let view = node.mesh().view();
    let records = view.nodes().iter().filter_map(|other| other.record.as_deref());
    let survivors = Vec::from_iter(
        records.filter(|it| it.node != node.id() && it.status == NodeStatus::Serving),
    );
    let is_last = hub.with(|state| {
        state.replica.store.has_application_values()
            && !survivors.iter().any(|it| state.has_handed_over(it.node))
    });
    if is_last && (!survivors.is_empty() || is_isolated(node)) {
        tracing::warn!(
            target: "nebula::shared::replicated::service",
            "no node took over this node's shared state, so it may be lost; a node replicates \
             only while it is reachable, and after its first `node.shared(..)` call"
        );
    }
}

/// Waits until all peers have the state that must outlive this node, as long as there is progress.
/// Returns the peers that were unresponsive.
async fn wait_for_peers(hub: &ReplicatedHub, node: &Node, is_push_only: bool) -> Vec<NodeRef> {
    hub.buffering_stopped().await;
    hub.wait_until(|| !hub.with(|state| state.has_pending_removals())).await.discard("the loop checks again");
    if hub.check_open().is_err() {
        return Vec::new();
    }
    let has_values = hub.with(|state| {
        state.flush_buffered();
        state.begin_hand_over(is_push_only)
    });
    if !has_values && !is_push_only {
        return Vec::new();
    }
    let unresponsive = node.cluster().refresh(DIRECTORY_TIMEOUT).await;
    hub.notify_changed();
    let mut progress = hub.watch_progress(node);
    let started_at = Instant::now();
    let mut previous = None;
    let mut last_progress = started_at;
    loop {
        let mut lagging_peers = lagging_peers(hub, node, has_values);
        lagging_peers.retain(|peer| !unresponsive.contains(peer));
        if lagging_peers.is_empty() || hub.check_open().is_err() {
            return unresponsive;
        }
        let current = Some((lagging_peers.len(), hub.with(|state| state.fetches)));
        if current != previous {
            previous = current;
            last_progress = Instant::now();
        }
        if last_progress.elapsed() > STALL_TIMEOUT || started_at.elapsed() > PHASE_TIMEOUT {
            let nodes: Vec<_> = lagging_peers.iter().map(ToString::to_string).collect();
            tracing::warn!(
                target: "nebula::shared::replicated::service",
                ?nodes,
                "shared state handover to these nodes is incomplete"
            );
            lagging_peers.extend(unresponsive);
            return lagging_peers;
        }
        timeout(TIMEOUT_CHECK_INTERVAL, progress.changed()).await.discard("the loop checks again");
    }
}

/// The peers that participate, or are about to, and still lack some state.
fn lagging_peers(hub: &ReplicatedHub, node: &Node, has_values: bool) -> Vec<NodeRef> {
    let view = node.mesh().view();
    let peers = view.nodes().iter().filter(|other| other.id != node.id());
    let records = peers.filter_map(|other| other.record.as_deref());
    let lagging_peers = records.filter(|record| {
        let participates = record.services.iter().any(|service| service.name == SERVICE);
        record.status == NodeStatus::Serving
            && if participates {
                !hub.with(|state| state.has_handed_over(record.node))
            } else {
                has_values && is_recent(record.incarnation)
            }
    });
    lagging_peers
        .map(|record| NodeRef { id: record.node, name: record.name.as_str().into() })
        .collect()
}

/// Whether this time, in milliseconds since the Unix epoch, is recent, allowing for slight clock
/// skew.
fn is_recent(time: u64) -> bool {
    since_epoch(SystemTime::now()).abs_diff(Duration::from_millis(time)) < RECENT_START_WINDOW
}
