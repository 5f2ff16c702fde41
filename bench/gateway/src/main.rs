//! Measures the cost of a request to the HTTP gateway, with a plain axum handler as the baseline.
//!
//! The gateway, the service that it calls and the load generator (this process) are separate
//! processes. The argument `describe` measures the schemas of a large service instead.

mod describe;
mod load;
mod servers;

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use harness::Failure;
use harness::targets::TargetRow;
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::load::Load;

/// The number of rounds. The table shows the median of each metric.
const TURNS: usize = 5;
const TURN: Duration = Duration::from_secs(2);

/// The handlers that are measured: the name in the table, and the path.
const HANDLERS: [(&str, &str); 3] = [
    ("axum alone", "/plain/find"),
    ("gateway, local service", "/Local/find"),
    ("gateway, service in another process", "/Remote/find"),
];

/// Maximum CPU overhead per request relative to a plain handler, in microseconds.
const MAX_CPU: f64 = 60.0;
/// Minimum requests per second with many connections.
const MIN_RATE: f64 = 20_000.0;

/// One round's results for one handler.
#[derive(Clone, Copy, Debug)]
struct Sample {
    per_second: f64,
    /// CPU time of the gateway process per request, in microseconds.
    cpu: f64,
    p50: Duration,
    p99: Duration,
}

/// A child process, terminated on drop.
struct Server {
    child: Child,
    /// The first line of the process's output.
    line: String,
}

impl Server {
    fn start(role: &str) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child = command.arg(role).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        let output = child.stdout.take().ok_or("cannot capture the child's stdout")?;
        BufReader::new(output).read_line(&mut line)?;
        Ok(Self { child, line: line.trim().to_owned() })
    }

    fn cpu_time(&self) -> Result<Duration, Failure> {
        let clock = clock_getcpuclockid(Pid::from_raw(self.child.id().cast_signed()))?;
        Ok(clock_gettime(clock)?.into())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn main() -> Result<(), Failure> {
    match std::env::args().nth(1).as_deref() {
        Some("service") => return servers::service(),
        Some("gateway") => return servers::gateway(),
        Some("describe") => {
            println!("{}", harness::targets::table(&describe::targets()?));
            return Ok(());
        }
        Some(_) => return Err("unknown argument; only `describe` is supported".into()),
        None => {}
    }
    let _service = Server::start("service")?;
    let gateway = Server::start("gateway")?;
    println!(
        "| connections | handler | requests/s | CPU µs per request | overhead over axum | p50 µs | p99 µs |"
    );
    println!("|---:|---|---:|---:|---:|---:|---:|");
    let mut targets = Vec::new();
    for connections in [1, 64] {
        let mut samples = [const { Vec::new() }; HANDLERS.len()];
        // Rounds are interleaved, so that changing machine conditions affect all handlers.
        for _ in 0..TURNS {
            for ((_, path), samples) in HANDLERS.iter().zip(&mut samples) {
                samples.push(measure(&gateway, path, connections)?);
            }
        }
        let alone = median(&samples[0], |sample| sample.cpu);
        for ((name, _), samples) in HANDLERS.iter().zip(&samples) {
            let cpu = median(samples, |sample| sample.cpu);
            if *name != HANDLERS[0].0 {
                let rate = median(samples, |sample| sample.per_second);
                targets.extend(limits(connections, name, cpu - alone, rate));
            }
            println!(
                "| {connections} | {name} | {:.0} | {cpu:.1} | {:.1} | {:.0} | {:.0} |",
                median(samples, |sample| sample.per_second),
                cpu - alone,
                median(samples, |sample| sample.p50.as_secs_f64() * 1e6),
                median(samples, |sample| sample.p99.as_secs_f64() * 1e6),
            );
        }
    }
    println!("\n{}", harness::targets::table(&targets));
    Ok(())
}

/// The gateway's target rows. CPU time is the overhead per request relative to a plain handler.
fn limits(connections: usize, name: &str, cpu: f64, rate: f64) -> Vec<TargetRow> {
    let target = |figure: &str, limit: String, measured: String, met: bool| TargetRow {
        what: format!("{name}, {connections} connections: {figure}"),
        limit,
        measured,
        met: Some(met),
    };
    let limit = format!("≤ {MAX_CPU} µs");
    let mut all =
        vec![target("CPU overhead over axum", limit, format!("{cpu:.0} µs"), cpu <= MAX_CPU)];
    if connections > 1 {
        let limit = format!("≥ {MIN_RATE}");
        all.push(target("requests/s", limit, format!("{rate:.0}"), rate >= MIN_RATE));
    }
    all
}

fn measure(gateway: &Server, path: &str, connections: usize) -> Result<Sample, Failure> {
    let load = Load { address: gateway.line.parse()?, path, connections };
    // Warm-up: connection setup and fetching a description are not measured.
    load.run(TURN / 10)?;
    let (began, cpu) = (Instant::now(), gateway.cpu_time()?);
    let mut times = load.run(TURN)?;
    let (lasted, cpu) = (began.elapsed(), gateway.cpu_time()? - cpu);
    times.sort_unstable();
    let count = times.len().max(1) as f64;
    let percentile = |part: usize| times.get(times.len() * part / 100).copied().unwrap_or_default();
    Ok(Sample {
        per_second: count / lasted.as_secs_f64(),
        cpu: cpu.as_secs_f64() * 1e6 / count,
        p50: percentile(50),
        p99: percentile(99),
    })
}

fn median(samples: &[Sample], figure: impl Fn(&Sample) -> f64) -> f64 {
    let mut figures: Vec<_> = samples.iter().map(figure).collect();
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or_default()
}
