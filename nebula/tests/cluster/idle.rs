//! The background traffic of idle clusters, with real nodes in virtual time.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::prelude::*;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);
/// The IPv4 and UDP headers of a packet.
const HEADER_BYTES: u64 = 28;

/// Starts nodes, and waits until the traffic of their joins has ended.
async fn start(size: u32) -> (MemoryNetwork, Vec<Node>) {
    // A test cluster has too few addresses.
    let network = MemoryNetwork::new(1);
    let addr = |host: u32| SocketAddr::from((Ipv4Addr::from_bits(0x0a00_0001 + host), 7000));
    let mut nodes = Vec::new();
    for host in 0..size {
        let builder = Node::builder(format!("idle-{host}")).cookie("the secret of an idle cluster");
        let builder = builder.memory(network.clone(), addr(host)).seed(addr(0).to_string());
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        node.wait_for_nodes(nodes.len(), 5 * MINUTE).await.unwrap();
    }
    sleep(2 * MINUTE).await;
    (network, nodes)
}

fn sent_bytes(network: &MemoryNetwork) -> u64 {
    let sent = network.sent();
    sent.bytes + HEADER_BYTES * sent.messages
}

/// Prints the measurements of an idle cluster, and returns the bytes that a node sends per second.
async fn bytes_per_second(size: u32) -> u64 {
    let (network, nodes) = start(size).await;
    let totals = || {
        let dials = nodes.iter().map(|node| node.mesh().traffic().dials).sum::<u64>();
        (sent_bytes(&network), dials)
    };
    let (bytes_before, dials_before) = totals();
    sleep(MINUTE).await;
    let (bytes, dials) = totals();
    let rate = (bytes - bytes_before) / MINUTE.as_secs() / u64::from(size);
    let dials = (dials - dials_before) as f64 / f64::from(size);

    let mut ages = Vec::new();
    for node in &nodes {
        ages.extend(node.nodes().iter().filter(|it| !it.is_self()).map(|it| it.last_seen()));
    }
    assert_eq!(ages.len(), nodes.len() * (nodes.len() - 1));
    // Gossip is random, so in a large cluster a node may never have heard a member's metrics.
    ages.sort_by_key(|age| age.unwrap_or(Duration::MAX));
    let [p50, p99] = [50, 99].map(|percent| ages[ages.len() * percent / 100]);
    let missing = ages.iter().filter(|age| age.is_none()).count();
    println!("{size} nodes: {rate} B/s and {dials:.1} dials per minute for each node");
    println!("age of metrics: p50 {p50:.1?}, p99 {p99:.1?}; {missing} of {} missing", ages.len());
    assert!(p50.is_some_and(|age| age < MINUTE));

    for node in nodes {
        node.shutdown().await.unwrap();
    }
    rate
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: 300 nodes"]
async fn nightly_idle_traffic_of_a_node_levels_off_above_100_nodes() {
    bytes_per_second(10).await;
    let (with_100, with_300) = (bytes_per_second(100).await, bytes_per_second(300).await);
    assert!(with_300 <= with_100 * 3 / 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: 100 nodes"]
async fn nightly_label_traffic_depends_on_the_changes_and_not_on_the_labels() {
    const SECONDS: u64 = 20;
    let (network, nodes) = start(100).await;

    // The bytes that a node sends per second, if each replaces a label with this period.
    let rate = async |period: Option<u64>| {
        let before = sent_bytes(&network);
        let mut held = Vec::from_iter(nodes.iter().map(|_| None));
        for second in 0..SECONDS {
            for (at, node) in (0..).zip(&nodes) {
                if period.is_some_and(|period| (second + at) % period == 0) {
                    let model = format!("meta-llama/Llama-3.{second}-8B");
                    held[at as usize] = Some(node.label("model", model).unwrap());
                }
                sleep(Duration::from_millis(10)).await;
            }
        }
        let rate = (sent_bytes(&network) - before) / SECONDS / nodes.len() as u64;
        drop(held);
        sleep(Duration::from_secs(10)).await;
        rate
    };

    let idle = rate(None).await;
    let labels =
        |node: &Node| Vec::from_iter((0..256).map(|at| node.label("shard", at.to_string())));
    let _constant = Vec::from_iter(nodes.iter().map(labels));
    sleep(Duration::from_secs(20)).await;

    let [constant, rare, each_second] =
        [rate(None).await, rate(Some(10)).await, rate(Some(1)).await];
    println!("B/s per node: idle {idle}, with 256 constant labels {constant}");
    println!("with a change every 10 s {rare}, and every second {each_second}");
    assert!(constant <= idle * 5 / 4 && rare <= idle * 3);
    // Beyond its changes, a node then also exchanges a digest in each round.
    assert!(each_second <= idle * 8);
}
