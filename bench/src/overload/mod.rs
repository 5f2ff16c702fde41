//! `-- overload`: goodput against offered load, with an open-loop client and a server process that
//! has a known capacity.

mod chart;
mod servers;

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use harness::Failure;
use harness::args::Args;
use harness::process::Process;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep_until, timeout};

pub use self::servers::serve;
use self::servers::{CANDIDATES, Candidate, Client, TIMEOUT, WORKLOADS, Workload};

/// Calls are measured after the warm-up, during which queues fill and the adaptive concurrency
/// limit converges. CPU-bound handlers also have a backlog to drain.
const WARM_UP: Duration = Duration::from_secs(12);
const CPU_WARM_UP: Duration = Duration::from_secs(30);
const MEASURED: Duration = Duration::from_secs(6);

/// The result of one candidate at one load.
#[derive(Clone, Copy, Debug)]
struct Point {
    /// Successes per second, as a share of the capacity.
    goodput: f64,
    /// The median latency of the successes.
    latency: Option<Duration>,
    /// The seconds in which goodput was below half of what was possible.
    bad_seconds: usize,
}

/// The offered load as a multiple of the capacity, and the result of each candidate.
type Row = (f64, Vec<Point>);

/// Runs the benchmark.
///
/// # Errors
/// The arguments are invalid, or a server does not start.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let (only, chart) = (args.option("--only"), args.option("--chart"));
    args.end()?;
    println!("# Overload\n\n{}", harness::machine::provenance()?);
    pin(1)?;
    let runtime = tokio::runtime::Runtime::new()?;
    println!(
        "Goodput as a share of the capacity, and the median latency of successes. In brackets:"
    );
    println!("the seconds of the warm-up in which goodput was below 50 %, if it has recovered.");
    for workload in WORKLOADS.iter().filter(|it| only.as_ref().is_none_or(|id| id == it.id)) {
        let names = CANDIDATES.map(Candidate::name).join(" | ");
        println!("\n{}\n\n| offered load | {names} |\n|---|---:|---:|---:|", workload.title);
        let mut rows = Vec::new();
        for load in workload.loads {
            let points = runtime.block_on(measure_all(workload, *load))?;
            println!("| {load} × | {} |", Vec::from_iter(points.iter().map(cell)).join(" | "));
            rows.push((*load, points));
        }
        if let Some(file) = chart.as_ref().filter(|_| !workload.uses_cpu) {
            std::fs::write(file, chart::draw(&rows))?;
        }
    }
    Ok(())
}

/// Restricts this thread, and those that it starts later, to one core.
fn pin(core: usize) -> Result<(), Failure> {
    let mut cores = CpuSet::new();
    cores.set(core)?;
    Ok(sched_setaffinity(Pid::this(), &cores)?)
}

fn cell(point: &Point) -> String {
    let latency = point.latency.map(|time| format!(", {} ms", time.as_millis()));
    let has_recovered = point.bad_seconds > 0 && point.goodput > 0.5;
    let outage = if has_recovered { format!(" ({} s)", point.bad_seconds) } else { String::new() };
    format!("{:.0} %{}{outage}", point.goodput * 100.0, latency.unwrap_or_default())
}

/// Measures all candidates: concurrently if the workload is not CPU-bound, since the servers can
/// then share their core, and sequentially otherwise.
async fn measure_all(workload: &Workload, load: f64) -> Result<Vec<Point>, Failure> {
    let runs = CANDIDATES.map(|candidate| measure(candidate, workload, load));
    if !workload.uses_cpu {
        return try_join_all(runs).await;
    }
    let mut points = Vec::new();
    for run in runs {
        points.push(run.await?);
    }
    Ok(points)
}

async fn measure(candidate: Candidate, workload: &Workload, load: f64) -> Result<Point, Failure> {
    let words = ["overload-server", candidate.name(), workload.id];
    let mut server = Process::start(&words)?;
    let client = Client::connect(candidate, server.line()?.trim()).await?;
    let interval = Duration::from_secs_f64(1.0 / (workload.capacity * load));
    let warm_up = if workload.uses_cpu { CPU_WARM_UP } else { WARM_UP };
    let (start, end, mut calls) = (Instant::now(), warm_up + MEASURED, Vec::new());
    // The load continues until the last measured call has ended.
    for due in (0..).map(|n| interval * n).take_while(|due| *due < end + TIMEOUT) {
        sleep_until(start + due).await;
        let client = client.clone();
        let call = tokio::spawn(async move {
            let succeeded = timeout(TIMEOUT, client.call()).await.unwrap_or(false);
            succeeded.then(|| (due, (start + due).elapsed()))
        });
        calls.extend((due < end).then_some(call));
    }
    let (mut latencies, mut per_second) = (Vec::new(), vec![0.0; warm_up.as_secs() as usize]);
    for (due, latency) in join_all(calls).await.into_iter().flatten().flatten() {
        match per_second.get_mut(due.as_secs() as usize) {
            Some(successes) => *successes += 1.0,
            None => latencies.push(latency),
        }
    }
    let possible = workload.capacity * load.min(1.0);
    let bad_seconds = per_second.iter().filter(|successes| **successes < possible / 2.0).count();
    latencies.sort_unstable();
    let goodput = latencies.len() as f64 / MEASURED.as_secs_f64() / workload.capacity;
    Ok(Point { goodput, latency: latencies.get(latencies.len() / 2).copied(), bad_seconds })
}
