//! The readiness of a voter's node.

use std::sync::atomic::Ordering;

use nebula::testing::{self, Cluster, TestNode, ms};
use tokio::time::{sleep, timeout};

use crate::tests::forgetful_disk::SimulatedDisk;
use crate::tests::power_loss::{NAMES, SECOND, SimulatedVoter};

/// Runs `test` with one of three ready voters, and the other two.
fn run(test: impl AsyncFnOnce(&mut Cluster, SimulatedVoter, &[SimulatedVoter])) {
    testing::run(1, async |mut cluster| {
        let mut voters = Vec::new();
        for name in NAMES {
            let node = cluster.node(name).start().await;
            voters.push(SimulatedVoter::start(node, SimulatedDisk::default()).await);
        }
        for voter in &voters {
            voter.running.ready(30 * SECOND).await.unwrap();
        }
        sleep(3 * SECOND).await;
        assert!(voters.iter().all(|voter| is_ready(&voter.node)));
        let voter = voters.pop().unwrap();
        let test = test(&mut cluster, voter, &voters);
        timeout(600 * SECOND, test).await.expect("test timed out");
    });
}

fn is_ready(node: &TestNode) -> bool {
    node.mesh().has_joined() && node.local_services().iter().all(|service| service.accepts_calls())
}

/// Whether any probe succeeds within 15 s, since one success lets a rollout continue.
async fn becomes_ready(node: &TestNode) -> bool {
    let probe = async {
        while !is_ready(node) {
            sleep(ms(20)).await;
        }
    };
    timeout(15 * SECOND, probe).await.is_ok()
}

#[test]
fn voter_that_has_stopped_is_unready() {
    run(async |_, voter, others| {
        voter.disk.fail_syncs();
        others[0].node.lock("write").timeout(30 * SECOND).await.unwrap().release().await;
        sleep(5 * SECOND).await;
        assert!(!is_ready(&voter.node));
        assert!(others.iter().all(|voter| is_ready(&voter.node)));
    });
}

#[test]
fn voter_with_a_hung_disk_is_unready_until_the_disk_recovers() {
    run(async |_, voter, others| {
        voter.disk.hangs().store(true, Ordering::Relaxed);
        others[0].node.lock("write").timeout(30 * SECOND).await.unwrap().release().await;
        sleep(15 * SECOND).await;
        assert!(!is_ready(&voter.node));
        voter.disk.hangs().store(false, Ordering::Relaxed);
        assert!(becomes_ready(&voter.node).await);
    });
}

#[test]
fn voter_that_has_lost_its_data_is_unready_until_it_is_replaced() {
    run(async |cluster, voter, others| {
        voter.node.shutdown().await.unwrap();
        let node = cluster.restart(&voter.node).await;
        let voter = SimulatedVoter::start(node, SimulatedDisk::default()).await;
        assert!(!becomes_ready(&voter.node).await);
        others[0].running.replace(NAMES[2], NAMES[2]).await.unwrap();
        assert!(becomes_ready(&voter.node).await);
    });
}

#[test]
fn restarted_voter_without_a_majority_is_unready() {
    run(async |cluster, voter, others| {
        let web = cluster.node("web").start().await;
        voter.node.shutdown().await.unwrap();
        for other in others {
            other.node.shutdown().await.unwrap();
        }
        let node = cluster.restart(&voter.node).await;
        let voter = SimulatedVoter::start(node, voter.disk.restarted()).await;
        assert!(!becomes_ready(&voter.node).await);
        let node = cluster.restart(&others[0].node).await;
        let second = SimulatedVoter::start(node, others[0].disk.restarted()).await;
        assert!(becomes_ready(&voter.node).await && becomes_ready(&second.node).await);
        web.lock("write").timeout(30 * SECOND).await.unwrap().release().await;
    });
}

#[test]
fn working_voter_stays_ready_without_a_leader_and_a_spare_voter_is_ready() {
    run(async |cluster, voter, others| {
        let node = cluster.node("db-4").start().await;
        let names = [NAMES[0], NAMES[1], "db-4"];
        let spare = SimulatedVoter::start_among(node, SimulatedDisk::default(), names).await;
        assert!(becomes_ready(&spare.node).await);
        others.iter().for_each(|other| cluster.kill(&other.node));
        sleep(15 * SECOND).await;
        assert!(is_ready(&voter.node));
    });
}

#[test]
fn rollout_passes_voters_that_await_the_bootstrap() {
    testing::run(1, async |mut cluster| {
        let mut voters = Vec::new();
        // The order of a StatefulSet, which waits for each pod before it corrects the next.
        for name in NAMES.into_iter().rev() {
            let node = cluster.node(name).start().await;
            let voter = SimulatedVoter::start(node, SimulatedDisk::default()).await;
            assert!(becomes_ready(&voter.node).await);
            voters.push(voter);
        }
        voters[0].node.lock("write").timeout(30 * SECOND).await.unwrap().release().await;
    });
}

#[test]
fn voter_that_has_lost_its_data_is_unready_while_the_others_are_unresponsive() {
    run(async |cluster, voter, others| {
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        voter.node.shutdown().await.unwrap();
        others.iter().for_each(|other| cluster.pause(&other.node));
        sleep(60 * SECOND).await;
        let seed = web.local_addr().to_string();
        let node = cluster.node(NAMES[2]).with(|it| it.seed(seed));
        let voter = SimulatedVoter::start(node.start().await, SimulatedDisk::default()).await;
        sleep(60 * SECOND).await;
        assert!(voter.node.mesh().has_joined() && !voter.node.mesh().is_isolated());
        assert!(!becomes_ready(&voter.node).await);
    });
}
