//! Idle connections are closed gracefully, and reopened on demand.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use macula::{Limits, MemberEvent, MemoryNetwork};
use nebula::prelude::*;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The service that every node serves.
#[service(global)]
pub(crate) trait Count {
    /// Increments the counter. It must not run twice for one call.
    #[api]
    async fn more(&self) -> u64;
}

#[derive(Clone, Debug, Default)]
struct Counter(Arc<AtomicU64>);

impl Count for Counter {
    async fn more(&self) -> u64 {
        self.0.fetch_add(1, SeqCst) + 1
    }
}

/// The minimum idle timeout of a connection.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts nodes that keep at most `kept` connections. Each node counts its calls.
async fn cluster(network: &MemoryNetwork, nodes: u8, kept: usize) -> Vec<(Node, Counter)> {
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let mut limits = Limits::default();
    (limits.kept_connections, limits.unused_connection_time) = (kept, MIN_IDLE_TIMEOUT);
    let mut all = Vec::new();
    for n in 0..nodes {
        let (builder, counter) = (Node::builder(format!("n{n}")), Counter::default());
        let builder = builder.cookie("of these tests").memory(network.clone(), addr(n));
        let builder = builder.limits(limits.clone()).serve(counter.clone());
        let builder = if n == 0 { builder } else { builder.seed(addr(0).to_string()) };
        all.push((builder.start().await.unwrap(), counter));
    }
    for (node, _) in &all {
        while node.mesh().view().nodes().len() != all.len() || !node.mesh().view().is_complete() {
            sleep(Duration::from_millis(50)).await;
        }
    }
    all
}

fn max_and_mean(nodes: &[(Node, Counter)]) -> (usize, usize) {
    let each = nodes.iter().map(|(node, _)| node.mesh().connections());
    (each.clone().max().unwrap(), each.sum::<usize>() / nodes.len())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn node_keeps_few_connections_and_can_still_call_all_nodes() {
    let nodes = cluster(&MemoryNetwork::new(1), 40, 8).await;
    sleep(4 * MIN_IDLE_TIMEOUT).await;
    let mut watched: Vec<_> = nodes.iter().map(|(node, _)| node.mesh().watch_members()).collect();
    let mut done = 0;
    for round in 1..=15 {
        let mut calls = JoinSet::new();
        for (n, (node, _)) in nodes.iter().enumerate() {
            let to = nodes[(n + 7 * round) % nodes.len()].0.id();
            let client = CountClient::new(node);
            calls.spawn(async move { client.more().to(to).await });
        }
        while let Some(called) = calls.join_next().await {
            called.unwrap().unwrap();
            done += 1;
        }
        sleep(Duration::from_secs(1)).await;
        // There are two probes and two calls per second, and a connection lasts for four seconds.
        let (most, mean) = max_and_mean(&nodes);
        assert!(most <= 30 && mean <= 20, "max {most}, mean {mean}, of 39 connections");
    }
    let counted: u64 = nodes.iter().map(|(_, counter)| counter.0.load(SeqCst)).sum();
    assert_eq!(counted, done);
    sleep(4 * MIN_IDLE_TIMEOUT).await;
    let (most, mean) = max_and_mean(&nodes);
    assert!(most <= 18 && mean <= 12, "max {most}, mean {mean} connections without calls");
    let ended = nodes.iter().map(|(node, _)| node.mesh().traffic().unused).sum::<u64>();
    assert!(ended > 500, "{ended} connections closed");
    for watched in &mut watched {
        while let Ok(event) = watched.try_recv() {
            assert!(
                !matches!(event, MemberEvent::Down(_)),
                "a closed connection must not mark a node down"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn connection_with_calls_stays_open_and_idle_one_is_closed() {
    let nodes = cluster(&MemoryNetwork::new(2), 2, 0).await;
    let [(web, _), (server, _)] = &nodes[..] else { panic!("expected two nodes") };
    let client = CountClient::new(web);
    let ended = || web.mesh().traffic().unused + server.mesh().traffic().unused;
    client.more().to(server.id()).await.unwrap();
    let before = ended();
    for _ in 0..100 {
        sleep(MIN_IDLE_TIMEOUT / 3).await;
        client.more().to(server.id()).await.unwrap();
    }
    assert_eq!(ended(), before, "a connection in use must stay open");
    sleep(2 * MIN_IDLE_TIMEOUT).await;
    assert!(ended() > before, "an idle connection must be closed");
}

/// A request sent on a closing connection has not run, and is retried on another connection.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn call_runs_once_when_its_connection_closes_meanwhile() {
    let network = MemoryNetwork::new(3);
    let nodes = cluster(&network, 2, 0).await;
    let [(web, _), (server, counter)] = &nodes[..] else { panic!("expected two nodes") };
    // The delay is so long that one call in ten races with the close.
    network.delay(Duration::from_millis(100));
    sleep(3 * MIN_IDLE_TIMEOUT).await;
    let client = CountClient::new(web);
    for n in 1..=300 {
        let told = client.more().to(server.id()).await;
        assert_eq!(told.unwrap_or_else(|error| panic!("call {n}: {error:#}")), n);
        sleep(
            MIN_IDLE_TIMEOUT - Duration::from_millis(100) + Duration::from_millis(n * 7919 % 2200),
        )
        .await;
    }
    assert_eq!(counter.0.load(SeqCst), 300);
    let ended = web.mesh().traffic().unused + server.mesh().traffic().unused;
    assert!(ended > 100, "{ended} connections closed");
}

/// A service whose arguments are slow to transfer.
#[service(global)]
pub(crate) trait Store {
    /// Returns the number of bytes.
    #[api(timeout = "20s")]
    async fn keep(&self, what: Vec<u8>) -> u64;
}

#[derive(Clone, Debug, Default)]
struct Shelf;

impl Store for Shelf {
    async fn keep(&self, what: Vec<u8>) -> u64 {
        what.len() as u64
    }
}

/// The connection stays open while the arguments are in transit.
#[tokio::test(start_paused = true)]
async fn call_succeeds_when_its_arguments_arrive_for_longer_than_the_idle_time() {
    let network = MemoryNetwork::new(4);
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 1));
    let mut limits = Limits::default();
    (limits.kept_connections, limits.unused_connection_time) = (0, MIN_IDLE_TIMEOUT);
    let builder = |n: u8| {
        let builder = Node::builder(format!("n{n}")).cookie("of these tests");
        builder.memory(network.clone(), addr(n)).limits(limits.clone())
    };
    let server = builder(0).serve_as::<StoreClient>(Shelf).start().await.unwrap();
    let web = builder(1).seed(addr(0).to_string()).start().await.unwrap();
    let client = StoreClient::new(&web);
    client.keep(vec![0; 10]).to(server.id()).await.unwrap();
    // The transfer takes about eight seconds of the call's twenty-second timeout.
    network.faults(|_| macula::Faults::none().delay(Duration::from_millis(10)).bandwidth(125_000));
    let kept = client.keep(vec![1; 1_000_000]).to(server.id()).await;
    assert_eq!(kept.unwrap_or_else(|error| panic!("{error:#}")), 1_000_000);
}
