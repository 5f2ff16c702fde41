//! Soak test of twenty processes under steady load and churn: `soak [SECONDS]`, one hour by
//! default. Prints a line per sample, and at the end the memory growth per hour and whether it is
//! at most one percent.
//!
//! Four of the servers are killed or shut down in turn, and restart at the same address. The other
//! servers and the client, which is this process, run throughout; memory and tasks are measured on
//! them. `SOAK_SERVERS` (19), `SOAK_RATE` (100 calls per second) and `SOAK_EVERY` (10 seconds
//! between departures) change the load. Requires Linux, and the `node` binary in the same
//! directory.
//!
//! The test fails if an idempotent call failed. It also fails if, after the last call, calls are
//! still running or more tasks are alive than before. The memory slope is fitted to the second half
//! of the run and does not affect pass or fail: a short run is inconclusive, so the slope is
//! printed with its standard error. (Samples a minute apart are not independent, so the true error
//! is somewhat larger.) The slope is given for resident memory, which the allocator retains, and
//! for heap usage; a leak shows in both.

use std::alloc::System;
use std::error::Error;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use e2e::{LedgerClient, PATIENCE, Process, Site, Work, heap_kib, row, until};
use nebula::Node;
use nebula::prelude::*;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use test_support::env_number;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const SECOND: Duration = Duration::from_secs(1);
/// The number of servers that are repeatedly stopped and restarted.
const CHURN: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(15);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<(), Box<dyn Error>> {
    let seconds = std::env::args().nth(1).map_or(Ok(3600), |text| text.parse())?;
    let time = Duration::from_secs(seconds);
    let servers = env_number("SOAK_SERVERS").unwrap_or(19).max(CHURN as u64 + 1) as usize;
    let dir = std::env::temp_dir().join(format!("soak-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let site = Site::new(&dir, std::env::current_exe()?.with_file_name("node"));
    let soaked = soak(&site, time, servers).await;
    fs::remove_dir_all(&dir)?;
    soaked
}

async fn soak(site: &Site, time: Duration, servers: usize) -> Result<(), Box<dyn Error>> {
    let mut stay = Vec::new();
    for n in 0..servers {
        stay.push(site.serve(&format!("s{n:02}")).await);
    }
    let node = site.node("client").start().await?;
    let names: Vec<_> = stay.iter().map(|server| server.name().to_owned()).collect();
    site.sees(&node, &names.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let go = stay.split_off(servers - CHURN);
    let tasks = settled(&node, &stay, None).await;

    let (calls, stop) = (Arc::<Calls>::default(), Arc::<AtomicBool>::default());
    let caller = tokio::spawn(call(site.clone(), node.clone(), calls.clone(), stop.clone()));
    let sampling = sample(site, &node, &stay, &calls, time);
    let sampling = async {
        let samples = sampling.await;
        stop.store(true, Relaxed);
        samples
    };
    let (mut samples, (departures, go)) = tokio::join!(sampling, churn(site, &node, go, &stop));
    caller.await?;
    let everybody: Vec<_> = names.iter().map(String::as_str).collect();
    site.sees(&node, &everybody).await;
    let after = settled(&node, &stay, Some(tasks)).await;

    let warm = time.as_secs_f64() / 3600.0 / 2.0;
    samples.retain(|sample| sample.hours >= warm);
    println!("{departures} departures; {} samples after the first half", samples.len());
    let mut figures = Vec::new();
    for (name, of) in [
        ("resident memory of a server", Sample::server as fn(&Sample) -> f64),
        ("heap of a server", Sample::server_heap),
        ("resident memory of the client", Sample::client),
        ("heap of the client", Sample::heap),
    ] {
        let points: Vec<_> = samples.iter().map(|sample| (sample.hours, of(sample))).collect();
        let (mean, slope, error) = slope(&points);
        println!("{name}: {mean:.0} KiB, {slope:+.0} ± {error:.0} KiB/h");
        let [slope, error] = [slope, error].map(|change| 100.0 * change / mean);
        figures.push(format!("{name} {slope:+.2} ± {error:.2} %/h: {}", verdict(slope, error)));
    }
    row(
        24,
        "an hour of calls of all kinds with churn",
        "memory ≤ 1 %/h, tasks as before",
        format!("{}; tasks {tasks} before, {after} after", figures.join("; ")),
        format!(
            "{} calls in {} s, {} processes, {departures} departures",
            calls.made.load(Relaxed),
            time.as_secs(),
            servers + 1,
        ),
    );
    println!("tasks: {tasks} before, {after} after, on {} nodes", stay.len() + 1);
    for server in stay.into_iter().chain(go) {
        server.kill().await;
    }
    match calls.failed.load(Relaxed) {
        0 => Ok(()),
        failed => Err(format!("{failed} idempotent calls failed").into()),
    }
}

/// Samples the long-lived servers 360 times over the run, with the interval clamped to between two
/// seconds and one minute. Memory use varies, so more samples give a more precise slope.
async fn sample(
    site: &Site,
    node: &Node,
    stay: &[Process],
    calls: &Calls,
    time: Duration,
) -> Vec<Sample> {
    let start = Instant::now();
    let every = (time / 360).clamp(2 * SECOND, 60 * SECOND);
    let mut samples = Vec::new();
    println!(
        "seconds | calls | failed: idempotent, others | server KiB: resident, heap | client KiB: resident, heap | tasks"
    );
    while start.elapsed() < time {
        sleep_until(start + every * (samples.len() as u32 + 1)).await;
        let resident: u64 = stay.iter().filter_map(|server| resident_kib(server.pid())).sum();
        let sample = Sample {
            hours: start.elapsed().as_secs_f64() / 3600.0,
            server: resident as f64 / stay.len() as f64,
            server_heap: stay.iter().filter_map(|server| site.heap_kib(server.name())).sum::<f64>()
                / stay.len() as f64,
            client: resident_kib(std::process::id()).unwrap_or_default() as f64,
            heap: heap_kib(&HEAP.stats()),
        };
        println!(
            "{} | {} | {}, {} | {:.0}, {:.0} | {:.0}, {:.0} | {}",
            start.elapsed().as_secs(),
            calls.made.load(Relaxed),
            calls.failed.load(Relaxed),
            calls.failed_once.load(Relaxed),
            sample.server,
            sample.server_heap,
            sample.client,
            sample.heap,
            alive(node, stay).map_or("?".to_owned(), |alive| alive.tasks.to_string()),
        );
        samples.push(sample);
    }
    samples
}

/// The results of the calls so far.
#[derive(Debug, Default)]
struct Calls {
    made: AtomicU64,
    /// The failures of idempotent calls.
    failed: AtomicU64,
    /// The failures of non-idempotent calls, whose servers are killed mid-call.
    failed_once: AtomicU64,
}

/// Makes calls of all kinds, at a steady rate.
async fn call(site: Site, node: Node, calls: Arc<Calls>, stop: Arc<AtomicBool>) {
    let rate = env_number("SOAK_RATE").unwrap_or(100).clamp(1, 10_000);
    let mut ticks = interval(SECOND / rate as u32);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut under_way = JoinSet::new();
    let ms = Duration::from_millis;
    for number in 0_u64.. {
        if stop.load(Relaxed) {
            break;
        }
        ticks.tick().await;
        while under_way.try_join_next().is_some() {}
        let (site, node, calls) = (site.clone(), node.clone(), Arc::clone(&calls));
        under_way.spawn(async move {
            let ledger = LedgerClient::new(&node).with(|options| options.timeout(TIMEOUT));
            let work = match number % 20 {
                // Fan-out results are ignored, because a server that was just killed does not
                // reply.
                0 => return drop(ledger.whoami().timeout(SECOND).all().await),
                1 => return drop(ledger.whoami().timeout(SECOND).quorum(majority()).await),
                2 => {
                    let bytes = vec![7; 100_000];
                    let reversed = ledger.reversed(bytes).await.is_ok();
                    calls.failed.fetch_add(u64::from(!reversed), Relaxed);
                    calls.made.fetch_add(1, Relaxed);
                    return;
                }
                3..8 => Work::AddSlowly(ms(20)),
                8..14 => Work::FindSlowly(ms(20)),
                _ => Work::Find,
            };
            let outcome = work.once(&site, &node, TIMEOUT).await;
            calls.made.fetch_add(1, Relaxed);
            if let Err(error) = &outcome.result {
                let failed = if outcome.idempotent { &calls.failed } else { &calls.failed_once };
                failed.fetch_add(1, Relaxed);
                if outcome.idempotent {
                    eprintln!("{error:#}");
                }
            }
        });
    }
    under_way.join_all().await;
}

/// Stops servers in turn, alternating SIGKILL and graceful shutdown, and restarts them. Returns the
/// number of stops and the final servers.
async fn churn(
    site: &Site,
    node: &Node,
    mut go: Vec<Process>,
    stop: &AtomicBool,
) -> (u32, Vec<Process>) {
    let every = Duration::from_secs(env_number("SOAK_EVERY").unwrap_or(10));
    let (start, mut departures) = (Instant::now(), 0);
    while !stop.load(Relaxed) {
        let server = go.remove(0);
        let (name, addr) = (server.name().to_owned(), server.addr());
        if departures % 2 == 0 {
            server.kill().await;
        } else {
            server.leave().await;
        }
        departures += 1;
        let back = site.serve_at(&name, addr).await;
        site.reaches(node, &back).await;
        go.push(back);
        sleep_until(start + every * departures).await;
    }
    (departures, go)
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    hours: f64,
    server: f64,
    server_heap: f64,
    client: f64,
    heap: f64,
}

impl Sample {
    fn server(&self) -> f64 {
        self.server
    }

    fn server_heap(&self) -> f64 {
        self.server_heap
    }

    fn client(&self) -> f64 {
        self.client
    }

    fn heap(&self) -> f64 {
        self.heap
    }
}

/// The running calls and tasks of the long-lived servers and the client.
#[derive(Clone, Copy, Debug, Default)]
struct Alive {
    tasks: u64,
    calls: u64,
}

/// Returns `None` until all of these nodes have reported their counts.
fn alive(node: &Node, stay: &[Process]) -> Option<Alive> {
    let nodes = node.nodes();
    let mut sum = Alive::default();
    for name in stay.iter().map(Process::name).chain(["client"]) {
        let info = nodes.by_name(name)?;
        let runtime = info.runtime()?;
        sum.tasks += u64::from(runtime.tasks);
        sum.calls += u64::from(runtime.in_flight) + u64::from(runtime.queued);
    }
    Some(sum)
}

/// Waits until no calls are running and, if `most` is set, at most that many tasks are alive.
/// Returns the number of tasks.
async fn settled(node: &Node, stay: &[Process], most: Option<u64>) -> u64 {
    let mut tasks = 0;
    let start = Instant::now();
    until("the nodes are idle", async || {
        let Some(alive) = alive(node, stay) else { return false };
        tasks = alive.tasks;
        // The reported values are a few seconds old.
        let said = start.elapsed() > PATIENCE / 5;
        said && alive.calls == 0 && most.is_none_or(|most| tasks <= most)
    })
    .await;
    tasks
}

/// Returns the resident memory of a process in KiB, or `None` if it has exited.
fn resident_kib(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok()
}

/// Returns whether the growth is at most one percent, with a margin of two standard errors.
fn verdict(slope: f64, error: f64) -> &'static str {
    match () {
        () if slope + 2.0 * error <= 1.0 => "met",
        () if slope - 2.0 * error > 1.0 => "missed",
        // The run was too short for a result.
        () => "inconclusive",
    }
}

/// Returns the mean of the points, the slope of the least-squares line, and the slope's standard
/// error.
fn slope(points: &[(f64, f64)]) -> (f64, f64, f64) {
    let count = points.len() as f64;
    let mean = |of: fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / count;
    let (x, y) = (mean(|point| point.0), mean(|point| point.1));
    let spread: f64 = points.iter().map(|point| (point.0 - x).powi(2)).sum();
    let slope = points.iter().map(|point| (point.0 - x) * (point.1 - y)).sum::<f64>() / spread;
    let rest: f64 = points.iter().map(|point| (point.1 - y - slope * (point.0 - x)).powi(2)).sum();
    (y, slope, (rest / (count - 2.0) / spread).sqrt())
}

#[cfg(test)]
mod tests_of_figures {
    use super::*;

    #[test]
    fn slope_of_a_line_is_exact() {
        let points: Vec<_> = (0..10).map(|n| (f64::from(n), 100.0 + 3.0 * f64::from(n))).collect();
        let (mean, slope, error) = slope(&points);
        assert!((mean - 113.5).abs() < 1e-9 && (slope - 3.0).abs() < 1e-9 && error < 1e-6);
    }

    #[test]
    fn verdict_is_met_missed_or_unknown() {
        let words = [(0.5, 0.2), (-3.0, 1.0), (0.5, 0.3), (1.5, 0.3), (1.5, 0.2), (f64::NAN, 0.0)];
        let words = words.map(|(slope, error)| verdict(slope, error));
        let unknown = "inconclusive";
        assert_eq!(words, ["met", "met", unknown, unknown, "missed", unknown]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn resident_memory_is_known_only_for_a_running_process() {
        assert!(resident_kib(std::process::id()).unwrap() > 100);
        assert_eq!(resident_kib(u32::MAX), None);
    }
}
