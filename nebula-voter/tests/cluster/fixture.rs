//! Three in-memory Raft voters, for tests in virtual time.

use std::time::Duration;

use nebula::testing::{self, Cluster, TestNode};
use nebula_voter::{RunningVoter, Voter};
use tokio::time::timeout;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];

/// Runs a test in virtual time with a timeout, since a stuck test would otherwise run forever.
pub(crate) fn run(seed: u64, test: impl AsyncFnOnce(Cluster)) {
    let limit = Duration::from_secs(600);
    testing::run(seed, async |cluster| {
        timeout(limit, test(cluster)).await.expect("test timed out")
    });
}

/// Starts the voters, and waits until they grant locks.
pub(crate) async fn start_voters(cluster: &mut Cluster) -> Vec<(TestNode, RunningVoter)> {
    let mut voters = Vec::new();
    for name in NAMES {
        let node = cluster.node(name).start().await;
        let voter = Voter::in_memory().among(NAMES).start_on(&node).await.unwrap();
        voters.push((node, voter));
    }
    for (_, voter) in &voters {
        voter.ready(30 * SECOND).await.unwrap();
    }
    voters
}
