//! `-- grow`: measures how the CPU time of a call depends on its payload, the number of callers,
//! the number of nodes that serve it, and the number of methods of a node. Then prints the
//! [`sizes`](crate::sizes) table.

use std::fmt::Write;
use std::time::Duration;

use harness::Failure;
use harness::args::Args;
use harness::meter::Meter;

use crate::process::{Client, Server};
use crate::sample::{Sample, Series};

/// Request and reply sizes in bytes, measured with [`FEW_CALLERS`] callers.
const PAYLOADS: [usize; 8] =
    [64, 1 << 10, 4 << 10, 16 << 10, 32 << 10, 64 << 10, 256 << 10, 1 << 20];
/// Concurrent callers, with 64 B each.
const CALLERS: [usize; 6] = [1, 4, 16, 64, 256, 1024];
/// Nodes that serve the method, all in one process.
const NODES: [usize; 4] = [2, 8, 32, 64];
/// Services per node, and methods per service.
const SERVED: [(usize, usize); 6] = [(1, 1), (16, 1), (256, 1), (1, 16), (1, 256), (8, 256)];
/// Concurrent callers while another parameter varies.
const FEW_CALLERS: usize = 16;
/// The body size while another parameter varies.
const SMALL_BODY: usize = 64;
/// Idle time after a node starts, for the directory records to propagate to all nodes.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// The warm-up time per measurement, in milliseconds.
const WARM_UP: u64 = 100;

/// The number and the duration of the measurements of each point.
#[derive(Clone, Copy, Debug)]
struct Turns {
    rounds: usize,
    millis: u64,
}

/// A client with its workload and results.
struct Point {
    client: Client,
    order: (usize, usize),
    series: Series,
}

/// `grow [--rounds 3] [--slice 400]`.
///
/// # Errors
/// A process or a call fails, or an argument is invalid.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let turns = Turns {
        rounds: args.number_option("--rounds", 3)?,
        millis: args.number_option("--slice", 400)?,
    };
    args.end()?;
    let mut all = Vec::new();
    let mut text = String::new();
    for table in [payloads, callers, nodes, served] {
        let (table, samples) = table(turns)?;
        eprintln!("{table}");
        text.push_str(&table);
        all.extend(samples);
    }
    let busy = crate::sample::median(all.iter().map(|sample| sample.others).collect());
    let text = format!(
        "Medians of {} rounds of {} ms each. Other programs kept {busy:.2} cores busy \
         in the median round.\n\n{text}",
        turns.rounds, turns.millis,
    );
    println!("{text}{}", crate::sizes::table(turns.rounds)?);
    Ok(())
}

type Table = (String, Vec<Sample>);

fn payloads(turns: Turns) -> Result<Table, Failure> {
    let orders = PAYLOADS.map(|bytes| (FEW_CALLERS, bytes));
    let samples = one_server(turns, &orders)?;
    let mut text = format!(
        "**Payload**, {FEW_CALLERS} callers of a typed method.\n\n| bytes | CPU µs | CPU ns/byte | \
         calls/s | MB/s | p50 µs | p99 µs |\n|---:|---:|---:|---:|---:|---:|---:|\n"
    );
    for (bytes, sample) in PAYLOADS.iter().zip(&samples) {
        let Sample { cpu, per_second, p50, p99, .. } = sample;
        let a_byte = cpu * 1000.0 / *bytes as f64;
        let moved = per_second * *bytes as f64 / 1e6;
        let bytes = size(*bytes);
        let _ = writeln!(
            text,
            "| {bytes} | {cpu:.2} | {a_byte:.2} | {per_second:.0} | {moved:.0} | {p50:.0} | {p99:.0} |"
        );
    }
    text.push('\n');
    Ok((text, samples))
}

fn callers(turns: Turns) -> Result<Table, Failure> {
    let orders = CALLERS.map(|callers| (callers, SMALL_BODY));
    let samples = one_server(turns, &orders)?;
    let mut text = format!(
        "**Callers**, {SMALL_BODY} B.\n\n| callers | CPU µs | calls/s | p50 µs | p99 µs |\n\
         |---:|---:|---:|---:|---:|\n"
    );
    for (callers, sample) in CALLERS.iter().zip(&samples) {
        let Sample { cpu, per_second, p50, p99, .. } = sample;
        let _ = writeln!(text, "| {callers} | {cpu:.2} | {per_second:.0} | {p50:.0} | {p99:.0} |");
    }
    text.push('\n');
    Ok((text, samples))
}

fn nodes(turns: Turns) -> Result<Table, Failure> {
    let mut text = format!(
        "**Nodes that serve the method**, {FEW_CALLERS} callers, {SMALL_BODY} B. The nodes share \
         a process. The idle CPU time of that process and the client is subtracted, and shown in \
         the last column.\n\n\
         | nodes | fixed node, CPU µs | load-balanced, CPU µs | calls/s | idle, CPU ms/s \
         |\n|---:|---:|---:|---:|---:|\n"
    );
    let mut all = Vec::new();
    for nodes in NODES {
        let server = Server::start(&["nebula", &nodes.to_string()], None)?;
        let client = |id| Client::start(id, &server, None);
        let mut points = ["nebula-one", "nebula"]
            .map(|id| Ok(Point::new(client(id)?, (FEW_CALLERS, SMALL_BODY))))
            .into_iter()
            .collect::<Result<Vec<_>, Failure>>()?;
        std::thread::sleep(IDLE_TIME);
        // This process sleeps in the meantime, so it adds no CPU time.
        let pids: Vec<_> =
            server.pids.iter().copied().chain(points.iter().map(|one| one.client.pid())).collect();
        let meter = Meter::with(&pids);
        let mark = meter.mark()?;
        std::thread::sleep(Duration::from_millis(2 * turns.millis));
        let used = meter.since(mark)?;
        let idle = used.cpu.as_secs_f64() / used.lasted.as_secs_f64();
        measure(turns, &mut points)?;
        let cpu: Vec<_> = points
            .iter()
            .map(|point| point.series.median())
            .map(|sample| (sample.cpu - idle * 1e6 / sample.per_second, sample))
            .collect();
        if let [(one, _), (spread, sample)] = cpu[..] {
            let _ = writeln!(
                text,
                "| {nodes} | {one:.2} | {spread:.2} | {:.0} | {:.0} |",
                sample.per_second,
                idle * 1000.0,
            );
        }
        all.extend(cpu.into_iter().map(|(_, sample)| sample));
    }
    text.push('\n');
    Ok((text, all))
}

fn served(turns: Turns) -> Result<Table, Failure> {
    let mut servers = Vec::new();
    let mut points = Vec::new();
    for (services, methods) in SERVED {
        let words = ["--services", &services.to_string(), "--methods", &methods.to_string()];
        let server = Server::start(&[&["macula"], &words[..]].concat(), None)?;
        points.push(Point::new(Client::start("macula", &server, None)?, (FEW_CALLERS, SMALL_BODY)));
        servers.push(server);
    }
    std::thread::sleep(IDLE_TIME);
    measure(turns, &mut points)?;
    let mut text = format!(
        "**Services per node**, {FEW_CALLERS} callers of an untyped method, {SMALL_BODY} B.\n\n\
         | services | methods per service | CPU µs | calls/s |\n|---:|---:|---:|---:|\n"
    );
    let samples: Vec<_> = points.iter().map(|point| point.series.median()).collect();
    for ((services, methods), Sample { cpu, per_second, .. }) in SERVED.iter().zip(&samples) {
        let _ = writeln!(text, "| {services} | {methods} | {cpu:.2} | {per_second:.0} |");
    }
    text.push('\n');
    Ok((text, samples))
}

/// Measures several workloads, interleaved, from one client to one server.
fn one_server(turns: Turns, orders: &[(usize, usize)]) -> Result<Vec<Sample>, Failure> {
    let server = Server::start(&["nebula"], None)?;
    let mut client = Client::start("nebula", &server, None)?;
    let mut all = vec![Series::default(); orders.len()];
    for _ in 0..turns.rounds {
        for (series, order) in all.iter_mut().zip(orders) {
            series.push(turn(&mut client, *order, turns.millis)?);
        }
    }
    Ok(all.iter().map(Series::median).collect())
}

impl Point {
    fn new(client: Client, order: (usize, usize)) -> Self {
        Self { client, order, series: Series::default() }
    }
}

fn measure(turns: Turns, points: &mut [Point]) -> Result<(), Failure> {
    for _ in 0..turns.rounds {
        for point in &mut *points {
            point.series.push(turn(&mut point.client, point.order, turns.millis)?);
        }
    }
    Ok(())
}

fn turn(client: &mut Client, order: (usize, usize), millis: u64) -> Result<Sample, Failure> {
    let (callers, bytes) = order;
    client.order(&format!("run {callers} {bytes} {WARM_UP}"))?;
    client.order(&format!("run {callers} {bytes} {millis}"))?.parse()
}

fn size(bytes: usize) -> String {
    match bytes {
        0..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}
