//! The child processes. Each exits when its stdin is closed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use harness::args::Args;
use harness::{Failure, delays, orders};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::candidates::Product;
use crate::candidates::iroh::Iroh;
use crate::candidates::nebula::Nebula;

/// Timeout for startup, and for the last calls of a workload.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of idle nodes that start concurrently.
const GROUP: usize = 25;

/// `ROLE PRODUCT [RELAY [SERVER]]`, where `RELAY` and `SERVER` are contacts.
///
/// | role | ready | commands |
/// |---|---|---|
/// | `relay`, `server` | when running | |
/// | `caller` | after the first reply | `calls BYTES CALLERS MILLISECONDS`: p50 and p99 in µs, and calls per second |
/// | `idle` | immediately | `grow NODES`: starts nodes until there are `NODES`; `connected`: how many are connected to the relay |
///
/// # Errors
/// An argument is invalid, or startup fails.
pub fn run(role: &str, mut args: Args) -> Result<(), Failure> {
    match args.next().as_deref() {
        Some("nebula") => run_role::<Nebula>(role, args),
        Some("iroh") => run_role::<Iroh>(role, args),
        other => Err(format!("unknown product {other:?}").into()),
    }
}

fn run_role<P: Product>(role: &str, mut args: Args) -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let [relay, server] = [(); 2].map(|()| args.next().unwrap_or_default());
    match role {
        "relay" => keep(finish(&runtime, WAIT_TIMEOUT, P::relay())?),
        "server" => keep(finish(&runtime, WAIT_TIMEOUT, P::server(&relay))?),
        "caller" => caller::<P>(&runtime, &relay, &server),
        "idle" => idle_nodes::<P>(&runtime, &relay),
        _ => Err(format!("unknown role `{role}`").into()),
    }
}

/// Runs `work` with the timeout `time`.
fn finish<T>(
    runtime: &Runtime,
    time: Duration,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let done = runtime.block_on(async { timeout(time, work).await });
    done.map_err(|_| format!("timed out after {time:?}"))?
}

fn keep<T>((_running, contact): (T, String)) -> Result<(), Failure> {
    orders::ready(&contact, &[])?;
    orders::carry_out(|order, _| Err(unknown(order)))
}

fn unknown(order: &str) -> Failure {
    format!("unknown command `{order}`").into()
}

fn caller<P: Product>(runtime: &Runtime, relay: &str, server: &str) -> Result<(), Failure> {
    let first_call = async {
        let client = P::client(relay, server).await?;
        P::echo(&client, Bytes::from_static(&[7; 64])).await?;
        Ok(Arc::new(client))
    };
    let client = finish(runtime, WAIT_TIMEOUT, first_call)?;
    orders::ready("", &[])?;
    orders::carry_out(|order, mut args| {
        if order != "calls" {
            return Err(unknown(order));
        }
        let body = Bytes::from(vec![7; args.number("BYTES")?]);
        let callers: usize = args.number("CALLERS")?;
        let time = Duration::from_millis(args.number("MILLISECONDS")?);
        let began = Instant::now();
        let start = |_| runtime.spawn(call_until::<P>(began + time, client.clone(), body.clone()));
        let all = try_join_all((0..callers).map(start));
        let all = finish(runtime, time + WAIT_TIMEOUT, async { Ok(all.await?) })?;
        let seconds = began.elapsed().as_secs_f64();
        let micros = all.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        let rate = micros.len() as f64 / seconds;
        let [p50, p99] = delays::p50_p99(micros);
        Ok(vec![p50, p99, rate])
    })
}

/// Makes sequential calls, at least one. Returns each latency in microseconds.
async fn call_until<P: Product>(
    end: Instant,
    client: Arc<P::Client>,
    body: Bytes,
) -> Result<Vec<f64>, Failure> {
    let mut micros = Vec::new();
    while micros.is_empty() || Instant::now() < end {
        let sent = Instant::now();
        let reply = P::echo(&client, body.clone()).await?;
        micros.push(sent.elapsed().as_secs_f64() * 1e6);
        if reply != body {
            return Err("the reply differs from the request".into());
        }
    }
    Ok(micros)
}

fn idle_nodes<P: Product>(runtime: &Runtime, relay: &str) -> Result<(), Failure> {
    let mut nodes = Vec::new();
    orders::ready("", &[])?;
    orders::carry_out(|order, mut args| match order {
        "grow" => {
            let count: usize = args.number("NODES")?;
            while nodes.len() < count {
                let group = nodes.len()..count.min(nodes.len() + GROUP);
                let group = try_join_all(group.map(|number| connected_node::<P>(relay, number)));
                let started = finish(runtime, WAIT_TIMEOUT, group);
                nodes.extend(started.map_err(|why| format!("after {} nodes: {why}", nodes.len()))?);
            }
            Ok(Vec::new())
        }
        "connected" => Ok(vec![nodes.iter().filter(|node| P::is_connected(node)).count() as f64]),
        _ => Err(unknown(order)),
    })
}

/// Starts an idle node and waits until it is connected. On a busy machine, startup returns before
/// the node has connected.
async fn connected_node<P: Product>(relay: &str, number: usize) -> Result<P::IdleNode, Failure> {
    let node = P::idle_node(relay, number).await?;
    while !P::is_connected(&node) {
        sleep(Duration::from_millis(50)).await;
    }
    Ok(node)
}
