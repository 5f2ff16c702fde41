//! CPU time of an idle node in a cluster of processes.

use std::io;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::Failure;
use harness::args::Args;
use harness::meter::cpu_time;
use harness::process::Process;
use nebula::prelude::*;

/// Lets the gossip about the joins die down.
const WARM_UP: Duration = Duration::from_secs(15);
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

#[service(global)]
trait Idle {
    #[api]
    async fn ping(&self);
}

struct Server;

impl Idle for Server {
    async fn ping(&self) {}
}

/// Measures this build and the baseline concurrently, so that both see the same background load.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let nodes: usize = args.number_option("--nodes", 10)?;
    let duration = Duration::from_secs(args.number_option("--seconds", 60)?);
    let mut programs = vec![std::env::current_exe()?];
    programs.extend(args.option("--baseline").map(PathBuf::from));
    let has_local_discovery = args.flag("--local-discovery");
    args.end()?;
    if nodes == 0 || duration.is_zero() {
        return Err("--nodes and --seconds must be at least 1".into());
    }

    let mut clusters = Vec::new();
    for (index, program) in programs.iter().enumerate() {
        let realm = format!("idle-{}-{index}", std::process::id());
        clusters.push(start_cluster(program, &realm, nodes, has_local_discovery)?);
    }
    sleep(WARM_UP);
    let started_at = Instant::now();
    let before = cpu_times(&clusters)?;
    sleep(duration);
    let after = cpu_times(&clusters)?;
    let node_seconds = started_at.elapsed().as_secs_f64() * nodes as f64;
    for (index, program) in programs.iter().enumerate() {
        let millis = (after[index] - before[index]).as_secs_f64() * 1000.0 / node_seconds;
        println!("{millis:.2} ms of CPU time per node and second: {}", program.display());
    }
    Ok(())
}

/// Returns when every node knows all others.
fn start_cluster(
    program: &Path,
    realm: &str,
    nodes: usize,
    has_local_discovery: bool,
) -> Result<Vec<Process>, Failure> {
    let size = nodes.to_string();
    let mut processes = Vec::new();
    let mut seed: Option<String> = None;
    for _ in 0..nodes {
        let mut args = vec!["idle-node", realm, &size];
        args.extend(if has_local_discovery { Some("--local-discovery") } else { seed.as_deref() });
        let mut process = Process::start_program(program, &args)?;
        seed.get_or_insert(process.line()?);
        processes.push(process);
    }
    for process in &mut processes {
        process.line()?;
    }
    Ok(processes)
}

fn cpu_times(clusters: &[Vec<Process>]) -> Result<Vec<Duration>, Failure> {
    clusters.iter().map(|cluster| cluster.iter().map(|node| cpu_time(node.id())).sum()).collect()
}

/// Runs a node until its stdin is closed. Prints its address, and another line when it has joined.
pub fn node(mut args: Args) -> Result<(), Failure> {
    let builder = Node::builder(format!("node-{}", std::process::id()))
        .cookie("for measurements on loopback only")
        .listen(([127, 0, 0, 1], 0).into())
        .seeds_from_env(false)
        .local_discovery(args.flag("--local-discovery"))
        .realm(args.next().ok_or("missing realm")?)
        .serve(Server);
    let size = args.number("the size of the cluster")?;
    let builder = args.fold(builder, |builder, seed| builder.seed(seed));
    let runtime = tokio::runtime::Runtime::new()?;
    let node = runtime.block_on(builder.start())?;
    println!("{}", node.local_addr());
    runtime.block_on(node.wait_for_nodes(size, JOIN_TIMEOUT))?;
    println!("joined");
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(runtime.block_on(node.shutdown())?)
}
