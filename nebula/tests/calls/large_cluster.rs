//! Unicast calls in a large cluster, where each call examines only a few nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::prelude::*;
use tokio::task::JoinSet;
use tokio::time::sleep;

const SERVERS: u8 = 20;

/// The service of all nodes.
#[service(global)]
pub(crate) trait Count {
    /// Increments the counter. It must not run twice for one call.
    #[api]
    async fn more(&self) -> u64;

    /// Increments the counter after a second.
    #[api(idempotent)]
    async fn later(&self) -> u64;
}

#[derive(Clone, Debug, Default)]
struct Counter(Arc<AtomicU64>);

impl Count for Counter {
    async fn more(&self) -> u64 {
        self.0.fetch_add(1, SeqCst) + 1
    }

    async fn later(&self) -> u64 {
        sleep(Duration::from_secs(1)).await;
        self.more().await
    }
}

/// Starts a client and many servers.
async fn cluster() -> (Node, Vec<(Node, Counter)>) {
    cluster_on(&MemoryNetwork::new(1)).await
}

async fn cluster_on(network: &MemoryNetwork) -> (Node, Vec<(Node, Counter)>) {
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let builder = |n: u8| {
        let builder = Node::builder(format!("n{n:02}")).cookie("of these tests");
        builder.memory(network.clone(), addr(n))
    };
    let web = builder(0).start().await.unwrap();
    let mut servers = Vec::new();
    for n in 1..=SERVERS {
        let counter = Counter::default();
        let builder = builder(n).seed(addr(0).to_string()).serve(counter.clone());
        servers.push((builder.start().await.unwrap(), counter));
    }
    let known = || CountClient::new(&web).more().available_nodes().len();
    while known() != servers.len() {
        sleep(Duration::from_millis(20)).await;
    }
    (web, servers)
}

#[tokio::test(start_paused = true)]
async fn calls_are_spread_over_all_nodes() {
    let (web, servers) = cluster().await;
    let client = CountClient::new(&web);
    for policy in [Policy::LocalFirst, Policy::LeastLoaded, Policy::Random] {
        servers.iter().for_each(|(_, counter)| counter.0.store(0, SeqCst));
        for _ in 0..40 * u64::from(SERVERS) {
            client.more().policy(policy).await.unwrap();
        }
        let shares: Vec<_> = servers.iter().map(|(_, counter)| counter.0.load(SeqCst)).collect();
        // The tolerance is six standard deviations of a uniform random choice.
        assert!(shares.iter().all(|share| share.abs_diff(40) < 38), "{policy}: {shares:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_finds_the_last_node_that_accepts_calls() {
    let (web, servers) = cluster().await;
    let client = CountClient::new(&web);
    let (last, counter) = &servers[7];
    // The new state has not reached the client when the call is made.
    for (node, _) in servers.iter().filter(|(node, _)| node.id() != last.id()) {
        node.mesh().drain();
    }
    assert_eq!(client.more().available_nodes().len(), servers.len());
    client.more().await.unwrap();
    assert_eq!(counter.0.load(SeqCst), 1);
}

/// A call may crash the node that runs it, so it is attempted on at most two nodes. Nodes that died
/// before receiving the call do not count toward that limit.
#[tokio::test(start_paused = true)]
async fn idempotent_calls_find_the_last_node_when_all_others_are_lost_simultaneously() {
    let network = MemoryNetwork::new(1);
    let (web, servers) = cluster_on(&network).await;
    let client = CountClient::new(&web);
    let calls: JoinSet<_> = (0..8)
        .map(|_| {
            let client = client.clone();
            async move { client.later().timeout(Duration::from_secs(20)).await }
        })
        .collect();
    sleep(Duration::from_millis(100)).await;
    let (last, counter) = &servers[7];
    for (node, _) in servers.iter().filter(|(node, _)| node.id() != last.id()) {
        network.partition(web.local_addr(), node.local_addr());
    }
    let ended = calls.join_all().await;
    assert!(ended.iter().all(Result::is_ok), "{ended:?}");
    assert_eq!(counter.0.load(SeqCst), 8);
}
