//! Measures how soon all nodes detect that a node has left, and can call a node that has rejoined.
//! The clusters have ten nodes on a paused clock, with 10 ms links.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use e2e::{Figures, row};
use macula::MemberEvent;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use test_support::by_profile;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The probe interval, which is the unit of the time limits.
const T: Duration = Duration::from_secs(1);
const NODES: usize = 10;
const SEED: u64 = 5;

#[service(global)]
trait Lives {
    /// Returns the number of restarts of its node.
    #[api(idempotent)]
    async fn life(&self) -> u64;
}

struct Life(u64);

impl Lives for Life {
    async fn life(&self) -> u64 {
        self.0
    }
}

/// Starts ten nodes, each of which serves its own restart count.
async fn ten(cluster: &mut Cluster) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for n in 0..NODES {
        let lives = Arc::<AtomicU64>::default();
        let fresh = move || Life(lives.fetch_add(1, Ordering::Relaxed) + 1);
        nodes.push(cluster.node(format!("n{n}")).serve_fresh(fresh).start().await);
    }
    cluster.everywhere().delay(ms(10));
    cluster.settle().await;
    nodes
}

/// Runs an action, and returns the time until all other nodes have detected this node's departure.
async fn known_everywhere(
    nodes: &[TestNode],
    gone: &TestNode,
    act: impl Future<Output = ()>,
) -> Duration {
    let id = gone.id();
    let others = nodes.iter().filter(|node| node.id() != id);
    let told: JoinSet<_> = others
        .map(|node| {
            let mut events = node.mesh().watch_members();
            async move {
                while events.recv().await.expect("events") != MemberEvent::Down(id) {}
                Instant::now()
            }
        })
        .collect();
    let begun = Instant::now();
    act.await;
    let told = told.join_all().await;
    assert_eq!(told.len(), NODES - 1);
    told.into_iter().max().expect("others") - begun
}

/// Returns the time until all other nodes have received a reply from this incarnation of the node.
async fn usable_everywhere(nodes: &[TestNode], back: &TestNode, life: u64) -> Duration {
    let (begun, id) = (Instant::now(), back.id());
    let others = nodes.iter().filter(|node| node.id() != id);
    let answered: JoinSet<_> = others
        .map(|node| {
            let lives = LivesClient::new(node).with(|o| o.timeout(T / 4));
            async move {
                while lives.life().to(id).await != Ok(life) {
                    sleep(ms(10)).await;
                }
                Instant::now()
            }
        })
        .collect();
    answered.join_all().await.into_iter().max().expect("others") - begun
}

#[tokio::test(start_paused = true)]
async fn all_nodes_know_within_two_periods_that_a_node_has_left() {
    let rounds = by_profile(7, 7, 100);
    let mut cluster = Cluster::new(SEED);
    let mut nodes = ten(&mut cluster).await;
    let mut times = Vec::new();
    for round in 0..rounds as usize {
        let leaving = nodes[round % NODES].clone();
        let leave =
            async { cluster.shutdown(&leaving).await.expect("no call should be in flight") };
        times.push(known_everywhere(&nodes, &leaving, leave).await);
        nodes[round % NODES] = cluster.restart(&leaving).await;
        cluster.settle().await;
    }
    let times = Figures::of(times);
    let sample = format!("{rounds} departures from a cluster of {NODES} (seed {SEED})");
    row("all nodes learn of a graceful shutdown", "≤ 2 T = 2 s", &times, sample);
    assert!(times.longest() <= 2 * T, "{times}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_nodes_can_call_a_restarted_node_within_three_periods() {
    let rounds = by_profile(7, 7, 100);
    let mut cluster = Cluster::new(SEED + 1);
    let mut nodes = ten(&mut cluster).await;
    let mut lives = [1; NODES];
    let mut times = Vec::new();
    for round in 0..rounds as usize {
        let (place, victim) = (round % NODES, nodes[round % NODES].clone());
        cluster.kill(&victim);
        // Vary the downtime, so that the node restarts before the crash is noticed, while it is
        // suspected, or after it is declared dead.
        sleep(T.mul_f64([0.0, 0.7, 1.6, 3.0, 4.5, 6.0, 20.0][round % 7])).await;
        lives[place] += 1;
        let begun = Instant::now();
        let back = cluster.restart(&victim).await;
        let started = begun.elapsed();
        let usable = usable_everywhere(&nodes, &back, lives[place]).await;
        times.push(started + usable);
        nodes[place] = back;
        // The old incarnation must never reappear on any node.
        let incarnation =
            nodes[place].mesh().record(&victim.id()).expect("the local record").incarnation;
        for _ in 0..20 {
            sleep(T).await;
            for node in &nodes {
                let record = node.mesh().record(&victim.id()).expect("a member");
                assert!(record.incarnation >= incarnation, "an old incarnation has reappeared");
            }
        }
        cluster.settle().await;
    }
    let times = Figures::of(times);
    let sample = format!("{rounds} crashes in a cluster of {NODES} (seed {})", SEED + 1);
    row("a node restarted with its key is usable by all", "≤ 3 T = 3 s", &times, sample);
    assert!(times.longest() <= 3 * T, "{times}");
}
