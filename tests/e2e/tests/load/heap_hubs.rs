//! Leaves that reconnect leak no memory on their hubs. The heap is that of the whole process, so
//! this also covers the leaves and a member that calls and watches them.

use std::time::Duration;

use futures_util::StreamExt as _;
use nebula::Selector;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use test_support::env_number;
use tokio::time::{sleep, timeout};

use crate::heap_churn::in_use;

const LEAVES: u64 = 100;
/// The leaves that restart with a new key in each round. The others only move.
const RESTARTS: usize = 20;
/// Longer than a hub keeps a dead connection.
const QUIET_TIME: Duration = Duration::from_secs(90);
/// One id per restart would be 320 KiB in half of a full run.
const NOISE: isize = 128 << 10;

#[service(leaves)]
trait Meter {
    #[api]
    async fn read(&self);
}

#[derive(Clone)]
struct Device;

impl Meter for Device {
    async fn read(&self) {}
}

async fn move_all(leaves: &[TestNode], [from, to]: &[TestNode; 2]) {
    to.mesh().accept_leaves();
    from.mesh().redirect_leaves(Duration::ZERO);
    let moved = async {
        while leaves.iter().any(|leaf| leaf.mesh().hub() != Some(to.id())) {
            sleep(ms(100)).await;
        }
    };
    timeout(QUIET_TIME, moved).await.expect("the leaves have not moved");
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: 100,000 reconnections, or as many as RECONNECTIONS says"]
async fn nightly_hub_memory_is_flat_while_leaves_reconnect() {
    test_support::isolate!();
    let per_round = LEAVES + RESTARTS as u64;
    let rounds = env_number("RECONNECTIONS").unwrap_or(100_000).div_ceil(4 * per_round);
    let mut cluster = Cluster::new(1);
    cluster.constant_samples();
    let mut hubs = [
        cluster.node("hub-a").tag("nebula.hub").start().await,
        cluster.node("hub-b").tag("nebula.hub").start().await,
    ];
    let mut leaves = Vec::new();
    for number in 0..LEAVES {
        leaves.push(cluster.node(format!("meter-{number}")).serve(Device).start().await);
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    tokio::spawn(web.cluster().watch_leaves(Selector::any()).unwrap().count());
    let meter = MeterClient::new(&web);
    move_all(&leaves, &hubs).await;

    let mut heap = Vec::new();
    for quarter in 1..=4 {
        for _ in 0..rounds {
            for (number, leaf) in leaves[..RESTARTS].iter_mut().enumerate() {
                meter.read().to(leaf.id()).await.unwrap();
                if number % 2 == 0 {
                    cluster.shutdown(leaf).await.unwrap();
                }
                *leaf = cluster.restart_as_new(leaf).await;
            }
            hubs.reverse();
            move_all(&leaves, &hubs).await;
        }
        sleep(QUIET_TIME).await;
        assert_eq!(hubs.each_ref().map(|hub| hub.mesh().leaf_count().0), [0, leaves.len()]);
        heap.push(in_use());
        println!("{} reconnections: {} KiB", quarter * rounds * per_round, in_use() >> 10);
    }
    // Bounded tables fill up in the first half.
    assert!(heap[3] - heap[1] < NOISE, "{heap:?}");
}
