//! Starts three hubs and 1,000 tills, and rolls out a price list while a hub's process is killed.
//!
//! `cargo run --release -p examples --bin tills -- [TILLS]`. The program runs itself as the hubs
//! and the tills, which exit when their standard input closes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Stdio;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::StreamExt;
use nebula::NodeBuilder;
use nebula::nodes::node;
use nebula::prelude::*;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

const HUBS: usize = 3;
/// Each till has its own sockets, and macOS allows a process 256 file descriptors.
const TILLS_PER_PROCESS: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(60);
const USAGE: &str = "usage: tills [TILLS], with 10 to 10000 tills";

#[service(leaves)]
trait Till {
    /// Idempotent, so that a rollout can retry it after a hub is lost.
    #[api(idempotent)]
    async fn load_prices(&self, version: u64);
    #[api(idempotent)]
    async fn version(&self) -> u64;
}

struct Prices(AtomicU64);

impl Till for Prices {
    async fn load_prices(&self, version: u64) {
        self.0.fetch_max(version, SeqCst);
    }

    async fn version(&self) -> u64 {
        self.0.load(SeqCst)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(args.iter().map(String::as_str))[..] {
        [] => run_office(1000).await,
        [tills] => run_office(tills.parse().context(USAGE)?).await,
        ["hub", name, seed] => run_hub(name, seed).await,
        ["tills", start, end, seed] => run_tills(start.parse()?..end.parse()?, seed).await,
        _ => bail!(USAGE),
    }
}

async fn run_hub(name: &str, seed: &str) -> Result<()> {
    let _hub = builder(name).tag("nebula.hub").seed(seed).start().await?;
    serve_until_parent_exits().await
}

async fn run_tills(numbers: Range<usize>, seed: &str) -> Result<()> {
    let mut tills = Vec::new();
    for number in numbers {
        let till = builder(&format!("till-{number}")).tag(["eu", "us"][number % 2]);
        tills.push(till.seed(seed).serve(Prices(AtomicU64::new(1))).start().await?);
    }
    serve_until_parent_exits().await
}

/// The back office is an ordinary member. As the seed, it tells the tills where the hubs are.
async fn run_office(tills: usize) -> Result<()> {
    ensure!((10..=10_000).contains(&tills), USAGE);
    let office = builder("office").default_timeout(TIMEOUT).start().await?;
    let seed = office.local_addr().to_string();

    println!("starting {HUBS} hubs and {tills} tills");
    let mut hubs = BTreeMap::new();
    for name in (1..=HUBS).map(|number| format!("hub-{number}")) {
        hubs.insert(name.clone(), spawn(&["hub", &name, &seed]).await?);
    }
    office.wait_for_nodes(HUBS + 1, TIMEOUT).await?;
    let mut shops = Vec::new();
    for start in (0..tills).step_by(TILLS_PER_PROCESS) {
        let end = tills.min(start + TILLS_PER_PROCESS);
        shops.push(spawn(&["tills", &start.to_string(), &end.to_string(), &seed]).await?);
    }
    let counts = wait_for_tills(&office, tills).await?;
    println!("tills per hub: {counts:?}");

    let till = TillClient::new(&office);
    println!("till-7 has version {}", till.version().on(node("till-7")).await?);
    let in_europe = till.version().on(sel!(&eu)).all().await?;
    println!("{} tills in Europe reply", in_europe.iter().filter(|it| it.result.is_ok()).count());

    let (busiest, _) = counts.iter().max_by_key(|(_, count)| **count).context("no hub")?;
    let batch = tills / 10;
    println!("rolling out version 2, to {batch} at a time");
    let started_at = Instant::now();
    let mut results = till.load_prices(2).all().rolling(batch).stream().await?;
    let mut updated = 0;
    while let Some(entry) = results.next().await {
        entry.result.with_context(|| format!("cannot update {}", entry.node))?;
        updated += 1;
        if updated % batch == 0 {
            println!("  {updated} updated after {:.1?}", started_at.elapsed());
        }
        if updated == 3 * batch {
            hubs.remove(busiest).context("unknown hub")?.kill().await?;
            println!("  killed {busiest}; its tills move at their next heartbeat");
        }
    }
    println!("tills per hub: {:?}", wait_for_tills(&office, tills).await?);

    // With an inventory, a till that is offline gets a failed entry instead of none.
    let inventory = (0..tills).map(|number| format!("till-{number}"));
    let versions = till.version().among(inventory).all().await?;
    let current = versions.iter().filter(|it| matches!(it.result, Ok(2))).count();
    println!("{current} of {tills} tills have version 2");
    ensure!(current == tills, "the rollout is incomplete");
    Ok(office.shutdown().await?)
}

/// Waits until all tills are online, and returns their number on each hub.
async fn wait_for_tills(office: &Node, tills: usize) -> Result<BTreeMap<String, usize>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let online = office.cluster().leaves(nebula::Selector::any()).await?.attached;
        if online.len() == tills {
            let mut counts = BTreeMap::new();
            for leaf in online {
                *counts.entry(leaf.hub.name.to_string()).or_default() += 1;
            }
            return Ok(counts);
        }
        ensure!(Instant::now() < deadline, "only {} of {tills} tills are online", online.len());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn builder(name: &str) -> NodeBuilder {
    // A heartbeat every 4 s instead of 20 s, so that the tills soon notice the crash.
    let mut limits = macula::Limits::default();
    limits.idle_timeout = Duration::from_secs(6);
    let builder = Node::builder(name).realm("fleet").limits(limits);
    builder.listen(([127, 0, 0, 1], 0).into()).local_discovery(false)
}

/// Runs this program in another role, and waits until it is ready.
async fn spawn(args: &[&str]) -> Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    let mut child = command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let output = BufReader::new(child.stdout.take().context("no pipe")?);
    output.lines().next_line().await?.with_context(|| format!("cannot start {args:?}"))?;
    Ok(child)
}

async fn serve_until_parent_exits() -> Result<()> {
    println!("ready");
    tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin())).await??;
    Ok(())
}
