//! The background traffic of idle clusters, with real nodes in virtual time.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::prelude::*;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);
/// The IPv4 and UDP headers of a packet.
const HEADER_BYTES: u64 = 28;

/// Prints the measurements of an idle cluster, and returns the bytes that a node sends per second.
async fn bytes_per_second(size: u32) -> u64 {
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

    let totals = || {
        let sent = network.sent();
        let dials = nodes.iter().map(|node| node.mesh().traffic().dials).sum::<u64>();
        (sent.bytes + HEADER_BYTES * sent.messages, dials)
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
    assert!(ages.iter().all(Option::is_some), "a node lacks the metrics of a member");
    ages.sort();
    let age = ages[ages.len() / 2].unwrap();
    println!("{size} nodes: {rate} B/s, {dials:.1} dials per minute, median age {age:.1?}");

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
