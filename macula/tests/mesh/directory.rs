//! The directories of real nodes converge after random faults.

use std::net::SocketAddr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::*;

const NODES: usize = 4;
/// Covers several attempts to contact members that were declared dead.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(85);

fn addr(index: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, index as u8 + 1], 1))
}

async fn converges(seed: u64) {
    let site = Site::new();
    let network = MemoryNetwork::new(seed);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut nodes = Vec::new();
    for index in 0..NODES {
        let builder = site.builder(&format!("n{index}")).memory(network.clone(), addr(index));
        nodes.push(builder.seed(addr(0).to_string()).start().await.unwrap());
    }
    for step in 0..20 {
        let index = rng.random_range(0..NODES);
        let other = (index + rng.random_range(1..NODES)) % NODES;
        match rng.random_range(0..6) {
            0 => network.heal(),
            1 => network.loss(rng.random_range(0.0..0.25)),
            _ => network.partition(addr(index), addr(other)),
        }
        nodes[index].set_topology(Some([step; 8])).unwrap();
        sleep(Duration::from_millis(rng.random_range(10..6000))).await;
    }
    network.heal();
    network.loss(0.0);

    let is_current = |node: &Mesh| {
        node.view().nodes().len() == NODES
            && nodes.iter().all(|owner| node.record(&owner.id()) == owner.record(&owner.id()))
    };
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    while !nodes.iter().all(is_current) {
        assert!(Instant::now() < deadline, "a directory is stale; reproduce with SEED={seed}");
        sleep(Duration::from_secs(1)).await;
    }
    for node in nodes {
        node.shutdown(Duration::ZERO).await;
    }
}

#[tokio::test(start_paused = true)]
async fn records_that_change_during_partitions_and_loss_reach_all_nodes() {
    let number = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let count = number("SIM_SEEDS").unwrap_or(test_support::by_profile(2, 2, 200));
    for seed in number("SEED").map_or(0..count, |seed| seed..seed + 1) {
        converges(seed).await;
    }
}
