//! The initial sync: a starting node fetches the state of its peers, and loads its on-disk copy.
//!
//! Guarantee: a replica counts as synced only after a completed fetch, either from one synced peer or
//! from every peer. No timeout makes it synced, and only this module can change the [`Phase`].

use std::pin::pin;
use std::time::Duration;

use macula::directory::NodeStatus;
use macula::identity::NodeId;
use nebula_util::backoff::Backoff;
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};

use super::custody::borrow_id;
use super::fetch::{FetchError, fetch};
use super::isolation::is_isolated;
use super::service::{ReplicaContractClient, ReplicatedHub, SERVICE};
use crate::client::reply::NodeRef;
use crate::features::shared::SharedError;
use crate::features::support::{DIRECTORY_TIMEOUT, others_serving};
use crate::node::Node;

/// The backoff after a round in which some peer did not send its state.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// After this time, the sync is [overdue](Phase::Overdue).
const OVERDUE_AFTER: Duration = Duration::from_secs(10);

/// The progress of a node's initial sync.
#[derive(Debug, Default)]
pub(crate) struct InitialSync {
    phase: Phase,
    pub(super) disk: DiskSource,
    /// Whether the application has opened an object.
    pub(super) is_in_use: bool,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Phase {
    #[default]
    Fetching,
    /// The fetch continues, but the node accepts changes, so that its peers are not held up.
    Overdue,
    Complete,
}

/// The on-disk copy, as a source of the initial sync.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum DiskSource {
    /// There is no copy, or the replica has its content.
    #[default]
    Merged,
    Loading,
    /// A file exists, but has failed to load.
    Unreadable,
}

impl InitialSync {
    #[cfg(test)]
    pub(crate) fn completed() -> Self {
        Self { phase: Phase::Complete, ..Self::default() }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.phase == Phase::Complete
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.phase == Phase::Overdue
    }

    pub(crate) fn accepts_changes(&self) -> bool {
        self.phase != Phase::Fetching
    }

    /// Whether the disk has state that the replica lacks, so that a peer must not take a fetch for
    /// complete. An application that uses objects after a failed load has given up on the file.
    pub(super) fn awaits_disk(&self) -> bool {
        self.disk == DiskSource::Loading || self.disk == DiskSource::Unreadable && !self.is_in_use
    }

    /// Records a fetch from a synced peer, which replaces an unreadable file.
    pub(crate) fn on_synced_peer(&mut self) {
        if self.disk == DiskSource::Unreadable {
            self.disk = DiskSource::Merged;
        }
    }
}

/// Runs the initial sync. Fails only if the node stops.
pub(super) async fn run_initial_sync(hub: &ReplicatedHub, node: &Node) -> Result<(), SharedError> {
    let mut fetched = pin!(fetch_from_sources(hub, node));
    let is_alone = match timeout(OVERDUE_AFTER, &mut fetched).await {
        Ok(is_alone) => is_alone?,
        Err(_) => {
            tracing::warn!(
                target: "nebula::shared::replicated::fetch",
                cause = hub.with(|state| state.describe_sync_delay()),
                "the initial sync of shared state is overdue; `synced()` fails until it completes"
            );
            hub.with(|state| state.initial_sync.phase = Phase::Overdue);
            fetched.await?
        }
    };
    if is_alone {
        tracing::warn!(
            target: "nebula::shared::replicated::fetch",
            "starting without the shared state of peers: no peer sent it"
        );
    }
    let merge_lock = hub.merge_lock.lock().await;
    hub.repeat_early_removals();
    hub.with(|state| {
        state.initial_sync.phase = Phase::Complete;
        state.has_synced_alone = is_alone;
        state.replica.remove_overwritten();
        state.switch_to_borrowed_id();
    });
    drop(merge_lock);
    hub.notify_changed();
    hub.notify_progress();
    Ok(())
}

/// Waits for the peers and the disk. Returns whether the node was isolated.
async fn fetch_from_sources(hub: &ReplicatedHub, node: &Node) -> Result<bool, SharedError> {
    // A node may leave meanwhile.
    let mut leaving = nodes_leaving(node);
    let unresponsive = node.cluster().refresh(DIRECTORY_TIMEOUT).await;
    leaving.extend(nodes_leaving(node));
    hub.with(|state| leaving.into_iter().for_each(|peer| state.sources.add(peer, true)));
    let lender = borrow_id(hub, node, &unresponsive).await;
    let mut backoff = ROUND_BACKOFF;
    while !fetch_round(hub, node, lender, &unresponsive).await {
        hub.check_open()?;
        sleep(backoff.next_delay()).await;
    }
    let is_alone = is_isolated(node);
    hub.wait_until(|| hub.with(|state| state.initial_sync.disk != DiskSource::Loading)).await?;
    Ok(is_alone)
}

/// Returns whether a synced peer, or else every peer, has sent its state.
async fn fetch_round(
    hub: &ReplicatedHub,
    node: &Node,
    lender: Option<NodeId>,
    unresponsive: &[NodeRef],
) -> bool {
    let client = ReplicaContractClient::new(node);
    // A member whose record has not arrived may be a replica.
    let mut is_complete = node.mesh().view().is_complete();
    let mut peers = others_serving(node, SERVICE);
    peers.shuffle(&mut rand::rng());
    // Another peer may hold its changes until it has fetched from this node.
    peers.sort_by_key(|peer| (Some(peer.id) != lender, unresponsive.contains(peer)));
    for peer in peers {
        let fetched = fetch(hub, &client, peer.id).await;
        hub.finalize_writer_id().await;
        match fetched {
            Ok(true) => return true,
            Ok(false) => {}
            Err(error) => {
                is_complete = false;
                let has_unfetched = error.is_timeout() || !matches!(error, FetchError::Call(_));
                hub.with(|state| state.sources.add(peer, has_unfetched));
            }
        }
    }
    is_complete
}

/// The participating peers that are shutting down.
fn nodes_leaving(node: &Node) -> Vec<NodeRef> {
    let view = node.mesh().view();
    let records = view.nodes().iter().filter_map(|other| other.record.as_deref());
    let leaving = records.filter(|record| {
        record.status == NodeStatus::Draining
            && record.node != node.id()
            && record.services.iter().any(|service| service.name == SERVICE)
    });
    leaving.map(|record| NodeRef { id: record.node, name: record.name.as_str().into() }).collect()
}
