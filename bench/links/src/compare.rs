//! Runs the candidates in interleaved rounds, and prints their medians.
//!
//! A ratio is the median of the ratios within each round, so that a change of the machine's speed
//! affects both candidates alike.

use std::process::{Command, Stdio};

use harness::Failure;
use harness::args::Args;
use harness::meter::Meter;
use harness::process::Process;

use crate::load::Sample;
use crate::network::{self, DELAYED_SERVER_IP, Network, SERVER_IP};

/// The title, the number of callers (zero for a download) and the payload size.
type Workload = (&'static str, usize, usize);

const WORKLOADS: [Workload; 6] = [
    ("1 × 64 B", 1, 64),
    ("64 × 64 B", 64, 64),
    ("8 × 4 KiB", 8, 4 << 10),
    ("8 × 64 KiB", 8, 64 << 10),
    ("1 × 4 MiB", 1, 4 << 20),
    ("items of 64 KiB", 0, 64 << 10),
];

/// The candidates of each part, as ids and titles. Ratios compare the first with each of the others.
const VETH: &[(&str, &str)] = &[
    ("nebula", "nebula, TCP link"),
    ("tarpc-tls", "tarpc, TLS"),
    ("tonic-tls", "tonic, TLS"),
    ("nebula-quic", "nebula, QUIC only"),
    ("floor", "floor: TLS echo in one task"),
];
const LOCAL: &[(&str, &str)] = &[
    ("nebula", "nebula, Unix link"),
    ("tarpc", "tarpc, plain TCP"),
    ("tarpc-unix", "tarpc, Unix socket"),
    ("tonic", "tonic, plain TCP"),
    ("nebula-quic", "nebula, QUIC only"),
];

/// The warm-up before each workload, in milliseconds. It includes opening a link.
const WARM_UP: u64 = 200;

/// The indices of a [`Round`]'s values.
const RATE: usize = 0;
const P99: usize = 1;
const CPU: usize = 2;

/// Calls per second, their p99, and the CPU time of both processes per call, in microseconds.
type Round = [f64; 3];
/// The rounds of each candidate for one workload.
type Column = Vec<Vec<Round>>;

const CPU_TITLE: &str = "The same rounds: CPU time of both processes per call or item, in µs";

struct Plan {
    rounds: usize,
    slice: u64,
    only: Option<String>,
}

struct Pair {
    title: &'static str,
    has_streams: bool,
    client: Process,
    server: Process,
}

pub fn run(mut args: Args) -> Result<(), Failure> {
    let plan = Plan {
        rounds: args.number_option("--rounds", 21)?,
        slice: args.number_option("--slice", 80)?,
        only: args.option("--only"),
    };
    let parts = args.option("--part").unwrap_or_else(|| "veth,local,core,delay,loss".to_owned());
    let column: Option<usize> = args.option("--column").map(|at| at.parse()).transpose()?;
    args.end()?;
    let workloads = match column {
        Some(at) => WORKLOADS.get(at..=at).ok_or("`--column` must be from 0 to 5")?,
        None => &WORKLOADS,
    };
    let network = Network::new()?;
    let (in_veth, with_quic) = (Some(&network), [VETH[0], VETH[3]]);
    // Percentiles need more calls in a round.
    let long = |slice| Plan { rounds: plan.rounds.div_ceil(2), slice, only: None };
    for part in parts.split(',') {
        match part {
            "veth" => {
                let pairs = plan.start(VETH, in_veth, SERVER_IP)?;
                let title = "Between two network namespaces, MTU 1,500";
                plan.tables(pairs, workloads, &[(title, RATE), (CPU_TITLE, CPU)])?;
            }
            "local" => {
                let pairs = plan.start(LOCAL, None, "127.0.0.1")?;
                plan.tables(pairs, workloads, &[("On one machine", RATE), (CPU_TITLE, CPU)])?;
            }
            "core" => {
                let pairs = plan.start(&[VETH[0], VETH[1], VETH[4]], in_veth, SERVER_IP)?;
                for process in pairs.iter().flat_map(|pair| [&pair.client, &pair.server]) {
                    let pin = ["-a", "-p", "-c", "0", &process.id().to_string()];
                    network::run(Command::new("taskset").args(pin).stdout(Stdio::null()))?;
                }
                let title = "Between two network namespaces, both processes on one core";
                plan.tables(pairs, &WORKLOADS[..5], &[(title, RATE)])?;
            }
            "delay" => {
                let (plan, _line) = (long(500), network.delay(10)?);
                let candidates = [("nebula", "nebula, links allowed"), VETH[3]];
                let pairs = plan.start(&candidates, in_veth, DELAYED_SERVER_IP)?;
                let title = "Between two network namespaces with a round trip of 20 ms: p99 in µs";
                plan.tables(pairs, &WORKLOADS[..4], &[(title, P99)])?;
            }
            "loss" => {
                let plan = long(1000);
                let pairs = plan.start(&with_quic, in_veth, SERVER_IP)?;
                network.lose(1)?;
                let title = "Between two network namespaces with 1 % loss: p99 in µs";
                plan.tables(pairs, &WORKLOADS[..4], &[(title, P99)])?;
            }
            other => return Err(format!("unknown part `{other}`").into()),
        }
    }
    Ok(())
}

impl Plan {
    fn start(
        &self,
        candidates: &[(&'static str, &'static str)],
        network: Option<&Network>,
        ip: &str,
    ) -> Result<Vec<Pair>, Failure> {
        let is_chosen =
            |id| self.only.as_ref().is_none_or(|only| only.split(',').any(|it| it == id));
        let start = |&(id, title): &(&'static str, &'static str)| {
            let mut server = match network.map(Network::pid) {
                Some(pid) => Process::start(&["--beside", &pid, "--role", "serve", id, ip])?,
                None => Process::start(&["--role", "serve", id, ip])?,
            };
            let mut client = Process::start(&["--role", "call", id, &server.line()?])?;
            client.line()?;
            let has_streams = id.starts_with("nebula") || id.starts_with("tonic");
            Ok(Pair { title, has_streams, client, server })
        };
        candidates.iter().filter(|(id, _)| is_chosen(*id)).map(start).collect()
    }

    /// Measures the workloads, and prints a table for each title and index into a [`Round`].
    fn tables(
        &self,
        mut pairs: Vec<Pair>,
        workloads: &[Workload],
        tables: &[(&str, usize)],
    ) -> Result<(), Failure> {
        let columns = workloads.iter().map(|workload| self.column(&mut pairs, workload));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let print = |title: &str, decimals: usize, values: &dyn Fn(&Column) -> Vec<f64>| {
            let cells = columns.iter().map(|it| cell(values(it), decimals).unwrap_or_default());
            println!("| {title} | {} |", Vec::from_iter(cells).join(" | "));
        };
        for &(title, field) in tables {
            println!("## {title}\n");
            println!("| | {} |", Vec::from_iter(workloads.iter().map(|it| it.0)).join(" | "));
            println!("|---|{}", "---:|".repeat(workloads.len()));
            for (at, pair) in pairs.iter().enumerate() {
                let values = |column: &Column| column[at].iter().map(|it| it[field]).collect();
                print(pair.title, usize::from(field == CPU), &values);
            }
            for (at, pair) in pairs.iter().enumerate().skip(1).filter(|_| field != CPU) {
                print(&format!("first row ÷ {}", pair.title), 2, &|column| {
                    column[0].iter().zip(&column[at]).map(|(a, b)| a[field] / b[field]).collect()
                });
            }
            println!();
        }
        Ok(())
    }

    fn column(
        &self,
        pairs: &mut [Pair],
        &(_, callers, bytes): &Workload,
    ) -> Result<Column, Failure> {
        let mut column = vec![Vec::new(); pairs.len()];
        for round in 0..=self.rounds {
            let time = if round == 0 { WARM_UP.max(self.slice) } else { self.slice };
            let mut order: Vec<_> = pairs.iter_mut().zip(&mut column).collect();
            // No candidate always runs after the same other one.
            if round % 2 == 1 {
                order.reverse();
            }
            for (pair, rounds) in order.into_iter().filter(|it| callers > 0 || it.0.has_streams) {
                let meter = Meter::with(&[pair.client.id(), pair.server.id()]);
                let mark = meter.mark()?;
                let [rate, _, p99]: Sample =
                    pair.client.order(&format!("run {callers} {bytes} {time}"))?;
                let used = meter.since(mark)?;
                let cpu = used.cpu.div_duration_f64(used.lasted) * 1e6 / rate;
                rounds.extend((round > 0).then_some([rate, p99, cpu]));
            }
        }
        Ok(column)
    }
}

/// Formats the median and the quartiles.
fn cell(mut values: Vec<f64>, decimals: usize) -> Option<String> {
    values.sort_by(f64::total_cmp);
    let quartile = |number| values.get(values.len() * number / 4);
    let (low, median, high) = (quartile(1)?, quartile(2)?, quartile(3)?);
    Some(format!("{median:.decimals$} ({low:.decimals$}–{high:.decimals$})"))
}
