//! `-- calls`: nebula, tarpc and tonic with ordinary messages and handlers, in interleaved rounds.

pub mod nebula;
mod report;
pub mod roles;

use std::path::Path;

use harness::Failure;
use harness::args::Args;
use harness::meter::Meter;
use harness::process::Process;
use peers::workloads::{Load, SERVERS, WORKLOADS, Workload};
use test_support::postgres::Postgres;

use self::report::{Round, Row};

/// The tables, with their candidates. Ratios compare the first candidate with each of the others.
const PARTS: [(&str, &[&str]); 2] = [
    ("Unix sockets", &["nebula-unix", "tarpc-unix", "tonic-unix"]),
    ("TLS on loopback", &["nebula-tcp", "tarpc-tcp", "tonic-tcp", "nebula-quic"]),
];
/// An open-loop round lasts this many slices, because a percentile needs more calls than a rate.
const OPEN_LOOP_SLICES: u64 = 3;

/// The processes of one library on one transport.
struct Candidate {
    name: &'static str,
    client: Process,
    meter: Meter,
    _servers: Vec<Process>,
}

pub fn run(mut args: Args) -> Result<(), Failure> {
    let rounds: usize = args.number_option("--rounds", 11)?;
    let slice: u64 = args.number_option("--slice", 80)?;
    let only = args.option("--only").unwrap_or_default();
    let (baseline, output) = (args.option("--baseline"), args.option("--output"));
    let workloads: Vec<_> = match args.option("--workloads") {
        Some(ids) => ids.split(',').map(Workload::find).collect::<Result<_, _>>()?,
        None => WORKLOADS.iter().collect(),
    };
    args.end()?;
    if rounds == 0 || slice == 0 {
        return Err("`--rounds` and `--slice` must be at least 1".into());
    }
    let is_chosen = |id: &&str| only.split(',').any(|part| id.contains(part));
    if !PARTS.iter().any(|(_, ids)| ids.iter().any(is_chosen)) {
        return Err(format!("no candidate matches `{only}`; try `nebula-unix,tarpc-unix`").into());
    }

    let mut text = report::heading(rounds, slice)?;
    let (program, sockets) = (std::env::current_exe()?, tempfile::tempdir()?);
    let mut options = vec!["--sockets", sockets.path().to_str().ok_or("TMPDIR must be UTF-8")?];
    let postgres = workloads.iter().any(|it| it.id == "postgres").then(Postgres::for_test);
    let url = postgres.as_ref().map(|postgres| {
        postgres.sql("postgres", peers::backend::SCHEMA);
        postgres.url("postgres")
    });
    options.extend(url.iter().flat_map(|url| ["--postgres", url]));
    for (title, ids) in PARTS {
        let start = |id| Candidate::start(&program, id, &options);
        let mut candidates: Vec<_> =
            ids.iter().copied().filter(is_chosen).map(start).collect::<Result<_, _>>()?;
        let Some(first) = candidates.first() else { continue };
        if let Some(program) = &baseline {
            let candidate = Candidate::start(program.as_ref(), first.name, &options)?;
            candidates.push(Candidate { name: "baseline", ..candidate });
        }
        let rows = workloads.iter().map(|it| measure(&mut candidates, it, rounds, slice));
        let rows: Vec<_> = rows.collect::<Result<_, _>>()?;
        let names: Vec<_> = candidates.iter().map(|candidate| candidate.name).collect();
        text += &report::part(title, &names, &rows);
    }
    print!("{text}");
    Ok(output.map_or(Ok(()), |path| std::fs::write(path, text))?)
}

fn measure(
    candidates: &mut [Candidate],
    workload: &'static Workload,
    rounds: usize,
    slice: u64,
) -> Result<Row, Failure> {
    let millis = match workload.load {
        Load::Callers(_) => slice,
        Load::Rate(_) => slice * OPEN_LOOP_SLICES,
    };
    let mut row = Row { workload, rounds: vec![Vec::new(); candidates.len()] };
    let mut order = Vec::new();
    for (candidate, rounds) in candidates.iter_mut().zip(&mut row.rounds) {
        let [is_supported] = candidate.client.order(&format!("warm-up {} {slice}", workload.id))?;
        order.extend((is_supported > 0.0).then_some((candidate, rounds)));
    }
    for _ in 0..rounds {
        for (candidate, rounds) in &mut order {
            rounds.push(candidate.round(workload, millis)?);
        }
        // No candidate always runs after the same other one.
        order.reverse();
    }
    Ok(row)
}

impl Candidate {
    fn start(program: &Path, name: &'static str, options: &[&str]) -> Result<Self, Failure> {
        let (mut servers, mut addrs) = (Vec::new(), Vec::<String>::new());
        for _ in 0..SERVERS {
            let mut words = [&["server", name], options].concat();
            words.extend(addrs.first().map(String::as_str));
            let mut server = Process::start_program(program, &words)?;
            addrs.push(server.line()?);
            servers.push(server);
        }
        let mut words = vec!["client", name];
        words.extend(addrs.iter().map(String::as_str));
        let mut client = Process::start_program(program, &words)?;
        client.line()?;
        let ids: Vec<_> = servers.iter().chain([&client]).map(Process::id).collect();
        Ok(Self { name, client, meter: Meter::with(&ids), _servers: servers })
    }

    fn round(&mut self, workload: &Workload, millis: u64) -> Result<Round, Failure> {
        let mark = self.meter.mark()?;
        let [calls, seconds, p99, is_on_transport] =
            self.client.order(&format!("run {} {millis}", workload.id))?;
        let used = self.meter.since(mark)?;
        Ok(Round {
            rate: calls / seconds,
            p99_micros: p99 * 1e6,
            cpu_micros: used.cpu.as_secs_f64() * 1e6 / calls,
            other_cores: used.others,
            is_on_transport: is_on_transport > 0.0,
        })
    }
}
