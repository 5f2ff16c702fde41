//! Readiness gate: a voter's node becomes ready only when the voter is voting again.
//!
//! Restarting a voter while another is still down would cause all locks to be lost. With the node's
//! option `strict_readiness`, the gate also closes for a voter that is broken.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nebula::plugin::{Host, Plugin};
use nebula::{Node, Service, ServiceError, api, plugin, service};

use crate::engine::VoterEngine;
use crate::exchange::discovered_voters;
use crate::writer::WriteBacklog;

/// Local-only service that gates readiness: a node is ready when all its services accept calls.
#[service(name = "nebula.voter")]
trait LocalVoter {
    /// Whether the voter has voted since it started.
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
    backlog: WriteBacklog,
    node: &Node,
) -> Result<(), ServiceError> {
    let gate =
        ReadinessGate { engine: Arc::clone(engine), backlog, has_voted: AtomicBool::new(false) };
    node.serve(Service::new(ReadinessService).plugin(gate)).await.map(drop)
}

struct ReadinessGate {
    engine: Arc<VoterEngine>,
    backlog: WriteBacklog,
    /// Keeps the node ready if the leader is lost later. Otherwise, all voter nodes would become
    /// unready at the same time.
    has_voted: AtomicBool,
}

const NOT_VOTING: &str = "the local voter is not voting yet";

#[plugin]
impl Plugin for ReadinessGate {
    async fn ready(&self, _: &Host) -> Result<(), String> {
        let has_contact = self.engine.has_leader_contact();
        let has_voted = self.has_voted.fetch_or(has_contact, Ordering::Relaxed) || has_contact;
        if self.engine.node.behavior().readiness_requires_voter {
            self.check_strictly(has_voted)
        } else if has_voted {
            Ok(())
        } else {
            self.check_starting()
        }
    }
}

impl ReadinessGate {
    /// Succeeds only with evidence that the voter works, or that no majority counts on it.
    fn check_strictly(&self, has_voted: bool) -> Result<(), String> {
        let engine = &self.engine;
        if let Some(reason) = engine.failure.get() {
            return Err(format!("the local voter has stopped voting: {reason}"));
        }
        if engine.is_spare.load(Ordering::Acquire) {
            return Ok(());
        }
        if let Some(reason) = engine.unavailable_reason.borrow().clone() {
            return Err(reason);
        }
        if self.backlog.is_hung() {
            return Err("the disk of the local voter is hung".to_owned());
        }
        has_voted.then_some(()).ok_or_else(|| NOT_VOTING.to_owned())
    }

    /// Fails only if a voter that has not voted yet could, so that no start order can deadlock.
    fn check_starting(&self) -> Result<(), String> {
        let engine = &self.engine;
        let voters = engine.voters();
        if !voters.contains_key(&engine.id) {
            // This voter is waiting for the other voters or for `set_voters`, which may be waiting
            // for this node.
            return Ok(());
        }
        if engine.node.mesh().view().is_complete() {
            let discovered = discovered_voters(&engine.node);
            let reachable = voters.keys().filter(|id| discovered.contains_key(id)).count();
            if reachable <= voters.len() / 2 {
                // The rollout may not start the remaining voters until this node is ready.
                return Ok(());
            }
        }
        Err(NOT_VOTING.to_owned())
    }
}
