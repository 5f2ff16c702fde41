//! The network traffic of idle nodes, with and without CRDTs.
//!
//! All nodes run in this process with a paused clock, on an in-memory network that counts each
//! datagram. The result therefore does not depend on the machine or on other programs.

use std::net::SocketAddr;
use std::time::Duration;

use harness::Failure;
use harness::table::Row;
use macula::MemoryNetwork;
use nebula::Node;
use nebula::shared::{Counter, Key, Map, Presence};
use tokio::time::sleep;

const NODES: u8 = 10;
/// The latency of a datagram.
const LATENCY: Duration = Duration::from_millis(1);
/// The time allowed for the nodes to discover each other.
const DISCOVERY_TIME: Duration = Duration::from_secs(60);
/// The idle time before a measurement: long enough for the connections opened while joining to
/// close.
const IDLE: Duration = Duration::from_secs(60);
/// The duration of a measurement.
const MEASUREMENT_TIME: Duration = Duration::from_secs(600);
/// The bytes of the UDP and IPv4 headers of a datagram.
const HEADERS: u64 = 28;
/// The target in bytes per second.
const TARGET: f64 = 200.0;

const ONLINE: Key<Presence<u64, String>> = Key::new("online");
const PRICES: Key<Map<u64, String>> = Key::new("prices");
const HITS: Key<Counter> = Key::new("hits");

/// Measures nodes with and without CRDTs.
///
/// # Errors
/// A node fails to start, or the nodes do not discover each other.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let (with, without) = (sent(true)?, sent(false)?);
    let figure = format!(
        "idle traffic per node for {NODES} nodes with CRDTs, above the {without:.0} B/s without \
         CRDTs (all datagrams, in-memory network)"
    );
    Ok(vec![Row::new(figure, "B/s", [with - without]).at_most([TARGET])])
}

/// The bytes that each node sends per second.
fn sent(shares: bool) -> Result<f64, Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?;
    runtime.block_on(async {
        let network = MemoryNetwork::new(1);
        network.delay(LATENCY);
        let nodes = start(&network).await?;
        let mut tracked = Vec::new();
        for (node, key) in nodes.iter().zip(0..).filter(|_| shares) {
            tracked.push(node.shared(ONLINE).track(key, "here".to_owned())?);
            node.shared(PRICES).insert(key, "cheap".to_owned())?;
            node.shared(HITS).add(1)?;
        }
        sleep(IDLE).await;
        let has_all = |node: &Node| {
            let keys = [node.shared(ONLINE).len(), node.shared(PRICES).len()];
            keys == [usize::from(NODES); 2] && node.shared(HITS).get() == i64::from(NODES)
        };
        if shares && !nodes.iter().all(has_all) {
            return Err("the CRDTs were not replicated to all nodes".into());
        }
        let count = || {
            let sent = network.sent();
            sent.bytes + HEADERS * sent.messages
        };
        let before = count();
        sleep(MEASUREMENT_TIME).await;
        let bytes = count() - before;
        // Skip the graceful shutdown, which would take longer than the measurement.
        nodes.iter().for_each(|node| node.mesh().abort());
        Ok(bytes as f64 / f64::from(NODES) / MEASUREMENT_TIME.as_secs_f64())
    })
}

async fn start(network: &MemoryNetwork) -> Result<Vec<Node>, Failure> {
    let addr = |number| SocketAddr::from(([10, 0, 0, number], 7000));
    let mut nodes = Vec::new();
    for number in 1..=NODES {
        let node =
            Node::builder(format!("node-{number}")).cookie("for measurements in memory only");
        let node = if number > 1 { node.seed(addr(1).to_string()) } else { node };
        nodes.push(node.memory(network.clone(), addr(number)).start().await?);
    }
    for node in &nodes {
        node.wait_for_nodes(usize::from(NODES), DISCOVERY_TIME).await?;
    }
    Ok(nodes)
}
