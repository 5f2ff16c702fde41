//! Starts Raft on a node, and serves `Store` while the node is the leader.

use std::collections::BTreeSet;

use nebula::{Error, Node, Service, ServiceHandle};
use openraft::rt::WatchReceiver;
use openraft::{Config, SnapshotPolicy};

use crate::Raft;
use crate::log::Log;
use crate::machine::Machine;
use crate::network::{Network, RaftRpcClient, RaftServer};

/// The full name of the node of replica `id`. `to` would not match it with an `@host` suffix.
pub fn node_name(id: u64) -> String {
    format!("kv-{id}")
}

#[derive(Clone)]
pub struct Replica {
    pub raft: Raft,
    pub machine: Machine,
}

impl Replica {
    /// Starts the replica `id`, which is 1, 2 or 3.
    pub async fn start(node: &Node, id: u64) -> nebula::Result<Self> {
        let config = Config {
            heartbeat_interval: 100,
            election_timeout_min: 500,
            election_timeout_max: 1000,
            install_snapshot_timeout: 10_000,
            // Compact early, so that a short run needs snapshots.
            snapshot_policy: SnapshotPolicy::LogsSinceLast(100),
            max_in_snapshot_log_to_keep: 10,
            ..Config::default()
        };
        let network = Network(RaftRpcClient::new(node));
        let machine = Machine::default();
        let raft = Raft::new(id, config.into(), network, Log::default(), machine.clone()).await;
        let replica = Self { raft: raft.map_err(Error::new)?, machine };
        // Initialize before serving, because `initialize` fails once a peer has sent a vote.
        replica.raft.initialize(BTreeSet::from([1, 2, 3])).await.map_err(Error::new)?;

        node.serve(RaftServer(replica.raft.clone())).await?;
        let store = node.serve(Service::new(replica.clone()).paused()).await?;
        tokio::spawn(follow_role(replica.raft.clone(), store));
        Ok(replica)
    }
}

/// Runs until Raft or the node stops.
async fn follow_role(raft: Raft, store: ServiceHandle) -> nebula::Result<()> {
    let mut role = raft.server_metrics();
    loop {
        let is_leader = role.borrow_and_update().state.is_leader();
        if is_leader {
            store.activate("leader").await?;
        } else {
            store.pause("follower").await?;
        }
        if role.changed().await.is_err() {
            return Ok(store.pause("Raft stopped").await?);
        }
    }
}
