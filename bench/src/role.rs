//! The child processes: servers, and clients that execute commands from their standard input, one
//! per line.

use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use harness::Failure;
use harness::args::Args;
use harness::meter::{Meter, resident};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::runtime::Runtime;

use crate::compare::fanout;
use crate::load::{self, Load};
use crate::peers;
use crate::peers::nebula::Nebula;
use crate::peers::{Peer, with_peer};
use crate::sample::Sample;

/// The number of bytes in a MiB.
const MIB: f64 = 1048576.0;

/// Pins this process, and all threads that it starts later, to one core.
///
/// # Errors
/// The core does not exist.
pub fn pin(core: usize) -> Result<(), Failure> {
    let mut cores = CpuSet::new();
    cores.set(core)?;
    Ok(sched_setaffinity(Pid::this(), &cores)?)
}

/// Raises the limit of open files to its maximum.
fn raise_limits() -> Result<(), Failure> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, most, most)?)
}

/// Creates the runtime of servers and clients: tokio's default, with one worker for each core.
///
/// # Errors
/// The threads cannot be created.
pub fn runtime() -> Result<Runtime, Failure> {
    Ok(tokio::runtime::Builder::new_multi_thread().enable_all().build()?)
}

/// `serve CANDIDATE [NODES] [SEED] [--services N] [--methods N]`: serves until stdin is closed.
///
/// # Errors
/// The server does not start.
pub fn serve(mut args: Args) -> Result<(), Failure> {
    let id = args.next().ok_or("missing the candidate")?;
    raise_limits()?;
    let services = args.number_option("--services", 1)?;
    let methods = args.number_option("--methods", 1)?;
    let nodes = args.next().map_or(Ok(1), |word| word.parse())?;
    let place = peers::ServerOptions { nodes, seed: args.next(), services, methods };
    runtime()?.block_on(async {
        with_peer!(id.as_str(), P => {
            let served = P::serve(place).await?;
            ready(&served.addr, &served.helpers)?;
            wait_for_eof().await;
            drop(served);
            Ok(())
        })
    })
}

/// `start ADDRESS`: starts a node and measures the time until it receives its first response.
///
/// # Errors
/// The node does not start, or the call fails.
pub fn start(mut args: Args) -> Result<(), Failure> {
    let began = Instant::now();
    let addr = args.next().ok_or("missing the server address")?;
    runtime()?.block_on(async {
        let client = Nebula::connect(&addr).await?;
        client.echo(Bytes::from_static(&[7; 64])).await?;
        println!("{}", began.elapsed().as_secs_f64() * 1e6);
        Ok(())
    })
}

/// `drive CANDIDATE ADDRESS SERVER..`: connects, and executes commands from stdin.
///
/// # Errors
/// The connection fails, or stdout is closed. Failed commands are reported on stdout.
pub fn drive(mut args: Args) -> Result<(), Failure> {
    let id = args.next().ok_or("missing the candidate")?;
    raise_limits()?;
    let addr = args.next().ok_or("missing the server address")?;
    let servers = args.map(|word| word.parse()).collect::<Result<Vec<u32>, _>>()?;
    runtime()?.block_on(async {
        with_peer!(id.as_str(), P => {
            let driver = Driver { peer: P::connect(&addr).await?, addr, servers };
            ready("-", &[])?;
            driver.run_commands().await
        })
    })
}

struct Driver<P> {
    peer: P,
    addr: String,
    servers: Vec<u32>,
}

impl<P: Peer> Driver<P> {
    async fn run_commands(self) -> Result<(), Failure> {
        let mut orders = BufReader::new(tokio::io::stdin()).lines();
        while let Some(order) = orders.next_line().await? {
            let words = order.split_whitespace().map(str::to_owned);
            match self.order(Args::new(words)).await {
                Ok(answer) => println!("{answer}"),
                Err(error) => println!("failed {error}"),
            }
            std::io::stdout().flush()?;
        }
        Ok(())
    }

    async fn order(&self, mut words: Args) -> Result<String, Failure> {
        match words.next().as_deref() {
            Some("run") => self.run(words, None).await,
            Some("beside") => {
                let bulk = words.number("the size of the transfer")?;
                self.run(words, Some(bulk)).await
            }
            Some("connect") => self.connect(words).await,
            Some("idle") => self.idle(words).await,
            Some("fanout") => fanout::order(&self.addr, &self.servers, words).await,
            other => Err(format!("unknown command {other:?}").into()),
        }
    }

    /// Runs calls, and optionally a parallel transfer of bodies of `bulk` bytes, two at a time.
    async fn run(&self, mut words: Args, bulk: Option<usize>) -> Result<String, Failure> {
        let load = Load {
            callers: words.number("the number of callers")?,
            bytes: words.number("the size")?,
            lasts: Duration::from_millis(words.number("the duration")?),
        };
        let beside = bulk.map(|bytes| {
            let (peer, load) = (self.peer.clone(), Load { callers: 2, bytes, ..load });
            tokio::spawn(async move { load::run(&peer, load).await })
        });
        let meter = Meter::with(&self.servers);
        let mark = meter.mark()?;
        let times = load::run(&self.peer, load).await?;
        let used = meter.since(mark)?;
        let moved = match beside {
            Some(beside) => beside.await??.count(),
            None => 0,
        };
        let calls = times.count() as f64;
        let sample = Sample {
            per_second: calls / used.lasted.as_secs_f64(),
            p50: times.percentile(50),
            p99: times.percentile(99),
            cpu: used.cpu.as_secs_f64() * 1e6 / calls,
            server_memory: self.server_memory()?,
            client_memory: resident(std::process::id())? as f64 / MIB,
            beside: (moved * bulk.unwrap_or(0)) as f64 / 1e6 / load.lasts.as_secs_f64(),
            others: used.others,
        };
        Ok(sample.to_string())
    }

    /// Opens new connections sequentially, and makes one call on each.
    async fn connect(&self, mut words: Args) -> Result<String, Failure> {
        let lasts = Duration::from_millis(words.number("the duration")?);
        let meter = Meter::with(&self.servers);
        let mark = meter.mark()?;
        let times = self.peer.connects(&self.addr, lasts).await?;
        let used = meter.since(mark)?;
        let calls = times.count() as f64;
        let sample = Sample {
            per_second: calls / used.lasted.as_secs_f64(),
            p50: times.percentile(50),
            p99: times.percentile(99),
            cpu: used.cpu.as_secs_f64() * 1e6 / calls,
            others: used.others,
            ..Sample::default()
        };
        Ok(sample.to_string())
    }

    /// Measures the memory of the server for each additional client, in KiB.
    async fn idle(&self, mut words: Args) -> Result<String, Failure> {
        let clients: usize = words.number("the number of clients")?;
        let before = self.server_memory()?;
        let mut clients_kept = Vec::new();
        for _ in 0..clients {
            let peer = P::connect(&self.addr).await?;
            peer.echo(Bytes::from_static(&[7; 64])).await?;
            clients_kept.push(peer);
        }
        let grown = (self.server_memory()? - before).max(0.0);
        // Skip the graceful shutdown, which takes a second per node. The connections close when
        // this process exits.
        drop(clients_kept);
        Ok(format!("{}", grown * 1024.0 / clients as f64))
    }

    fn server_memory(&self) -> Result<f64, Failure> {
        let all = self.servers.iter().map(|server| resident(*server));
        Ok(all.sum::<Result<u64, _>>()? as f64 / MIB)
    }
}

/// Reports this server's address and the PIDs of its helper processes to the parent.
fn ready(addr: &str, helpers: &[u32]) -> Result<(), Failure> {
    let helpers: Vec<_> = helpers.iter().map(u32::to_string).collect();
    println!("ready {addr} {}", helpers.join(" "));
    Ok(std::io::stdout().flush()?)
}

/// Waits until the parent closes stdin.
async fn wait_for_eof() {
    let mut input = tokio::io::stdin();
    while !matches!(input.read(&mut [0; 64]).await, Ok(0) | Err(_)) {}
}
