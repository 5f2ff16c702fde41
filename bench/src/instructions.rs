//! `-- instructions`: counts the instructions of an operation with valgrind's callgrind,
//! independently of the load of the machine. The results are compared with `instructions.txt`, to
//! detect regressions. The operations `syscalls-…` count system calls instead, with strace.
//!
//! Each operation runs in separate processes with two different repetition counts, so that the
//! difference excludes the startup cost.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hint::black_box;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::join_all;
use harness::Failure;
use harness::args::Args;
use macula::MemoryNetwork;
use nebula::Reach;
use nebula::prelude::*;
use tokio::runtime::{Builder, Runtime};

use crate::local::{Counter, CounterClient, Incrementer, SELECTORS, chained, node, thousand_nodes};
use crate::peers::keyed::Keys;
use crate::peers::nebula::{EchoerClient, Nebula, Parrot, RenamedEchoerClient};
use crate::peers::{Peer, ServerOptions};
use crate::views;

/// The operations, and the number of repetitions of each.
const OPERATIONS: [(&str, u32); 26] = [
    ("direct", 10_000),
    ("local", 10_000),
    ("served-here", 5_000),
    ("local-waits", 5_000),
    ("served-here-waits", 5_000),
    ("chain-none", 5_000),
    ("chain-before-1", 5_000),
    ("chain-before-7", 5_000),
    ("chain-around-1", 5_000),
    ("snapshot", 10_000),
    ("selector-parse", 1_000),
    ("selector-match", 20),
    ("news-10", 200),
    ("news-100", 100),
    ("news-1000", 20),
    ("methods-1000", 20),
    ("remote-64", 500),
    ("remote-waits", 500),
    ("remote-64-names", 500),
    ("remote-64-relays", 500),
    ("remote-64-by-64", 30),
    ("remote-64k", 30),
    ("remote-sticky-by-64", 30),
    ("remote-keyed-by-64", 30),
    ("syscalls-64-times-100", 10),
    ("syscalls-64k-times-100", 3),
];
/// The tolerated relative increase over the baseline in the file. The counts of remote calls vary
/// with packet boundaries, and system call counts depend on how two threads interleave.
const TOLERANCE: f64 = 0.03;
const TOLERANCE_REMOTE: f64 = 0.08;
const TOLERANCE_SYSCALLS: f64 = 0.15;

/// `instructions [--accept]`.
///
/// # Errors
/// Valgrind or strace is missing, or an operation exceeds its baseline by more than the tolerance.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let accept = args.flag("--accept");
    args.end()?;
    let path = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/instructions.txt"));
    let known = read(&std::fs::read_to_string(&path).unwrap_or_default())?;
    let (mut lines, mut over) = (String::new(), Vec::new());
    println!("| operation | instructions | before | |");
    println!("|---|---:|---:|---|");
    for (name, times) in OPERATIONS {
        let (measure, allowed): (fn(_, _) -> _, _) = match name.split('-').next() {
            Some("syscalls") => (system_calls, TOLERANCE_SYSCALLS),
            Some("remote") => (instructions, TOLERANCE_REMOTE),
            _ => (instructions, TOLERANCE),
        };
        let (few, many) = (measure(name, times)?, measure(name, 3 * times)?);
        let each = many.saturating_sub(few) as f64 / f64::from(2 * times);
        let before = known.get(name).copied();
        let verdict = match before {
            Some(before) if each > before * (1.0 + allowed) => {
                over.push(name);
                "more"
            }
            Some(before) if each < before * (1.0 - allowed) => "less",
            Some(_) => "",
            None => "new",
        };
        let before = before.map_or("–".to_owned(), |before| format!("{before:.0}"));
        println!("| {name} | {each:.0} | {before} | {verdict} |");
        lines.push_str(&format!("{name} {each:.0}\n"));
    }
    if accept {
        return Ok(std::fs::write(path, lines)?);
    }
    match over.as_slice() {
        [] => Ok(()),
        names => Err(format!(
            "{} regressed compared with instructions.txt; if that is intended, run \
             `instructions --accept`",
            names.join(", ")
        )
        .into()),
    }
}

fn read(text: &str) -> Result<BTreeMap<String, f64>, Failure> {
    let pairs = text.lines().filter_map(|line| line.split_once(' '));
    pairs.map(|(name, count)| Ok((name.to_owned(), count.trim().parse()?))).collect()
}

/// The number of instructions of a process that repeats an operation.
fn instructions(name: &str, times: u32) -> Result<u64, Failure> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null", "--"])
        .arg(std::env::current_exe()?)
        .args(["count", name, &times.to_string()])
        .stdout(Stdio::null())
        .output()
        .map_err(|error| format!("cannot run valgrind: {error}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    let line = text.lines().find_map(|line| line.split_once("Collected :"));
    match line {
        Some((_, count)) if output.status.success() => Ok(count.trim().parse()?),
        _ => Err(format!("`count {name}` failed under valgrind:\n{text}").into()),
    }
}

/// The number of system calls of a process that repeats an operation.
fn system_calls(name: &str, times: u32) -> Result<u64, Failure> {
    let output = Command::new("strace")
        .args(["--follow-forks", "--summary-only", "--summary-columns=calls,name", "--"])
        .arg(std::env::current_exe()?)
        .args(["count", name, &times.to_string()])
        .output()
        .map_err(|error| format!("cannot run strace: {error}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    match text.lines().find_map(|line| line.strip_suffix("total")) {
        Some(count) if output.status.success() => Ok(count.trim().parse()?),
        _ => Err(format!("`count {name}` failed under strace:\n{text}").into()),
    }
}

/// `count OPERATION TIMES`: the process under measurement. For instruction counts, it uses one
/// thread and virtual time, so that runs are deterministic.
///
/// # Errors
/// The operation is unknown, or a node does not start.
pub fn count(mut args: Args) -> Result<(), Failure> {
    let name = args.next().ok_or("missing the operation")?;
    let times: u32 = args.number("the number of repetitions")?;
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build()?;
    match name.as_str() {
        "snapshot" | "selector-parse" | "selector-match" => {
            snapshots_and_selectors(&runtime, &name, times)
        }
        _ if ["news-", "methods-", "rebuild-"].iter().any(|prefix| name.starts_with(prefix)) => {
            views::count(&name, times)
        }
        "direct" | "local" | "served-here" => in_task(&runtime, here(name, times)),
        "local-waits" | "served-here-waits" | "remote-waits" => {
            in_task(&runtime, waiting(name, times))
        }
        "chain-none" => in_task(&runtime, through(0, false, times)),
        "chain-before-1" => in_task(&runtime, through(1, false, times)),
        "chain-before-7" => in_task(&runtime, through(7, false, times)),
        "chain-around-1" => in_task(&runtime, through(0, true, times)),
        "remote-64" => runtime.block_on(remote(times, 1, 64)),
        "remote-64-names" => runtime.block_on(with_names(times)),
        "remote-64-relays" => runtime.block_on(with_relay_sockets(times)),
        "remote-64-by-64" => runtime.block_on(remote(times, 64, 64)),
        "remote-64k" => runtime.block_on(remote(times, 1, 64 << 10)),
        "remote-sticky-by-64" => runtime.block_on(with_keys::<false>(times)),
        "remote-keyed-by-64" => runtime.block_on(with_keys::<true>(times)),
        "syscalls-64-times-100" => over_udp(100 * times, 64),
        "syscalls-64k-times-100" => over_udp(100 * times, 64 << 10),
        _ => Err(format!("unknown operation `{name}`").into()),
    }
}

/// Runs calls in a task, as applications do. In `block_on`, an in-process call would also have to
/// look up the runtime.
fn in_task(
    runtime: &Runtime,
    calls: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Failure> {
    runtime.block_on(runtime.spawn(calls))?
}

fn snapshots_and_selectors(runtime: &Runtime, name: &str, times: u32) -> Result<(), Failure> {
    let [.., text] = SELECTORS;
    let selector: Selector = text.parse().map_err(|_| "invalid selector")?;
    let (node, nodes) = (runtime.block_on(node())?, thousand_nodes());
    for _ in 0..times {
        match name {
            "snapshot" => drop(black_box(node.nodes())),
            "selector-parse" => drop(black_box(black_box(text).parse::<Selector>())),
            _ => drop(black_box(nodes.matching(black_box(&selector)).count())),
        }
    }
    Ok(())
}

async fn here(name: String, times: u32) -> Result<(), Failure> {
    let (alone, node) = (CounterClient::local(Incrementer), node().await?);
    let served = CounterClient::new(&node);
    for n in 0..u64::from(times) {
        let n = black_box(n);
        black_box(match name.as_str() {
            "direct" => Incrementer.next(n).await,
            "local" => alone.next(n).await?,
            _ => served.next(n).await?,
        });
    }
    Ok(())
}

/// A service whose method is pending at its first poll, like a method that queries a database.
#[service(global)]
trait Waiter {
    #[api]
    async fn next(&self, after: u64) -> u64;
}

struct WaitsOnce;

impl Waiter for WaitsOnce {
    async fn next(&self, after: u64) -> u64 {
        let mut has_waited = false;
        poll_fn(|task| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(after + 1),
            false => {
                task.waker().wake_by_ref();
                Poll::Pending
            }
        })
        .await
    }
}

/// Calls to a handler that yields once.
async fn waiting(name: String, times: u32) -> Result<(), Failure> {
    let network = MemoryNetwork::new(1);
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 7000));
    let node = |name, n| Node::builder(name).memory(network.clone(), addr(n)).cookie("micro");
    let server = node("server", 1).serve(WaitsOnce).start().await?;
    let waiter = match name.as_str() {
        "local-waits" => WaiterClient::local(WaitsOnce),
        "served-here-waits" => WaiterClient::new(&server),
        _ => {
            let caller = node("caller", 2).seed(addr(1).to_string()).start().await?;
            return count_up(&WaiterClient::new(&caller), times).await;
        }
    };
    count_up(&waiter, times).await
}

async fn count_up(waiter: &WaiterClient, times: u32) -> Result<(), Failure> {
    for n in 0..u64::from(times) {
        black_box(waiter.next(black_box(n)).await?);
    }
    Ok(())
}

/// Calls of a local service, through `before` hooks and optionally an `around` hook.
async fn through(before: usize, wraps: bool, times: u32) -> Result<(), Failure> {
    let node = chained(before, wraps).await?;
    let served = CounterClient::new(&node);
    for n in 0..u64::from(times) {
        black_box(served.next(black_box(n)).await?);
    }
    Ok(())
}

/// Concurrent calls over an in-memory network. Covers client and server, but not the kernel.
async fn remote(times: u32, callers: usize, bytes: usize) -> Result<(), Failure> {
    let network = MemoryNetwork::new(1);
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 7000));
    let _server = Nebula::serve_in_memory(&network, addr(1)).await?;
    let client = Nebula::in_memory(&network, addr(2), addr(1)).await?;
    client.knows(1).await?;
    let payload = Bytes::from(vec![7; bytes]);
    // Warm-up, until the packet size is stable.
    for _ in 0..20 {
        client.echo(payload.clone()).await?;
    }
    for _ in 0..times {
        for reply in join_all((0..callers).map(|_| client.echo(payload.clone()))).await {
            reply?;
        }
    }
    Ok(())
}

/// Direct calls between nodes that have relay and TCP support enabled, like every node that accepts
/// remote connections.
async fn with_relay_sockets(times: u32) -> Result<(), Failure> {
    let network = MemoryNetwork::new(1);
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 7000));
    let node = |name, n| {
        Node::builder(name).memory(network.clone(), addr(n)).cookie("micro").reach(Reach::Auto)
    };
    let _server = node("server", 1).serve(Parrot).start().await?;
    let caller = node("caller", 2).seed(addr(1).to_string()).start().await?;
    let (echoer, payload) = (EchoerClient::new(&caller), Bytes::from(vec![7; 64]));
    for _ in 0..times + 20 {
        echoer.echo(payload.clone()).await?;
    }
    Ok(())
}

/// Concurrent calls for 64 keys: either to their actors, or as sticky calls.
async fn with_keys<const IS_KEYED: bool>(times: u32) -> Result<(), Failure> {
    let (_server, client) = Keys::<IS_KEYED, 64>::in_memory().await?;
    let payload = Bytes::from(vec![7; 64]);
    for _ in 0..times {
        for reply in join_all((0..64).map(|_| client.echo(payload.clone()))).await {
            reply?;
        }
    }
    Ok(())
}

/// Calls over UDP, one at a time. Each of the two nodes has one thread.
fn over_udp(times: u32, bytes: usize) -> Result<(), Failure> {
    let serving = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let server = serving.block_on(Nebula::serve(ServerOptions {
        nodes: 1,
        seed: None,
        services: 1,
        methods: 1,
    }))?;
    let (addr, payload) = (server.addr.clone(), Bytes::from(vec![7; bytes]));
    in_task(&Builder::new_current_thread().enable_all().build()?, async move {
        let client = Nebula::connect(&addr).await?;
        for _ in 0..times {
            client.echo(payload.clone()).await?;
        }
        Ok(())
    })
}

/// Calls to a node whose contract has different argument names.
async fn with_names(times: u32) -> Result<(), Failure> {
    let network = MemoryNetwork::new(1);
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 7000));
    let _server = Nebula::serve_in_memory(&network, addr(1)).await?;
    let client = Nebula::in_memory(&network, addr(2), addr(1)).await?;
    client.knows(1).await?;
    let echoer = RenamedEchoerClient::new(&client.node);
    let payload = Bytes::from(vec![7; 64]);
    for _ in 0..times + 20 {
        echoer.echo(payload.clone()).await?;
    }
    Ok(())
}
