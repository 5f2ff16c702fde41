//! Passes [writer ids](super::logic::writer_ids) from stopping nodes to starting ones.
//!
//! A node numbers its changes under a writer id, and every replica stores each id permanently, so
//! ids are reused. An id travels as the `ChangeId` of its last change. The unused, *spare* ids are
//! with the *custodian*, which is the oldest node.
//!
//! 1. A starting node *buffers* its changes: it neither sends nor saves them. It borrows a spare id
//!    (`borrow_id`), fetches the state, and renumbers its changes (`finalize_writer_id`).
//! 2. A running node passes any spare ids to the custodian (`run_maintenance`).
//! 3. A stopping node passes all its ids to the oldest peer that accepts them (`retire_ids`).
//!
//! Nodes need not agree on the custodian. An id never has two owners, because it moves in a call
//! that runs at most once, and the sender gives it up first.

use std::sync::Arc;
use std::time::Duration;

use macula::IncidentKind;
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use tokio::time::timeout;

use super::logic::exchange::ReplicatedState;
use super::logic::versions::ChangeId;
use super::service::{ReplicaContractClient, ReplicatedHub, SERVICE};
use crate::call::error::attempt::Executed;
use crate::call::reply::NodeRef;
use crate::node::Node;
use crate::state::protocol::ExchangeProtocol as _;

/// How long a starting node buffers its changes while it tries to inherit an id.
const BUFFERING_TIMEOUT: Duration = Duration::from_secs(2);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of nodes to which a stopping node offers its ids in turn.
const MAX_SUCCESSORS: usize = 3;
/// From this number of abandoned ids on, `nebula doctor` suggests to reclaim them.
const ABANDONED_IDS_THRESHOLD: usize = 256;

impl ReplicatedHub {
    /// Waits until local changes may leave this node, or the node has stopped.
    pub(super) async fn buffering_stopped(&self) {
        self.wait_until(|| !self.with(|state| state.is_buffering()))
            .await
            .discard("a stopped node buffers nothing");
    }

    /// Continues a spare id if possible, and lets local changes leave this node.
    pub(super) async fn finalize_writer_id(&self) {
        let merge_lock = self.merge_lock.lock().await;
        self.with(ReplicatedState::inherit_writer_id);
        drop(merge_lock);
        self.stop_buffering();
    }

    fn stop_buffering(&self) {
        self.with(ReplicatedState::stop_buffering);
        self.notify_changed();
        self.notify_progress();
    }
}

/// The nodes that have a replica, including this one, from the oldest to the newest.
pub(super) fn nodes_by_age(node: &Node) -> Vec<NodeId> {
    let mut instances = node.cluster().instances(SERVICE);
    instances.sort_by_key(|instance| (instance.started, instance.node));
    instances.into_iter().map(|instance| instance.node).collect()
}

/// Like `nodes_by_age`, without this node and the `unresponsive` ones.
fn peers_by_age(node: &Node, unresponsive: &[NodeRef]) -> Vec<NodeId> {
    let mut peers = nodes_by_age(node);
    peers.retain(|id| *id != node.id() && unresponsive.iter().all(|other| other.id != *id));
    peers
}

/// Gets a spare id for a starting node. Returns the lender, from which the node must fetch the
/// changes of that id. Ends buffering if there is no spare id.
pub(super) async fn borrow_id(
    hub: &ReplicatedHub,
    node: &Node,
    unresponsive: &[NodeRef],
) -> Option<NodeId> {
    let borrow = async {
        let lender = *peers_by_age(node, unresponsive).first()?;

        // A node that owns an id must be in the directory, or the id could be reclaimed.
        let is_listed = || node.service(SERVICE).is_some();
        hub.wait_until(|| is_listed() || node.has_stopped_admitting()).await.ok()?;
        if node.has_stopped_admitting() {
            return None;
        }

        let reply = ReplicaContractClient::new(node).borrow_id().to(lender).no_wait().await;
        let last = reply.inspect_err(log_failure).ok()??;
        hub.with(|state| state.add_unfetched_id(last));
        Some(lender)
    };

    let lender = borrow.await;
    if lender.is_none() {
        hub.stop_buffering();
    }
    lender
}

/// Hands over all ids of a node that has stopped writing.
pub(super) async fn retire_ids(hub: &ReplicatedHub, node: &Node, unresponsive: &[NodeRef]) {
    let ids = hub.with(|state| state.retire_ids(rand::random()));
    for successor in peers_by_age(node, unresponsive).into_iter().take(MAX_SUCCESSORS) {
        if transfer_ids(node, successor, &ids).await {
            return;
        }
    }
}

/// Offers ids to `successor`. Returns `false` only if this node certainly still owns them: the
/// successor has rejected them, or the call has not run. In doubt, the ids count as transferred,
/// because a lost id only costs memory.
async fn transfer_ids(node: &Node, successor: NodeId, ids: &[ChangeId]) -> bool {
    if ids.is_empty() {
        return true;
    }
    let accepted =
        ReplicaContractClient::new(node).accept_ids(ids.to_vec()).to(successor).no_wait().await;
    accepted.inspect_err(log_failure).unwrap_or_else(|error| error.executed() != Executed::No)
}

fn log_failure(error: &impl std::fmt::Display) {
    tracing::debug!(target: "nebula::shared::replicated::service", %error, "cannot transfer writer ids");
}

/// Limits the buffering time, and then keeps the metadata of the replica small until the node stops.
pub(super) async fn run_maintenance(hub: Arc<ReplicatedHub>, node: Node) {
    timeout(BUFFERING_TIMEOUT, hub.buffering_stopped()).await.discard("the id is then provisional");
    hub.stop_buffering();

    // Runs once per interval, until the hub is closed.
    while timeout(MAINTENANCE_INTERVAL, hub.closed()).await.is_err() {
        hub.with(|state| state.replica.trim_removals());
        hub.transfers.expire_idle();

        if !hub.with(|state| state.initial_sync.is_complete()) {
            continue;
        }
        let Some(&custodian) = nodes_by_age(&node).first() else { continue };
        if custodian == node.id() {
            let abandoned = hub.with(|state| state.count_abandoned_ids());
            if abandoned >= ABANDONED_IDS_THRESHOLD {
                let count = abandoned.to_string();
                node.mesh().note_incident(IncidentKind::AbandonedWriterIds, "shared state", &count);
            }
            continue;
        }

        // This node may have been the custodian of one side of a partition.
        let ids = hub.with(ReplicatedState::take_spare_ids);
        if !transfer_ids(&node, custodian, &ids).await {
            hub.with(|state| state.accept_ids(&ids));
        }
    }
}
