//! Runs the candidates in interleaved rounds, and prints their medians.

use harness::Failure;
use harness::args::Args;
use harness::process::Process;

use crate::load::Sample;
use crate::network::{Network, SERVER_IP};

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
const WARM_UP: u64 = 150;

struct Plan {
    rounds: usize,
    slice: u64,
    only: Option<String>,
}

struct Pair {
    title: &'static str,
    has_streams: bool,
    client: Process,
    _server: Process,
}

pub fn run(mut args: Args) -> Result<(), Failure> {
    let plan = Plan {
        rounds: args.number_option("--rounds", 5)?,
        slice: args.number_option("--slice", 250)?,
        only: args.option("--only"),
    };
    let parts = args.option("--part").unwrap_or_else(|| "veth,local,loss".to_owned());
    let column: Option<usize> = args.option("--column").map(|at| at.parse()).transpose()?;
    args.end()?;
    let workloads = match column {
        Some(at) => WORKLOADS.get(at..=at).ok_or("`--column` must be from 0 to 5")?,
        None => &WORKLOADS,
    };
    let network = Network::new()?;
    for part in parts.split(',') {
        match part {
            "veth" => {
                println!("## Between two network namespaces, MTU 1,500\n");
                plan.table(plan.start(VETH, Some(&network))?, workloads, 0)?;
            }
            "local" => {
                println!("## On one machine\n");
                plan.table(plan.start(LOCAL, None)?, workloads, 0)?;
            }
            "loss" => {
                println!("## Between two network namespaces with 1 % loss: p99 in µs\n");
                let pairs = plan.start(&[VETH[0], VETH[3]], Some(&network))?;
                network.lose(1)?;
                Plan { slice: plan.slice * 4, only: None, ..plan }.table(
                    pairs,
                    &WORKLOADS[..4],
                    2,
                )?;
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
    ) -> Result<Vec<Pair>, Failure> {
        let is_chosen =
            |id| self.only.as_ref().is_none_or(|only| only.split(',').any(|it| it == id));
        let start = |&(id, title): &(&'static str, &'static str)| {
            let mut server = match network.map(Network::pid) {
                Some(pid) => Process::start(&["--beside", &pid, "--role", "serve", id, SERVER_IP])?,
                None => Process::start(&["--role", "serve", id, "127.0.0.1"])?,
            };
            let mut client = Process::start(&["--role", "call", id, &server.line()?])?;
            client.line()?;
            let has_streams = id.starts_with("nebula") || id.starts_with("tonic");
            Ok(Pair { title, has_streams, client, _server: server })
        };
        candidates.iter().filter(|(id, _)| is_chosen(*id)).map(start).collect()
    }

    /// Prints the field of the samples at index `field`, with the range of the rounds.
    fn table(
        &self,
        mut pairs: Vec<Pair>,
        workloads: &[Workload],
        field: usize,
    ) -> Result<(), Failure> {
        let columns = workloads.iter().map(|workload| self.column(&mut pairs, workload, field));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let print = |title: &str, cell: &dyn Fn(&[Vec<f64>]) -> Option<String>| {
            let cells = columns.iter().map(|column| cell(column).unwrap_or_default());
            println!("| {title} | {} |", Vec::from_iter(cells).join(" | "));
        };
        println!("| | {} |", Vec::from_iter(workloads.iter().map(|it| it.0)).join(" | "));
        println!("|---|{}", "---:|".repeat(workloads.len()));
        let median = |rounds: &[f64]| rounds.get(rounds.len() / 2).copied();
        for (at, pair) in pairs.iter().enumerate() {
            print(pair.title, &|column| {
                let (least, most) = (column[at].first()?, column[at].last()?);
                Some(format!("{:.0} ({least:.0}–{most:.0})", median(&column[at])?))
            });
        }
        for (at, pair) in pairs.iter().enumerate().skip(1) {
            print(&format!("first row ÷ {}", pair.title), &|column| {
                Some(format!("{:.2}", median(&column[0])? / median(&column[at])?))
            });
        }
        println!();
        Ok(())
    }

    /// Returns the sorted rounds of each pair.
    fn column(
        &self,
        pairs: &mut [Pair],
        &(_, callers, bytes): &Workload,
        field: usize,
    ) -> Result<Vec<Vec<f64>>, Failure> {
        let mut column = vec![Vec::new(); pairs.len()];
        for round in 0..=self.rounds {
            let time = if round == 0 { WARM_UP } else { self.slice };
            for (pair, rounds) in pairs.iter_mut().zip(&mut column) {
                if callers > 0 || pair.has_streams {
                    let sample: Sample =
                        pair.client.order(&format!("run {callers} {bytes} {time}"))?;
                    rounds.extend((round > 0).then_some(sample[field]));
                }
            }
        }
        column.iter_mut().for_each(|rounds| rounds.sort_by(f64::total_cmp));
        Ok(column)
    }
}
