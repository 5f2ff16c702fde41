//! Lets the node of a voter be ready only when the voter votes again: a voter that is restarted while another one is still
//! away would end all locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nebula::plugin::{Host, Plugin};
use nebula::{Node, Service, ServiceError, api, plugin, service};

use crate::engine::VoterEngine;
use crate::exchange::listed_voters;

/// A service that only this node can call. A node is ready when all its services accept calls.
#[service(name = "nebula.voter")]
trait LocalVoter {
    /// Whether the voter has voted since its start.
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
pub(crate) async fn announce(engine: &Arc<VoterEngine>, node: &Node) -> Result<(), ServiceError> {
    let votes = VotesAgain { engine: Arc::clone(engine), has_voted: AtomicBool::new(false) };
    node.serve(Service::new(ReadinessService).plugin(votes)).await.map(drop)
}

struct VotesAgain {
    engine: Arc<VoterEngine>,
    /// A node stays ready when the leader is lost later: all nodes of voters would be away at the same time.
    has_voted: AtomicBool,
}

#[plugin]
impl Plugin for VotesAgain {
    async fn ready(&self, _: &Host) -> Result<(), String> {
        let engine = &self.engine;
        if self.has_voted.load(Ordering::Relaxed) || engine.hears_leader() {
            self.has_voted.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let voters = engine.voters();
        if !voters.contains_key(&engine.id) {
            // It waits for the others or for `set_voters`, which may wait for this node.
            return Ok(());
        }
        if engine.node.mesh().view().is_complete() {
            let listed = listed_voters(&engine.node);
            let reached = voters.keys().filter(|id| listed.contains_key(id)).count();
            if reached <= voters.len() / 2 {
                // The next ones may be started only when this node is ready.
                return Ok(());
            }
        }
        match cfg!(mutant = "node_is_ready_before_its_voter") {
            true => Ok(()),
            false => Err("the voter on this node does not vote yet".to_owned()),
        }
    }
}
