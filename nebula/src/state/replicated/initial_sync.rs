//! The initial sync: a starting node fetches the state of its peers, and loads its on-disk copy.
//!
//! Guarantee: the sync completes only after the node has joined its cluster, and has then fetched
//! from one synced peer or from every peer. Until then, the replica is no source for other nodes.
//! No timeout completes it, and only this module can change the [`Phase`].
//!
//! The sync consists of *attempts*. An attempt refreshes the list of peers, and repeats *rounds*,
//! which fetch from one peer after the other, until a round succeeds. If the node has found its
//! cluster, the first attempt completes the sync. Otherwise the node is `Isolated` or `Standalone`,
//! and makes further attempts. Peers whose state did not arrive are recorded in `logic/sources.rs`.

use std::pin::pin;
use std::time::Duration;

use macula::directory::NodeStatus;
use macula::identity::NodeId;
use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::custody::borrow_id;
use super::fetch::{ANTI_ENTROPY_INTERVAL, FetchError, fetch_hedged};
use super::isolation::is_isolated;
use super::logic::sources::SourceState;
use super::service::{ReplicaContractClient, ReplicatedHub, SERVICE};
use crate::call::reply::NodeRef;
use crate::node::Node;
use crate::node::support::{DIRECTORY_TIMEOUT, others_serving};
use crate::state::SharedError;

/// The backoff after a round in which some peer did not send its state.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// After this time, the sync is [overdue](Phase::Overdue).
const OVERDUE_AFTER: Duration = Duration::from_secs(10);

/// The progress of a node's initial sync.
#[derive(Debug, Default)]
pub(crate) struct InitialSync {
    phase: Phase,
    /// Whether the first attempt has ended without the cluster.
    has_waited: bool,
    pub(super) disk: DiskSource,
    /// Whether the application has opened an object.
    pub(super) is_in_use: bool,
}

/// The phases are compared by their order: a later one is closer to completion.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
enum Phase {
    /// The node fetches from its peers, and rejects the changes that they push.
    #[default]
    Fetching,
    /// The fetch continues, but the node accepts changes, so that its peers are not held up.
    Overdue,
    /// The node replicates with the peers that it reaches, and waits for its cluster.
    Isolated,
    /// The same, but the node is configured to run without its cluster, so `synced()` succeeds.
    Standalone,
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

    /// Whether the node has the state of its cluster, or may run without it.
    pub(crate) fn is_usable(&self) -> bool {
        self.phase >= Phase::Standalone
    }

    /// Whether state is expected soon. An isolated node may wait indefinitely.
    pub(crate) fn is_fetching(&self) -> bool {
        self.phase <= Phase::Overdue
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
        self.disk == DiskSource::Loading || (self.disk == DiskSource::Unreadable && !self.is_in_use)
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
    let mut phase = run_attempt(hub, node).await?;
    if phase != Phase::Complete {
        hub.with(|state| state.initial_sync.has_waited = true);
        tracing::warn!(
            target: "nebula::shared::replicated::fetch",
            "starting without the shared state of peers: no peer sent it"
        );
    }

    while phase != Phase::Complete {
        // These attempts also are the anti-entropy among the nodes that are isolated together.
        timeout(ANTI_ENTROPY_INTERVAL, attempt_due(hub, node, phase)).await.discard("it is due");
        hub.check_open()?;
        // The only step backwards: a node that has found its cluster expects state again.
        if phase == Phase::Isolated && !is_isolated(node) {
            hub.with(|state| state.initial_sync.phase = Phase::Fetching);
        }
        phase = run_attempt(hub, node).await?;
    }
    Ok(())
}

/// Fetches from the sources that the node knows now. Returns the new phase.
async fn run_attempt(hub: &ReplicatedHub, node: &Node) -> Result<Phase, SharedError> {
    let mut fetched = pin!(fetch_from_sources(hub, node));
    let reached = match timeout(OVERDUE_AFTER, &mut fetched).await {
        Ok(reached) => reached?,
        Err(_) => {
            mark_overdue(hub);
            fetched.await?
        }
    };

    let merge_lock = hub.merge_lock.lock().await;
    if reached >= Phase::Standalone {
        hub.repeat_early_removals();
    }
    let phase = hub.with(|state| {
        state.initial_sync.phase = reached.max(state.initial_sync.phase);
        state.replica.remove_overwritten();
        state.switch_to_borrowed_id();
        state.initial_sync.phase
    });
    drop(merge_lock);

    hub.notify_changed();
    hub.notify_progress();
    Ok(phase)
}

fn mark_overdue(hub: &ReplicatedHub) {
    let cause = hub.with(|state| {
        state.initial_sync.phase = Phase::Overdue.max(state.initial_sync.phase);
        state.initial_sync.is_overdue().then(|| state.describe_sync_delay())
    });
    if let Some(cause) = cause {
        tracing::warn!(
            target: "nebula::shared::replicated::fetch",
            cause,
            "the initial sync of shared state is overdue; `synced()` fails until it completes"
        );
    }
}

/// Waits until an attempt could get beyond `phase`, a peer has changes to fetch, or the hub closes.
/// Clears `peer_ahead` if that ends the wait.
async fn attempt_due(hub: &ReplicatedHub, node: &Node, phase: Phase) {
    let mut progress = hub.watch_progress(node);
    let mut joining = node.mesh().joining();
    while hub.check_open().is_ok() && attainable_phase(node, is_isolated(node)) <= phase {
        if hub.with(|state| state.peer_ahead.take()).is_some() {
            return;
        }

        tokio::select! {
            () = progress.changed() => {}
            Ok(()) = joining.changed() => {}
        }
    }
}

/// The phase that the node would reach now, once it had the state of all peers that it knows.
fn attainable_phase(node: &Node, is_isolated: bool) -> Phase {
    if is_isolated {
        Phase::Isolated
    } else if node.mesh().is_standalone() || node.mesh().is_isolated() {
        Phase::Standalone
    } else {
        Phase::Complete
    }
}

/// Fetches from the peers, and waits until the disk has loaded. Returns the phase reached.
async fn fetch_from_sources(hub: &ReplicatedHub, node: &Node) -> Result<Phase, SharedError> {
    // Peers that are shutting down may have state that no other node has. They are listed both
    // before and after the refresh, because a peer may leave during it.
    let mut leaving = nodes_leaving(node);
    let unresponsive = node.cluster().refresh(DIRECTORY_TIMEOUT).await;
    leaving.extend(nodes_leaving(node));
    for peer in leaving {
        let is_reachable = !unresponsive.contains(&peer);
        let source = if is_reachable { SourceState::Silent } else { SourceState::Unfetched };
        add_source(hub, peer, source);
    }

    // The refresh lists this node itself as unresponsive if it has not found its cluster. Peers may
    // then be unknown, so the attempt counts as isolated even if the node has joined since.
    let has_missed_cluster =
        unresponsive.iter().any(|peer| peer.id == node.id()) && !node.mesh().is_standalone();
    let attainable = attainable_phase(node, has_missed_cluster || is_isolated(node));

    // A starting node borrows an unused writer id from a peer, the lender: see `custody.rs`. A node
    // that waits for its cluster does not, because it would take another id in each attempt.
    let is_fetching = hub.with(|state| state.initial_sync.is_fetching());
    let lender = if is_fetching { borrow_id(hub, node, &unresponsive).await } else { None };
    let mut backoff = ROUND_BACKOFF;
    let mut gossip_end = None;
    while !fetch_round(hub, node, lender, &unresponsive, &mut gossip_end).await {
        hub.check_open()?;
        sleep(backoff.next_delay()).await;
    }

    // A round also succeeds if all its peers were lost, so the node may be isolated by now.
    let reached = attainable.min(attainable_phase(node, is_isolated(node)));
    hub.wait_until(|| hub.with(|state| state.initial_sync.disk != DiskSource::Loading)).await?;
    Ok(reached)
}

/// Records a peer whose state has not arrived. Once `synced()` can succeed, the loss of a peer
/// must not make it fail again, although a standalone node keeps making attempts.
fn add_source(hub: &ReplicatedHub, peer: NodeRef, source: SourceState) {
    hub.with(|state| {
        if !state.initial_sync.is_usable() {
            state.sources.add(peer, source);
        }
    });
}

/// Returns whether a synced peer, or else every peer, has sent its state.
async fn fetch_round(
    hub: &ReplicatedHub,
    node: &Node,
    lender: Option<NodeId>,
    unresponsive: &[NodeRef],
    gossip_end: &mut Option<Instant>,
) -> bool {
    let client = ReplicaContractClient::new(node);
    // A member whose record has not arrived may be a replica.
    let mut is_complete = node.mesh().view().is_complete();
    let mut peers = others_serving(node, SERVICE);
    peers.shuffle(&mut rand::rng());
    // The lender goes first, because another peer may buffer its changes until it has fetched from
    // this node. Unresponsive peers go last.
    peers.sort_by_key(|peer| (Some(peer.id) != lender, unresponsive.contains(peer)));

    for (index, peer) in peers.iter().enumerate() {
        let fetched = fetch_hedged(hub, &client, peer.id, &peers[index + 1..]).await;
        hub.finalize_writer_id().await;
        match fetched {
            Ok(is_peer_synced) if is_peer_synced => return true,
            Ok(_) => {}
            Err(error) => {
                is_complete = false;
                let was_reached = error.is_timeout() || !matches!(error, FetchError::Call(_));
                let source =
                    if was_reached { SourceState::Unfetched } else { SourceState::Unreachable };
                add_source(hub, peer.clone(), source);
            }
        }
    }

    is_complete && knows_all_peers(hub, node, &peers, gossip_end).await
}

/// Whether the other members know no replica besides `peers`.
///
/// If several nodes start together, this node may join through one of them, and hear of the rest of
/// the cluster only later, by gossip. So if it has waited for its cluster or has not found all its
/// seeds, it gives the other members time to receive records, and then compares directories.
/// The rounds of an attempt share that time, `gossip_end`, or steady arrivals would fail them all.
async fn knows_all_peers(
    hub: &ReplicatedHub,
    node: &Node,
    peers: &[NodeRef],
    gossip_end: &mut Option<Instant>,
) -> bool {
    let mesh = node.mesh();
    let has_waited = hub.with(|state| state.initial_sync.has_waited);
    let may_lack_members = has_waited || !mesh.joining().borrow().tried.is_empty();
    if !may_lack_members || !mesh.has_joined() || mesh.view().nodes().len() <= 1 {
        return true;
    }

    sleep_until(*gossip_end.get_or_insert(Instant::now() + DIRECTORY_TIMEOUT)).await;
    mesh.sync_directory(Instant::now() + DIRECTORY_TIMEOUT, |name| name == SERVICE).await;
    let has_all = || others_serving(node, SERVICE).iter().all(|peer| peers.contains(peer));
    mesh.view().is_complete() && has_all()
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
