//! Operations within one process.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::hint::black_box;
use std::net::SocketAddr;
use std::task::Poll;

use harness::Failure;
use macula::MemoryNetwork;
use macula::identity::NodeId;
use nebula::Service;
use nebula::nodes::{NodeFacts, NodeInfo, Nodes};
use nebula::plugin::{Around, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use tokio::runtime::Runtime;

const SELECTOR: &str = "(&db | &cache) !&us !@\"node-7@host-7\"";

/// A service whose method returns immediately.
#[service(global)]
trait Counter {
    /// Returns the next number.
    #[api(idempotent)]
    async fn next(&self, after: u64) -> u64;
}

/// The implementation of [`Counter`].
#[derive(Clone, Copy, Debug)]
struct Incrementer;

impl Counter for Incrementer {
    async fn next(&self, after: u64) -> u64 {
        after + 1
    }
}

/// A plugin with a `before` hook. The field is the plugin's name.
#[derive(Clone, Copy, Debug)]
struct Before(&'static str);

#[nebula::plugin]
impl Plugin for Before {
    fn name(&self) -> Cow<'static, str> {
        self.0.into()
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        black_box(call);
        Ok(())
    }
}

/// A plugin with an `around` hook.
#[derive(Clone, Copy, Debug)]
struct AroundPlugin;

#[nebula::plugin]
impl Plugin for AroundPlugin {
    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        call.next().await
    }
}

/// Starts a node on an in-memory network that serves [`Counter`] with up to seven [`Before`]
/// plugins, and optionally [`AroundPlugin`].
async fn chained(before: usize, wraps: bool) -> Result<Node, Failure> {
    let addr = SocketAddr::from(([10, 0, 0, 1], 1));
    let node = Node::builder("bench").memory(MemoryNetwork::new(1), addr).cookie("micro");
    let node = node.start().await?;
    let names = ["a", "b", "c", "d", "e", "f", "g"];
    let service = names.into_iter().take(before);
    let service =
        service.fold(Service::new(Incrementer), |service, name| service.plugin(Before(name)));
    let service = if wraps { service.plugin(AroundPlugin) } else { service };
    node.serve(service).await?;
    Ok(node)
}

/// Starts a node on an in-memory network that serves [`Counter`].
async fn node() -> Result<Node, Failure> {
    let addr = SocketAddr::from(([10, 0, 0, 1], 1));
    let node = Node::builder("bench").memory(MemoryNetwork::new(1), addr).cookie("micro");
    Ok(node.serve(Incrementer).start().await?)
}

/// Creates a snapshot of a thousand nodes.
fn thousand_nodes() -> Nodes {
    let nodes = (0..1000_u32).map(|n| {
        let mut id = [0; 32];
        id[..4].copy_from_slice(&n.to_be_bytes());
        let mut facts = NodeFacts::new(NodeId::from_bytes(id), format!("node-{n}@host-{}", n % 50));
        let tags = [["db", "web", "cache"][n as usize % 3], ["eu", "us"][n as usize % 2]];
        facts.tags = tags.into_iter().map(str::to_owned).collect::<BTreeSet<_>>();
        NodeInfo::new(facts)
    });
    Nodes::new(nodes.collect())
}

pub fn snapshots_and_selectors(runtime: &Runtime, name: &str, times: u32) -> Result<(), Failure> {
    let selector: Selector = SELECTOR.parse().map_err(|_| "invalid selector")?;
    let (node, nodes) = (runtime.block_on(node())?, thousand_nodes());
    for _ in 0..times {
        match name {
            "snapshot" => drop(black_box(node.nodes())),
            "selector-parse" => drop(black_box(black_box(SELECTOR).parse::<Selector>())),
            _ => drop(black_box(nodes.matching(black_box(&selector)).count())),
        }
    }
    Ok(())
}

pub async fn here(name: String, times: u32) -> Result<(), Failure> {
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
        poll_fn(|task| {
            if std::mem::replace(&mut has_waited, true) {
                Poll::Ready(after + 1)
            } else {
                task.waker().wake_by_ref();
                Poll::Pending
            }
        })
        .await
    }
}

/// Calls to a handler that yields once.
pub async fn waiting(name: String, times: u32) -> Result<(), Failure> {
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
pub async fn through(before: usize, wraps: bool, times: u32) -> Result<(), Failure> {
    let node = chained(before, wraps).await?;
    let served = CounterClient::new(&node);
    for n in 0..u64::from(times) {
        black_box(served.next(black_box(n)).await?);
    }
    Ok(())
}
