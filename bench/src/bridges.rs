//! `-- bridges`: compares a call through two bridges with a call within a cluster.
//!
//! All nodes run on one thread and use UDP on loopback, so a call's latency equals its total CPU
//! time across all nodes.

use std::fmt::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use harness::Failure;
use harness::args::Args;
use harness::targets::{self, TargetRow};
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula_federation::{Bridge, Quota};

/// Concurrent callers, and the bytes of each request and each reply.
const WORKLOADS: [(usize, usize); 3] = [(1, 64), (64, 64), (16, 16 << 10)];
/// Maximum cost of a call through two bridges, as a multiple of a call within a cluster.
const TARGET: f64 = 4.0;
const START_TIMEOUT: Duration = Duration::from_secs(30);

#[service(global)]
trait Mirror {
    #[api(idempotent)]
    async fn reflect(&self, body: Bytes) -> Bytes;
}

struct EchoServer;

impl Mirror for EchoServer {
    async fn reflect(&self, body: Bytes) -> Bytes {
        body
    }
}

/// `bridges [--rounds 7] [--slice 400]`.
///
/// # Errors
/// A node does not start, a call fails, or an argument is invalid.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let rounds = args.number_option("--rounds", 7_usize)?.max(1);
    let slice = Duration::from_millis(args.number_option("--slice", 400)?);
    args.end()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("{}", runtime.block_on(measure(rounds, slice))?);
    Ok(())
}

async fn measure(rounds: usize, slice: Duration) -> Result<String, Failure> {
    let clients = start().await?;
    let mut rows = Vec::new();
    let mut figures = format!(
        "CPU µs per call, for all nodes on one thread: medians of {rounds} rounds of {slice:?}.\n\n\
         | callers | bytes | in a cluster without a bridge | in a cluster with a bridge | through two bridges |\n\
         |---:|---:|---:|---:|---:|\n"
    );
    for (callers, bytes) in WORKLOADS {
        let mut turns = [const { Vec::new() }; 3];
        // The first round warms up.
        for round in 0..=rounds {
            for (client, turns) in clients.iter().zip(&mut turns) {
                let micros = turn(client, callers, bytes, slice).await?;
                turns.extend((round > 0).then_some(micros));
            }
        }
        let [plain, near, far] = turns.map(|mut turns| {
            turns.sort_by(f64::total_cmp);
            turns[turns.len() / 2]
        });
        writeln!(figures, "| {callers} | {bytes} | {plain:.1} | {near:.1} | {far:.1} |")?;
        rows.push(TargetRow {
            what: format!("a {bytes} B call through two bridges, concurrency {callers}"),
            limit: format!("≤ {TARGET} × a call within a cluster"),
            measured: format!("{:.2} ×", far / plain),
            met: Some(far <= TARGET * plain),
        });
    }
    Ok(format!("{}\n{figures}", targets::table(&rows)))
}

/// Returns the time per call, in µs.
async fn turn(
    client: &MirrorClient,
    callers: usize,
    bytes: usize,
    slice: Duration,
) -> Result<f64, Failure> {
    let (body, began) = (Bytes::from(vec![7; bytes]), Instant::now());
    let caller = |_| {
        let (client, body) = (client.clone(), body.clone());
        tokio::spawn(async move {
            let mut calls = 0_u32;
            while calls == 0 || began.elapsed() < slice {
                client.reflect(body.clone()).await?;
                calls += 1;
            }
            Ok::<_, Failure>(calls)
        })
    };
    let calls = try_join_all((0..callers).map(caller)).await?;
    let calls = calls.into_iter().sum::<Result<u32, _>>()?;
    Ok(began.elapsed().as_secs_f64() * 1e6 / f64::from(calls))
}

/// Starts the clusters, and returns the clients for the three columns.
async fn start() -> Result<[MirrorClient; 3], Failure> {
    let lone_server = node("alone", "server", None).serve(EchoServer).start().await?;
    let alone = node("alone", "caller", Some(&lone_server)).start().await?;
    let server = node("hq", "server", None).serve(EchoServer).start().await?;
    let near = node("hq", "caller", Some(&server)).start().await?;
    let far = node("shop", "caller", None).start().await?;

    let mut quota = Quota::default();
    quota.bytes_per_second = u64::MAX;
    let hq = Bridge::builder("hq", node("hq", "bridge", Some(&server)), node("world", "hq", None));
    let hq = hq.export(["Mirror"]).quota(quota).start().await?;
    let outer = node("world", "shop", Some(hq.outer()));
    let shop = Bridge::builder("shop", node("shop", "bridge", Some(&far)), outer);
    shop.import(["Mirror@hq"]).start().await?;

    alone.wait_for_services(["Mirror"], START_TIMEOUT).await?;
    near.wait_for_services(["Mirror", "nebula.bridge"], START_TIMEOUT).await?;
    far.wait_for_services(["Mirror@hq"], START_TIMEOUT).await?;
    Ok([&alone, &near, &far].map(MirrorClient::new))
}

fn node(realm: &str, name: &str, seed: Option<&Node>) -> NodeBuilder {
    let builder = Node::builder(name).realm(realm).cookie(format!("benchmark secret for {realm}"));
    let builder = builder.listen(([127, 0, 0, 1], 0).into());
    let builder = builder.local_discovery(false).seeds_from_env(false);
    seed.iter().fold(builder, |builder, seed| builder.seed(seed.local_addr().to_string()))
}
