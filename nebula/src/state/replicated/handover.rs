//! Handover on graceful shutdown: transfers to the peers the state that must outlive this node.
//!
//! Handover runs twice: first while the node still serves calls, so that peers can fetch whatever
//! they lack, and again after the application has stopped, for the writes made in between. The
//! replica rejects writes before the second run, so each write that has succeeded is handed over, or
//! the shutdown reports it.
//!
//! Peers can no longer call the node during the second run, which is therefore *push-only*. The
//! node's replication task sends the messages (see `logic/leaving.rs`). This module starts each
//! run, waits for it, and checks the result.

use std::time::{Duration, SystemTime};

use macula::directory::NodeStatus;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, timeout};

use super::custody::retire_ids;
use super::isolation::{has_lost_replica, is_isolated};
use super::service::{ReplicatedHub, SERVICE};
use crate::call::reply::NodeRef;
use crate::contract::error::Error;
use crate::node::Node;
use crate::node::feature::Stage;
use crate::node::support::{DIRECTORY_TIMEOUT, others_serving, since_epoch};
use crate::state::SharedError;
use crate::state::protocol::ExchangeProtocol as _;

/// A node that started this recently may be about to join replication.
const RECENT_START_WINDOW: Duration = Duration::from_secs(1);
/// How often a waiting handover checks its timeouts and [`RECENT_START_WINDOW`].
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A handover is abandoned after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for each of the two handover phases.
const PHASE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the second phase and the last save together, because a disk may hang.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(70);

/// Performs the first run at `Stage::Replicate`. At any other stage, performs the second run,
/// closes the replica and saves it.
pub(crate) async fn hand_over(node: &Node, stage: Stage) {
    let Some(hub) = node.extensions().get::<ReplicatedHub>() else { return };
    if let Stage::Replicate = stage {
        let is_push_only = false;
        run_handover(&hub, node, is_push_only).await;
        return;
    }

    let closed = timeout(CLOSE_TIMEOUT, async {
        let handed_over = finish(&hub, node).await;
        #[cfg(feature = "persist")]
        super::disk::flush(node).await?;
        handed_over
    });

    let timed_out = |_| Err(Error::msg("timed out handing over or saving shared state"));
    if let Err(error) = closed.await.unwrap_or_else(timed_out) {
        tracing::warn!(
            target: "nebula::shared::replicated::service",
            %error,
            "shared state did not close cleanly"
        );
        hub.close(SharedError::NodeStopped);
        node.server().unfinished.report(error.to_string());
    }
}

/// Rejects further writes, hands the earlier ones over, and stops replication.
async fn finish(hub: &ReplicatedHub, node: &Node) -> crate::contract::error::Result<()> {
    if hub.check_open().is_err() {
        return Ok(());
    }

    hub.reject_writes();
    hub.with(|state| state.counters.close());
    let is_push_only = true;
    let unresponsive = run_handover(hub, node, is_push_only).await;
    let result = check_handed_over(hub, node, &unresponsive);

    hub.close(SharedError::NodeStopped);
    retire_ids(hub, node, &unresponsive).await;
    result
}

/// Warns if the cluster outlives state that only this node is known to have. Fails if another
/// replica should have taken it.
fn check_handed_over(
    hub: &ReplicatedHub,
    node: &Node,
    unresponsive: &[NodeRef],
) -> crate::contract::error::Result<()> {
    if hub.with(|state| state.has_pending_removals()) {
        return Err(Error::msg("cannot hand over removals from before the initial sync"));
    }

    // The on-disk copy keeps whatever the peers lack.
    #[cfg(feature = "persist")]
    if hub.is_persisted.try_lock().is_ok_and(|is_persisted| *is_persisted) {
        return Ok(());
    }

    let view = node.mesh().view();
    let records = view.nodes().iter().filter_map(|other| other.record.as_deref());
    let survivors = Vec::from_iter(
        records.filter(|peer| peer.node != node.id() && peer.status == NodeStatus::Serving),
    );

    let is_only_copy = hub.with(|state| {
        state.replica.store.has_application_values()
            && !survivors.iter().any(|peer| state.has_handed_over(peer.node))
    });
    if is_only_copy && (!survivors.is_empty() || is_isolated(node)) {
        tracing::warn!(
            target: "nebula::shared::replicated::service",
            "no node took over this node's shared state, so it may be lost; a node replicates \
             only while it is reachable, and after its first `node.shared(..)` call"
        );
    }

    let mut services = survivors.iter().flat_map(|peer| &peer.services);
    let has_replica = services.any(|service| service.name == SERVICE);
    let (has_unacked, has_had_peer) =
        hub.with(|state| (state.has_unacked_changes(), state.has_had_peer()));
    // A peer that was just declared dead may not be among the departures yet.
    let may_have_lost_peer = has_had_peer && (!unresponsive.is_empty() || has_lost_replica(node));
    let may_have_replica = has_replica || is_isolated(node) || may_have_lost_peer;

    // Without any other replica, there was no node to hand over to, which is no error.
    if (is_only_copy && has_replica) || (has_unacked && may_have_replica) {
        return Err(Error::msg(
            "cannot hand over shared state: no other replica has confirmed this node's last writes, \
             which may be lost; `persist_shared` would keep them",
        ));
    }
    Ok(())
}

/// Starts a run of the handover, and waits until all peers have the state that must outlive this
/// node, as long as there is progress. Returns the peers that were unresponsive or did not finish.
async fn run_handover(hub: &ReplicatedHub, node: &Node, is_push_only: bool) -> Vec<NodeRef> {
    hub.buffering_stopped().await;
    // Removals from before the initial sync become changes only when that sync completes.
    wait_while_progressing(hub, node, || hub.with(|state| state.has_pending_removals().into()))
        .await;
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

    // A peer that has announced its shutdown takes no state, whether or not its goodbye has arrived.
    let mut unresponsive = node.cluster().refresh(DIRECTORY_TIMEOUT).await;
    unresponsive.retain(|peer| {
        node.mesh().record(&peer.id).is_none_or(|record| !record.announces_shutdown())
    });
    hub.notify_changed();
    let lagging = || {
        let mut peers = lagging_peers(hub, node, has_values);
        // An unresponsive peer may only be slow. So the last run waits for it too, as long as no
        // other peer has the state.
        let has_taken_over = |peer: &NodeRef| hub.with(|state| state.has_handed_over(peer.id));
        let awaits_unresponsive =
            is_push_only && has_values && !others_serving(node, SERVICE).iter().any(has_taken_over);
        if !awaits_unresponsive {
            peers.retain(|peer| !unresponsive.contains(peer));
        }
        peers
    };

    if wait_while_progressing(hub, node, || lagging().len()).await {
        return unresponsive;
    }

    let lagging = lagging();
    let nodes: Vec<_> = lagging.iter().map(ToString::to_string).collect();
    tracing::warn!(
        target: "nebula::shared::replicated::service",
        ?nodes,
        "shared state handover to these nodes is incomplete"
    );
    [lagging, unresponsive].concat()
}

/// Waits until `remaining` returns 0, or the hub has closed. Returns `false` after a timeout.
/// Progress is any change of `remaining`, or of the replica's count of fetches.
async fn wait_while_progressing(
    hub: &ReplicatedHub,
    node: &Node,
    remaining: impl Fn() -> usize,
) -> bool {
    let mut progress = hub.watch_progress(node);
    let started_at = Instant::now();
    let mut previous = None;
    let mut last_progress = started_at;
    loop {
        let remaining = remaining();
        if remaining == 0 || hub.check_open().is_err() {
            return true;
        }

        let current = Some((remaining, hub.with(|state| state.fetches)));
        if current != previous {
            previous = current;
            last_progress = Instant::now();
        }
        if last_progress.elapsed() > STALL_TIMEOUT || started_at.elapsed() > PHASE_TIMEOUT {
            return false;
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
                // The incarnation serves as the peer's start time.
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
