//! Readiness gate: a voter's node becomes ready only when the voter is voting again.
//!
//! Restarting a voter while another is still down would cause all locks to be lost. The gate also
//! closes for a voter that is broken.
//!
//! Before the Raft bootstrap there is no majority to protect, and a closed gate would keep a rollout
//! from correcting the other voters. A voter that has lost its data has an empty log too, so any sign
//! of an existing Raft group keeps the gate closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::util::Mutex;
use nebula::plugin::{Host, Plugin};
use nebula::{Node, Service, ServiceError, api, plugin, service};
use tokio::time::{Instant, timeout};

use crate::engine::VoterEngine;
use crate::peers::exchange::{SERVICE, VoterExchangeClient};

/// How long a voter with an empty log looks for an existing Raft group before it becomes ready.
const GROUP_SEARCH_TIME: Duration = Duration::from_secs(10);
/// A voter that does not describe itself in this time may belong to a Raft group.
const GROUP_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Local-only service that gates readiness: a node is ready when all its services accept calls.
#[service(name = "nebula.voter")]
trait LocalVoter {
    /// Always `true`, because the gate rejects calls while the voter is not ready.
    #[api(idempotent)]
    async fn votes(&self) -> bool;
}

struct ReadinessService;

impl LocalVoter for ReadinessService {
    async fn votes(&self) -> bool {
        true
    }
}

/// Starts the service.
pub(crate) async fn serve_readiness_gate(
    engine: &Arc<VoterEngine>,
    node: &Node,
) -> Result<(), ServiceError> {
    let gate = ReadinessGate {
        engine: Arc::clone(engine),
        has_voted: AtomicBool::new(false),
        without_group_since: Mutex::default(),
    };
    node.serve(Service::new(ReadinessService).plugin(gate)).await.map(drop)
}

struct ReadinessGate {
    engine: Arc<VoterEngine>,
    /// Set permanently by the first contact with a leader. This keeps the node ready if the leader
    /// is lost later. Otherwise, all voter nodes would become unready at the same time.
    has_voted: AtomicBool,
    /// The start of the current series of checks that found no Raft group.
    without_group_since: Mutex<Option<Instant>>,
}

const NOT_VOTING: &str = "the local voter is not voting yet";

#[plugin]
impl Plugin for ReadinessGate {
    async fn ready(&self, _: &Host) -> Result<(), String> {
        let has_contact = self.engine.has_leader_contact();
        let has_voted = self.has_voted.fetch_or(has_contact, Ordering::Relaxed) || has_contact;
        self.check(has_voted).await
    }
}

impl ReadinessGate {
    /// Succeeds only with evidence that the voter works, or that no majority counts on it.
    async fn check(&self, has_voted: bool) -> Result<(), String> {
        let engine = &self.engine;
        if let Some(reason) = engine.failure.get() {
            return Err(format!("the local voter has stopped voting: {reason}"));
        }

        // A spare is not a member of the existing group, so no majority counts on it.
        if engine.is_spare.load(Ordering::Acquire) {
            return Ok(());
        }
        if !has_voted && self.awaits_bootstrap().await {
            return Ok(());
        }

        if let Some(reason) = engine.unavailable_reason.borrow().clone() {
            return Err(reason);
        }
        if self.engine.backlog.is_hung() {
            return Err("the disk of the local voter is hung".to_owned());
        }
        if has_voted { Ok(()) } else { Err(NOT_VOTING.to_owned()) }
    }

    /// Whether the cluster has shown no sign of a Raft group for [`GROUP_SEARCH_TIME`].
    async fn awaits_bootstrap(&self) -> bool {
        // Taken, so that any sign of a group restarts the search.
        let since = self.without_group_since.lock().take().unwrap_or_else(Instant::now);
        let may_exist = timeout(GROUP_QUERY_TIMEOUT, self.group_may_exist());
        if self.engine.backlog.is_hung() || may_exist.await.unwrap_or(true) {
            return false;
        }

        *self.without_group_since.lock() = Some(since);
        since.elapsed() >= GROUP_SEARCH_TIME
    }

    /// Whether a voter has a Raft membership, or could have one without this node seeing it.
    async fn group_may_exist(&self) -> bool {
        let node = &self.engine.node;
        let membership = node.membership();
        let sees_cluster = membership.is_synced() && !membership.is_isolated();
        if !sees_cluster || self.engine.raft.is_initialized().await.unwrap_or(true) {
            return true;
        }

        let client = VoterExchangeClient::new(node);
        for voter in node.cluster().instances(SERVICE).into_iter().filter(|voter| !voter.local) {
            let info = client.describe().to(voter.node).no_wait().await;
            if !info.is_ok_and(|info| info.voters.is_empty()) {
                return true;
            }
        }

        // A lost voter may be running behind a partition.
        let departures = node.cluster().history().await.departures;
        departures.iter().any(|node| node.was_voter && !node.has_left && !node.is_forgotten)
    }
}
