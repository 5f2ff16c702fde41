//! `-- cluster`: measures the cost of an idle node, in clusters of several sizes.
//!
//! Traffic is counted independently of the machine: all nodes run in this process, on an in-memory
//! network with a paused clock. CPU time is measured with separate processes, on loopback.

use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use harness::Failure;
use harness::args::Args;
use harness::meter::cpu_time;
use harness::targets::{self, TargetRow};
use macula::{MemoryNetwork, Traffic, TrafficCount};
use nebula::prelude::*;
use tokio::time::sleep;

use crate::peers::nebula::Parrot;
use crate::process::Server;

const COOKIE: &str = "for measurements in memory only";
/// The number of seed nodes.
const SEEDS: u16 = 3;
/// The number of nodes that start concurrently. Each start changes the view of all other nodes, so
/// starting sequentially takes much longer.
const GROUP: usize = 50;
/// The latency of a datagram.
const LATENCY: Duration = Duration::from_millis(1);
/// The idle time before a cluster is measured, during which nodes open their persistent
/// connections.
const IDLE_TIME: Duration = Duration::from_secs(150);
/// The bytes of the UDP and IPv4 headers of a datagram.
const HEADERS: f64 = 28.0;
/// Maximum bytes per second that an idle node may send.
const MAX_BYTES: f64 = 4096.0;

/// Per-node traffic per second.
#[derive(Clone, Copy, Debug)]
struct Row {
    nodes: usize,
    membership: f64,
    directory: f64,
    facts: f64,
    messages: f64,
    /// All bytes including headers.
    wire: f64,
    datagrams: f64,
    dials: f64,
    connections: f64,
}

/// `cluster [--nodes 10,100,1000] [--seconds 30] [--processes 20]`.
///
/// # Errors
/// A node or a process does not start, or an argument is invalid.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let sizes = args.option("--nodes").unwrap_or_else(|| "10,100,1000".to_owned());
    let seconds = args.number_option("--seconds", 30)?;
    let processes = args.number_option("--processes", 20)?;
    args.end()?;
    let mut text =
        "| nodes | membership, B/s | directory, B/s | samples, B/s | total, B/s | messages/s | \
         on the wire, B/s | packets/s | new connections/s | open connections |\n"
            .to_owned();
    text.push_str(&format!("|---:|{}\n", "---:|".repeat(9)));
    let mut rows = Vec::new();
    for size in sizes.split(',') {
        let row = measure_idle_traffic(size.parse()?, Duration::from_secs(seconds))?;
        eprintln!("        {row:?}");
        let _ = writeln!(
            text,
            "| {} | {:.0} | {:.0} | {:.0} | {:.0} | {:.2} | {:.0} | {:.1} | {:.2} | {:.1} |",
            row.nodes,
            row.membership,
            row.directory,
            row.facts,
            row.membership + row.directory + row.facts,
            row.messages,
            row.wire,
            row.datagrams,
            row.dials,
            row.connections,
        );
        rows.push(row);
    }
    let mut cpu = None;
    if processes > 0 {
        let (each, others) = idle(processes, Duration::from_secs(seconds))?;
        cpu = Some(each);
        let _ = writeln!(
            text,
            "\n{processes} processes, one node each: {each:.2} ms of CPU time per node per \
             second; other programs kept {others:.2} cores busy.",
        );
    }
    println!("{text}\n{}", targets::table(&targets(&rows, cpu, processes)));
    Ok(())
}

/// The traffic of the largest cluster, and the CPU time of a process.
fn targets(rows: &[Row], cpu: Option<f64>, processes: usize) -> Vec<TargetRow> {
    let (hundred, largest) =
        (rows.iter().find(|row| row.nodes == 100), rows.iter().max_by_key(|row| row.nodes));
    let mut targets = Vec::new();
    if let Some((hundred, largest)) = hundred.zip(largest.filter(|row| row.nodes > 100)) {
        let ratio = largest.wire / hundred.wire;
        targets.push(TargetRow {
            what: "an idle node of a large cluster: bytes on the wire".to_owned(),
            limit: "≤ 4 KiB/s, at most 1.2 × that of 100 nodes".to_owned(),
            measured: format!(
                "{:.2} KiB/s with {} nodes, {ratio:.2} ×",
                largest.wire / 1024.0,
                largest.nodes
            ),
            met: Some(largest.wire <= MAX_BYTES && ratio <= 1.2),
        });
    }
    targets.extend(cpu.map(|cpu| TargetRow {
        what: format!("CPU time per second of an idle node, in a cluster of {processes}"),
        measured: format!("{cpu:.2} ms"),
        ..TargetRow::default()
    }));
    targets
}

/// Measures an idle cluster for this duration.
fn measure_idle_traffic(nodes: usize, lasts: Duration) -> Result<Row, Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?;
    runtime.block_on(async {
        let network = MemoryNetwork::new(1);
        network.delay(LATENCY);
        let all = started(&network, nodes).await?;
        sleep(IDLE_TIME).await;
        let before = (sum(&all), network.sent());
        sleep(lasts).await;
        let after = (sum(&all), network.sent());
        let each = |count: fn(&(Traffic, TrafficCount)) -> u64| {
            (count(&after) - count(&before)) as f64 / nodes as f64 / lasts.as_secs_f64()
        };
        let connections: usize = all.iter().map(|node| node.mesh().connections()).sum();
        let datagrams = each(|(_, sent)| sent.messages);
        let row = Row {
            nodes,
            membership: each(|(traffic, _)| traffic.membership.bytes),
            directory: each(|(traffic, _)| traffic.directory.bytes),
            facts: each(|(traffic, _)| traffic.facts.bytes),
            messages: each(|(traffic, _)| {
                let all = [traffic.membership, traffic.directory, traffic.facts];
                all.iter().map(|sent| sent.messages).sum()
            }),
            wire: each(|(_, sent)| sent.bytes) + HEADERS * datagrams,
            datagrams,
            dials: each(|(traffic, _)| traffic.dials),
            connections: connections as f64 / nodes as f64,
        };
        // Skip the graceful shutdown, which would take longer than the measurement.
        all.iter().for_each(|node| node.mesh().abort());
        Ok(row)
    })
}

async fn started(network: &MemoryNetwork, nodes: usize) -> Result<Vec<Node>, Failure> {
    let addr = |n: u16| {
        let [high, low] = n.to_be_bytes();
        SocketAddr::from(([10, 0, high, low], 7000))
    };
    let start = |n: u16| {
        let mut node = Node::builder(format!("node-{n}")).cookie(COOKIE).serve(Parrot);
        for seed in 0..SEEDS.min(n) {
            node = node.seed(addr(seed).to_string());
        }
        node.memory(network.clone(), addr(n)).start()
    };
    let (mut all, count) = (Vec::with_capacity(nodes), u16::try_from(nodes)?);
    let seeds = SEEDS.min(count);
    for n in 0..seeds {
        all.push(start(n).await?);
    }
    for first in (seeds..count).step_by(GROUP) {
        let group = first..count.min(first + GROUP as u16);
        all.extend(try_join_all(group.map(start)).await?);
    }
    for node in &all {
        let known = || node.mesh().view();
        while known().nodes().len() < nodes || !known().is_complete() {
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(all)
}

fn sum(nodes: &[Node]) -> Traffic {
    let mut sum = Traffic::default();
    let add = |sum: &mut TrafficCount, one: TrafficCount| {
        sum.messages += one.messages;
        sum.bytes += one.bytes;
    };
    for traffic in nodes.iter().map(|node| node.mesh().traffic()) {
        add(&mut sum.membership, traffic.membership);
        add(&mut sum.directory, traffic.directory);
        add(&mut sum.facts, traffic.facts);
        sum.dials += traffic.dials;
    }
    sum
}

/// Runs idle single-node processes. Returns their mean CPU usage in ms per second, and the
/// background CPU load in cores.
fn idle(processes: usize, lasts: Duration) -> Result<(f64, f64), Failure> {
    let first = Server::start(&["nebula", "1"], None)?;
    let seed = first.addr.clone();
    let mut all = vec![first];
    for _ in 1..processes {
        all.push(Server::start(&["nebula", "1", &seed], None)?);
    }
    let pids: Vec<_> = all.iter().flat_map(|server| server.pids.clone()).collect();
    std::thread::sleep(Duration::from_secs(10));
    let used = || pids.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration, _>>();
    let meter = harness::meter::Meter::with(&pids);
    let (mark, before) = (meter.mark()?, used()?);
    std::thread::sleep(lasts);
    let (since, after) = (meter.since(mark)?, used()?);
    let cpu = after.saturating_sub(before).as_secs_f64() * 1000.0;
    Ok((cpu / processes as f64 / lasts.as_secs_f64(), since.others))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(nodes: usize, wire: f64) -> Row {
        let zero = 0.0;
        Row {
            nodes,
            membership: zero,
            directory: zero,
            facts: zero,
            messages: zero,
            wire,
            datagrams: zero,
            dials: zero,
            connections: zero,
        }
    }

    #[test]
    fn targets_compare_the_largest_cluster_with_that_of_100_nodes() {
        let met = |rows: &[Row]| targets(rows, None, 0).first().map(|target| target.met);
        assert_eq!(met(&[row(100, 3000.0), row(1000, 3072.0)]), Some(Some(true)));
        assert_eq!(met(&[row(100, 3000.0), row(1000, 3700.0)]), Some(Some(false)), "1.23 ×");
        assert_eq!(met(&[row(100, 4000.0), row(1000, 4097.0)]), Some(Some(false)), "over 4 KiB/s");
        assert_eq!(met(&[row(100, 3000.0)]), None);
    }
}
