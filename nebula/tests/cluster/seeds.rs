//! Majorities in a cluster that starts cold while some of its seeds are retired.

use std::net::SocketAddr;
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::prelude::*;
use tokio::time::sleep;

#[service(global)]
trait Replica {
    #[api]
    async fn write(&self);
}

struct Store;

impl Replica for Store {
    async fn write(&self) {}
}

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 9443))
}

/// Starts each replica when the previous one is ready, as an orchestrator does.
async fn start(network: &MemoryNetwork, hosts: &[u8], seeds: &[u8]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for host in hosts {
        let node = Node::builder(format!("n{host}")).cookie("of this test");
        // These replicas fill their count, so only their isolation can block a majority.
        let node = node.replicas(hosts.len().try_into().unwrap());
        let node = node.bootstrap_timeout(Duration::from_secs(10));
        let node = node.memory(network.clone(), addr(*host)).join_timeout(Duration::from_secs(60));
        let node = seeds.iter().fold(node, |node, seed| node.seed(addr(*seed).to_string()));
        nodes.push(node.serve(Store).start().await.unwrap());
    }
    sleep(Duration::from_secs(5)).await;
    nodes
}

async fn count_majorities(nodes: &[Node]) -> usize {
    let mut count = 0;
    for node in nodes {
        count += usize::from(ReplicaClient::new(node).write().quorum(majority()).await.is_ok());
    }
    count
}

#[tokio::test(start_paused = true)]
async fn unresponsive_seeds_block_majorities_unless_half_respond_including_the_first() {
    for (seeds, expected) in [(&[5, 9][..], 3), (&[1, 5], 0), (&[5, 8, 9], 0)] {
        let nodes = start(&MemoryNetwork::new(1), &[5, 6, 7], seeds).await;
        assert_eq!(count_majorities(&nodes).await, expected, "{seeds:?}");
        sleep(Duration::from_secs(120)).await;
        assert_eq!(count_majorities(&nodes).await, expected, "time must not matter: {seeds:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_half_of_the_seeds_has_a_majority_in_a_short_partition() {
    let network = MemoryNetwork::new(1);
    for (one, other) in [(1, 2), (1, 4), (3, 2), (3, 4)] {
        network.partition(addr(one), addr(other));
    }
    let (odd, even) =
        tokio::join!(start(&network, &[1, 3], &[1, 2]), start(&network, &[2, 4], &[2, 1]));
    sleep(Duration::from_secs(60)).await;
    assert_eq!((count_majorities(&odd).await, count_majorities(&even).await), (2, 0));
}
