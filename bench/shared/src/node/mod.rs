//! A process with one node, which executes commands.

mod changes;
mod operations;

use std::alloc::System;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use harness::args::Args;
use harness::{Failure, orders};
use nebula::Node;
use nebula::shared::{Counter, Key, Map, Presence, Tracked};
use stats_alloc::StatsAlloc;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use self::changes::{Changes, Delays};

/// The CRDTs that all nodes share.
const ONLINE: Key<Presence<u64, String>> = Key::new("online");
const PRICES: Key<Map<u64, String>> = Key::new("prices");
const HITS: Key<Counter> = Key::new("hits");

/// The length of a value in bytes.
const VALUE: usize = 64;
/// Timeout for a command.
const LIMIT: Duration = Duration::from_secs(60);
/// Grace period for in-flight calls when the process exits.
const GRACE: Duration = Duration::from_millis(500);

/// A node and its benchmark state.
struct BenchmarkNode {
    node: Node,
    heap: &'static StatsAlloc<System>,
    tracked: Vec<Tracked<String>>,
    changes: Changes,
    delays: Option<Delays>,
}

/// `node [SEED]`: starts a node and executes commands from stdin.
///
/// | command | action: reply |
/// |---|---|
/// | `track COUNT` | tracks `COUNT` entries: empty |
/// | `insert COUNT` | inserts `COUNT` entries into a map: empty |
/// | `sync presence`, `sync map` | waits for the other nodes' entries: the time in ms, and the number of keys |
/// | `heap` | the bytes in use |
/// | `operations` | the latency of each [operation](operations::measure) in ns |
/// | `change` | makes a [round](harness::delays::ROUND) of changes: empty |
/// | `watch` | starts watching the changes: empty |
/// | `delays` | the propagation delay of each change of a round to this node, in ms |
///
/// # Errors
/// The node fails to start, or stdout is closed.
pub fn run(mut args: Args, heap: &'static StatsAlloc<System>) -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let mut node = Node::builder(format!("node-{}", std::process::id()))
        .realm("bench")
        .cookie("bench")
        .listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
        .local_discovery(false)
        .seeds_from_env(false)
        .grace(GRACE);
    if let Some(seed) = args.next() {
        node = node.seed(seed);
    }
    let node = runtime.block_on(node.start())?;
    let (tracked, changes) = (Vec::new(), Changes::default());
    let mut process = BenchmarkNode { node, heap, tracked, changes, delays: None };
    orders::ready(&process.node.local_addr().to_string(), &[])?;
    orders::carry_out(|order, words| {
        let work = async { timeout(LIMIT, process.carry_out(order, words)).await };
        runtime.block_on(work).unwrap_or_else(|_| Err("timed out".into()))
    })?;
    // Without a graceful shutdown, the other nodes would wait for this node.
    Ok(runtime.block_on(process.node.shutdown())?)
}

impl BenchmarkNode {
    async fn carry_out(&mut self, order: &str, mut words: Args) -> Result<Vec<f64>, Failure> {
        match order {
            "track" => {
                let (online, count) =
                    (self.node.shared(ONLINE), words.number("the number of entries")?);
                // No spare capacity, which would count towards the entries' heap usage.
                self.tracked.reserve_exact(usize::try_from(count)?);
                for key in 0..count {
                    self.tracked.push(online.track(key, value())?);
                }
            }
            "insert" => {
                let prices = self.node.shared(PRICES);
                for key in 0..words.number("the number of entries")? {
                    prices.insert(key, value())?;
                }
            }
            "sync" => return self.sync(&words.next().unwrap_or_default()).await,
            "heap" => {
                let stats = self.heap.stats();
                // These two counters already include reallocations.
                return Ok(vec![stats.bytes_allocated as f64 - stats.bytes_deallocated as f64]);
            }
            "operations" => return operations::measure(&self.node).await,
            "change" => self.changes.make(&self.node).await?,
            "watch" => self.delays = Some(Delays::watch(&self.node)),
            "delays" => {
                return self.delays.as_mut().ok_or("this node is not watching")?.round().await;
            }
            other => return Err(format!("unknown command `{other}`").into()),
        }
        Ok(Vec::new())
    }

    async fn sync(&self, object: &str) -> Result<Vec<f64>, Failure> {
        let began = Instant::now();
        let keys = match object {
            "presence" => {
                let online = self.node.shared(ONLINE);
                online.synced().await?;
                online.len()
            }
            "map" => {
                let prices = self.node.shared(PRICES);
                prices.synced().await?;
                prices.len()
            }
            other => return Err(format!("unknown CRDT `{other}`").into()),
        };
        Ok(vec![began.elapsed().as_secs_f64() * 1e3, keys as f64])
    }
}

fn value() -> String {
    "v".repeat(VALUE)
}
