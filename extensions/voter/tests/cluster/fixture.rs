//! Raft voters, for tests in virtual time.

use std::path::Path;
use std::time::Duration;

use nebula::testing::{self, Cluster, TestNode};
use nebula_voter::{RunningVoter, Voter, Voters};
use tokio::time::timeout;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];
pub(crate) const FIVE: [&str; 5] = ["db-1", "db-2", "db-3", "db-4", "db-5"];

/// Runs a test in virtual time with a timeout, since a stuck test would otherwise run forever.
pub(crate) fn run(seed: u64, test: impl AsyncFnOnce(Cluster)) {
    let limit = Duration::from_secs(600);
    testing::run(seed, async |cluster| {
        timeout(limit, test(cluster)).await.expect("test timed out")
    });
}

/// Starts the voters, and waits until they grant locks.
pub(crate) async fn start_voters(cluster: &mut Cluster) -> Vec<(TestNode, RunningVoter)> {
    start_group(cluster, &NAMES, None).await
}

/// The same under other names, and optionally with a subdirectory of `data` for each voter.
pub(crate) async fn start_group(
    cluster: &mut Cluster,
    names: &[&str],
    data: Option<&Path>,
) -> Vec<(TestNode, RunningVoter)> {
    let mut voters = Vec::new();
    for name in names {
        let node = cluster.node(*name).with(|node| node.arbiter("voters")).start().await;
        let voter = data.map_or_else(Voter::in_memory, |data| Voter::new(data.join(name)));
        let voter = voter.among(names.iter().copied()).start_on(&node).await.unwrap();
        voters.push((node, voter));
    }
    for (_, voter) in &voters {
        voter.ready(30 * SECOND).await.unwrap();
    }
    voters
}

/// Crashes a node, and starts it again with the voter in its subdirectory of `data`.
pub(crate) async fn restart_voter(
    cluster: &Cluster,
    node: &TestNode,
    data: &Path,
) -> (TestNode, RunningVoter) {
    cluster.kill(node);
    // The voter closes its file a moment later.
    tokio::time::sleep(SECOND).await;
    let node = cluster.restart(node).await;
    let voter = Voter::new(data.join(node.name())).among([node.name()]).start_on(&node).await;
    (node, voter.unwrap())
}

/// The position of the leader.
pub(crate) fn leader_of(voters: &[(TestNode, RunningVoter)]) -> usize {
    voters.iter().position(|(_, voter)| voter.leads()).unwrap()
}

/// The names of the voters that are voting, as `node` sees them.
pub(crate) async fn voting(node: &TestNode) -> Vec<String> {
    let status = Voters::of(node).status().await.into_iter();
    status.filter(|voter| voter.state.votes()).map(|voter| voter.name).collect()
}
