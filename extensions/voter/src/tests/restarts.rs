//! Rolling restarts of voters, in virtual time and with simulated disk latency.

use nebula::testing::{self, Cluster, TestNode, ms};
use tokio::time::{Instant, sleep, timeout};

use crate::Voter;
use crate::journal::earlier_copy;
use crate::state_machine::table::Command;
use crate::tests::forgetful_disk::SimulatedDisk;
use crate::tests::power_loss::{NAMES, SECOND, SimulatedVoter};

const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

fn run(seed: u64, test: impl AsyncFnOnce(Cluster)) {
    testing::run(seed, async |cluster| {
        timeout(600 * SECOND, test(cluster)).await.expect("test timed out");
    });
}

async fn start_voters(cluster: &mut Cluster) -> Vec<SimulatedVoter> {
    let mut voters = Vec::new();
    for name in NAMES {
        let node = cluster.node(name).start().await;
        voters.push(SimulatedVoter::start(node, SimulatedDisk::default()).await);
    }
    for voter in &voters {
        voter.running.ready(30 * SECOND).await.unwrap();
    }
    voters
}

fn is_ready(node: &TestNode) -> bool {
    node.mesh().has_joined() && node.local_services().iter().all(|service| service.accepts_calls())
}

/// Acquires and releases a lock. Its fencing token must be greater than `last`.
async fn take_lock(node: &TestNode, last: &mut u64) {
    let lock = node.lock("other").timeout(20 * SECOND).await.unwrap();
    assert!(lock.token().get() > *last, "{} after {last}", lock.token());
    *last = lock.token().get();
    lock.release().await;
}

#[test]
fn held_locks_stay_while_all_voters_are_restarted_in_any_order() {
    for (seed, order) in (300..).zip(ORDERS) {
        run(seed, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            let lock = web.lock("invoices").await.unwrap();
            let mut last = lock.token().get();
            for number in order {
                let SimulatedVoter { node, disk, running } = voters.remove(number);
                let leads = running.leads();
                let began = Instant::now();
                node.shutdown().await.unwrap();
                take_lock(&web, &mut last).await;
                // An election after a crash takes at least 1.5 s.
                assert!(began.elapsed() < SECOND, "{leads}, {:?}", began.elapsed());
                let node = cluster.restart(&node).await;
                let voter = SimulatedVoter::start(node, disk.restarted()).await;
                // Like a script that polls `/ready`.
                while !is_ready(&voter.node) {
                    sleep(ms(10)).await;
                }
                voter.running.ready(SECOND).await.unwrap();
                voters.insert(number, voter);
                assert!(lock.is_held());
            }
        });
    }
}

/// The voters crash one at a time, and resume from their files.
#[test]
#[ignore = "slow"]
fn locks_have_one_holder_while_voters_crash_in_any_order() {
    for (seed, order) in (310..).zip(ORDERS) {
        run(seed, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            let job = cluster.node("job").start().await;
            let mut lock = web.lock("invoices").await.unwrap();
            let mut last = lock.token().get();
            for number in order {
                let SimulatedVoter { node, disk, .. } = voters.remove(number);
                cluster.kill(&node);
                take_lock(&web, &mut last).await;
                let node = cluster.restart(&node).await;
                let voter = SimulatedVoter::start(node, disk.restarted()).await;
                voter.running.ready(20 * SECOND).await.unwrap();
                voters.insert(number, voter);
                sleep(3 * SECOND).await;
                take_lock(&job, &mut last).await;
                // The holder's lease may expire during an election.
                if let Some(next) = job.lock("invoices").try_now().await.unwrap() {
                    assert!(!lock.is_held() && next.token().get() > last);
                    last = next.token().get();
                    lock = next;
                }
            }

            // Each voter has crashed, so the leader has changed.
            for voter in &voters {
                let commands = voter.commands();
                let raises_token = |command| matches!(command, &Command::RaiseToken { .. });
                assert!(commands.iter().any(raises_token), "{commands:?}");
            }
        });
    }
}

/// The successor has just crashed, so it is still listed.
#[test]
fn held_locks_stay_after_a_failed_leadership_transfer() {
    for seed in 360..363 {
        run(seed, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            let lock = web.lock("invoices").await.unwrap();
            let leader = voters.iter().position(|voter| voter.running.leads()).unwrap();
            let (leader, successor) = (&voters[leader].running, &voters[(leader + 1) % 3]);

            cluster.kill(&successor.node);
            assert!(
                leader.engine.transfer_leadership(|id| id == successor.running.engine.id).await
            );

            web.lock("other").timeout(3 * SECOND).await.unwrap().release().await;
            sleep(10 * SECOND).await;
            assert!(lock.is_held());
        });
    }
}

#[test]
fn voter_has_the_name_of_the_node_to_which_its_directory_has_moved() {
    for (seed, new, tell) in [(340, "db-4", true), (341, "a", false), (342, "db-10", true)] {
        run(seed, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let SimulatedVoter { node, disk, .. } = voters.remove(1);
            node.shutdown().await.unwrap();
            let node = cluster.node(new).start().await;
            let mut names = [NAMES[0], new, NAMES[2]];
            names.sort();
            let disk = disk.restarted();
            let moved = SimulatedVoter::start_among(node, disk, names).await.running;
            sleep(5 * SECOND).await;
            if tell {
                voters[0].running.replace(NAMES[1], new).await.unwrap();
            }
            assert_eq!(voters[0].running.voters(), names);
            sleep(SECOND).await;
            assert_eq!(moved.voters(), names);
        });
    }
}

/// A removed voter learns of its removal even if it was offline at the time, and does not block its
/// node's readiness.
#[test]
fn voter_that_was_removed_knows_the_others() {
    for (seed, removes_leader, is_away) in
        [(350, false, false), (351, true, false), (352, false, true), (353, true, true)]
    {
        run(seed, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let removed = voters.iter().position(|voter| voter.running.leads() == removes_leader);
            let SimulatedVoter { node, disk, running } = voters.remove(removed.unwrap());
            let left = Vec::from_iter(NAMES.into_iter().filter(|name| *name != node.name()));
            if is_away {
                node.shutdown().await.unwrap();
                voters[0].running.set_voters(left.iter().copied()).await.unwrap();
            } else {
                running.set_voters(left.iter().copied()).await.unwrap();
                assert_eq!(running.voters(), left);
                node.shutdown().await.unwrap();
            }
            let node = cluster.restart(&node).await;
            let voter = SimulatedVoter::start(node, disk.restarted()).await;
            sleep(6 * SECOND).await;
            assert_eq!(voter.running.voters(), left);
            assert!(is_ready(&voter.node));
        });
    }
}

#[test]
#[ignore = "slow"]
fn fencing_tokens_increase_when_all_voters_have_older_files() {
    for (seed, part) in [(320, 0.5), (321, 0.7), (322, 0.95)] {
        run(seed, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            let mut last = 0;
            for _ in 0..3 {
                for _ in 0..50 {
                    take_lock(&web, &mut last).await;
                }
                for voter in &voters {
                    cluster.kill(&voter.node);
                }
                sleep(10 * SECOND).await;
                let mut restarted = Vec::new();
                for SimulatedVoter { node, disk, .. } in voters {
                    let file = disk.after_crash(0);
                    let copy = earlier_copy(&file, (file.len() as f64 * part) as usize);
                    let disk = SimulatedDisk::with(&copy);
                    let node = cluster.restart(&node).await;
                    restarted.push(SimulatedVoter::start(node, disk).await);
                }
                voters = restarted;
            }
            take_lock(&web, &mut last).await;
        });
    }
}

#[test]
fn request_for_a_lock_says_that_the_only_voter_has_stopped() {
    run(330, async |mut cluster| {
        let node = cluster.node("db-1").start().await;
        let voter = Voter::in_memory().start_on(&node).await.unwrap();
        let lock = node.lock("invoices").await.unwrap();
        // Simulates the effect of a disk error.
        voter.engine.raft.shutdown().await.unwrap();
        for seconds in [1, 3, 5, 12] {
            let error = node.lock("other").timeout(seconds * SECOND).await.unwrap_err();
            let error = error.to_string();
            assert!(error.contains("db-1 has stopped voting: raft stopped"), "{error}");
        }
        assert!(!lock.is_held());
    });
}
