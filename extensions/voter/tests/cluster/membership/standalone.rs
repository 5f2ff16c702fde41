//! Nodes that stop waiting for their seeds form neither a Raft group nor a majority.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::prelude::*;
use nebula_voter::Voter;
use tokio::time::{sleep, timeout};

const NAMES: [&str; 3] = ["a", "b", "c"];

#[service(global)]
trait Replica {
    #[api]
    async fn write(&self);
}

struct Store;

impl Replica for Store {
    async fn write(&self) {}
}

#[tokio::test(start_paused = true)]
async fn partitioned_seeds_have_no_majority_and_grant_no_lock_until_they_merge() {
    let network = MemoryNetwork::new(1);
    let addrs = [1, 2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 9443)));
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        network.partition(addrs[one], addrs[other]);
    }
    let mut nodes = Vec::new();
    let mut voters = Vec::new();
    for (name, addr) in NAMES.into_iter().zip(addrs) {
        let builder = Node::builder(name).cookie("of this test").memory(network.clone(), addr);
        let builder = addrs.iter().fold(builder, |builder, seed| builder.seed(seed.to_string()));
        let builder = builder.replicas(3).bootstrap_timeout(Duration::ZERO);
        let node = builder.serve(Store).start().await.unwrap();
        voters.push(Voter::in_memory().among(NAMES).start_on(&node).await.unwrap());
        nodes.push(node);
    }
    for node in &nodes {
        assert!(node.mesh().has_joined() && node.mesh().is_standalone());
        let replicas = ReplicaClient::new(node);
        replicas.write().await.unwrap();
        assert!(replicas.write().quorum(majority()).await.is_err());
        assert!(node.lock("leader").timeout(Duration::from_secs(10)).await.is_err());
    }

    network.heal();
    for voter in &voters {
        voter.ready(Duration::from_secs(60)).await.unwrap();
    }
    let _held = nodes[0].lock("leader").await.unwrap();
    for node in &nodes[1..] {
        assert!(ReplicaClient::new(node).write().quorum(majority()).await.is_ok());
        assert!(node.lock("leader").timeout(Duration::from_secs(1)).await.is_err());
    }
}

/// An orchestrator starts the next replica as soon as the previous one is ready.
#[tokio::test(start_paused = true)]
async fn replicas_that_join_a_standalone_node_have_no_majority_until_they_are_most_seeds() {
    let network = MemoryNetwork::new(1);
    let addr = |host: u8| SocketAddr::from(([10, 0, 0, host], 9443));
    let builder = |host: u8| {
        let node = Node::builder(format!("n{host}")).cookie("of this test");
        let node = node.memory(network.clone(), addr(host)).join_timeout(Duration::from_secs(60));
        let node = node.bootstrap_timeout(Duration::from_secs(5));
        (1..=5).fold(node, |node, seed| node.seed(addr(seed).to_string()))
    };
    let mut nodes = Vec::new();
    for host in [1, 2] {
        nodes.push(builder(host).replicas(3).serve(Store).start().await.unwrap());
    }
    nodes.push(builder(8).start().await.unwrap());
    nodes.push(builder(9).hidden(true).start().await.unwrap());
    for node in &nodes {
        let replicas = ReplicaClient::new(node);
        replicas.write().wait_for_provider().quorum(at_least(2)).await.unwrap();
        let error = replicas.write().quorum(majority()).await.unwrap_err();
        assert_matches!(error, QuorumError::NoTarget(_), "{}: {error}", node.name());
        assert!(error.to_string().contains("most of its seeds"), "{error}");
    }

    nodes.push(builder(3).replicas(3).serve(Store).start().await.unwrap());
    for node in &nodes {
        let has_found_seeds = async {
            while node.mesh().is_isolated() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(10), has_found_seeds).await.unwrap();
        ReplicaClient::new(node).write().wait_for_provider().quorum(majority()).await.unwrap();
    }
}
