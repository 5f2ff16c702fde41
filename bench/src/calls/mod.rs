//! `-- calls`: nebula and its peers with ordinary messages and handlers, in interleaved rounds.

mod namespaces;
pub mod nebula;
mod report;
pub mod roles;

use std::path::Path;

use harness::Failure;
use harness::args::Args;
use harness::meter::Meter;
use harness::process::Process;
use peers::workloads::{self, Load, SERVERS, Workload};
use test_support::postgres::Postgres;

use self::namespaces::Namespace;
use self::report::{Round, Row};

/// One cluster, and its tables.
#[derive(Clone, Copy)]
struct Part {
    id: &'static str,
    title: &'static str,
    /// Ratios compare the first candidate with each of the others.
    candidates: &'static [&'static str],
    servers: usize,
    /// `None` for all.
    workloads: Option<&'static [&'static str]>,
}

const UNIX: Part = Part {
    id: "unix",
    title: "Unix sockets",
    candidates: &["nebula-unix", "tarpc-unix", "tonic-unix", "floor-unix"],
    servers: SERVERS,
    workloads: None,
};
const TLS: Part = Part {
    id: "tls",
    title: "TLS on loopback",
    candidates: &["nebula-tcp", "tarpc-tcp", "tonic-tcp", "floor-tcp", "nebula-quic"],
    ..UNIX
};
const NAMESPACES: Part = Part {
    id: "namespaces",
    title: "TLS between two network namespaces",
    workloads: Some(&["item-1", "item-64", "all-32", "quorum-32"]),
    ..TLS
};
const MULTICAST: Option<&[&str]> = Some(&["all-32", "quorum-32"]);
const PARTS: [Part; 7] = [
    UNIX,
    Part { id: "unix-10", servers: 10, workloads: MULTICAST, ..UNIX },
    Part { id: "unix-30", servers: 30, workloads: MULTICAST, ..UNIX },
    TLS,
    Part { id: "tls-10", servers: 10, workloads: MULTICAST, ..TLS },
    Part { id: "tls-30", servers: 30, workloads: MULTICAST, ..TLS },
    NAMESPACES,
];
const QUIC: Part = Part { id: "quic", title: "QUIC on loopback, and the peers on TLS", ..UNIX };
const TEN_SERVERS: Part = Part { servers: 10, workloads: MULTICAST, ..UNIX };
/// The parts of `--targets`, which have only the peers that a target names.
const TARGET_PARTS: [Part; 6] = [
    Part { candidates: &["nebula-unix", "tarpc-unix", "tonic-unix", "nats-plain"], ..UNIX },
    Part { id: "unix-10", candidates: &["nebula-unix", "tarpc-unix"], ..TEN_SERVERS },
    Part { candidates: &["nebula-tcp", "tarpc-tcp", "tonic-tcp", "nats-tcp"], ..TLS },
    Part {
        id: "tls-10",
        title: TLS.title,
        candidates: &["nebula-tcp", "tarpc-tcp"],
        ..TEN_SERVERS
    },
    Part { candidates: &["nebula-quic", "tarpc-tcp", "tonic-tcp", "nats-tcp"], ..QUIC },
    Part {
        id: "quic-10",
        title: QUIC.title,
        candidates: &["nebula-quic", "tarpc-tcp"],
        ..TEN_SERVERS
    },
];
/// The rounds of an open-loop workload last at least this long in total.
const OPEN_LOOP_MILLIS: u64 = 5000;

/// The processes of one library on one transport.
struct Candidate {
    name: &'static str,
    client: Process,
    meter: Meter,
    _servers: Vec<Process>,
}

pub fn run(mut args: Args) -> Result<(), Failure> {
    let is_targets = args.flag("--targets");
    let rounds: usize = args.number_option("--rounds", if is_targets { 9 } else { 11 })?;
    let slice: u64 = args.number_option("--slice", 80)?;
    let only = args.option("--only").unwrap_or_default();
    let (baseline, output) = (args.option("--baseline"), args.option("--output"));
    let workloads: Vec<_> = match args.option("--workloads") {
        Some(ids) => ids.split(',').map(Workload::find).collect::<Result<_, _>>()?,
        None if is_targets => workloads::targets(),
        None if args.flag("--handlers") => workloads::handlers(),
        None => workloads::messages(),
    };
    let known_parts: &[Part] = if is_targets { &TARGET_PARTS } else { &PARTS };
    let find_part = |id: &str| {
        let ids = Vec::from_iter(known_parts.iter().map(|part| part.id));
        let part = known_parts.iter().copied().find(|part| part.id == id);
        part.ok_or_else(|| format!("unknown part `{id}`; use one of {ids:?}"))
    };
    let parts: Vec<_> = match args.option("--parts") {
        Some(ids) => ids.split(',').map(find_part).collect::<Result<_, _>>()?,
        None => known_parts.to_vec(),
    };
    args.end()?;
    if rounds == 0 || slice == 0 {
        return Err("`--rounds` and `--slice` must be at least 1".into());
    }
    let is_chosen = |id: &&str| only.split(',').any(|part| id.contains(part));
    if !parts.iter().any(|part| part.candidates.iter().any(is_chosen)) {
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
    for part in parts {
        let is_in_part = |it: &&Workload| part.workloads.is_none_or(|ids| ids.contains(&&*it.id));
        let workloads = Vec::from_iter(workloads.iter().filter(is_in_part));
        let mut names = Vec::from_iter(part.candidates.iter().copied().filter(is_chosen));
        let has_casts = workloads.iter().any(|workload| (workload.call)().is_burst());
        names.retain(|name| has_casts || !is_nats(name));
        if workloads.is_empty() || names.is_empty() {
            continue;
        }
        let namespaces = (part.id == NAMESPACES.id).then(namespaces::pair).transpose()?;
        let start = |program: &Path, name| {
            Candidate::start(program, name, &options, part.servers, namespaces.as_ref())
        };
        let mut candidates: Vec<_> =
            names.iter().map(|name| start(&program, *name)).collect::<Result<_, _>>()?;
        if let Some(program) = &baseline {
            candidates.push(Candidate { name: "baseline", ..start(program.as_ref(), names[0])? });
        }
        // So that each caller makes about as many calls per round in a larger cluster.
        let slice = slice * (part.servers / SERVERS) as u64;
        let rows = workloads.iter().map(|it| measure(&mut candidates, it, rounds, slice));
        let rows: Vec<_> = rows.collect::<Result<_, _>>()?;
        let names: Vec<_> = candidates.iter().map(|candidate| candidate.name).collect();
        text +=
            &report::part(&format!("{}, {} providers", part.title, part.servers), &names, &rows);
    }
    print!("{text}");
    Ok(output.map_or(Ok(()), |path| std::fs::write(path, text))?)
}

fn is_nats(candidate: &str) -> bool {
    candidate.starts_with("nats-")
}

fn measure<'a>(
    candidates: &mut [Candidate],
    workload: &'a Workload,
    rounds: usize,
    slice: u64,
) -> Result<Row<'a>, Failure> {
    let millis = match workload.load {
        Load::Callers(_) => slice,
        Load::Rate(_) => slice.max(OPEN_LOOP_MILLIS.div_ceil(rounds as u64)),
    };
    let mut row =
        Row { workload, rounds: vec![Vec::new(); candidates.len()], percentiles: Vec::new() };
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
    for (candidate, rounds) in candidates.iter_mut().zip(&row.rounds) {
        let percentiles = (!rounds.is_empty()).then(|| candidate.client.order("percentiles"));
        row.percentiles.push(percentiles.transpose()?);
    }
    Ok(row)
}

impl Candidate {
    fn start(
        program: &Path,
        name: &'static str,
        options: &[&str],
        count: usize,
        namespaces: Option<&[Namespace; 2]>,
    ) -> Result<Self, Failure> {
        let start = |namespace: Option<&Namespace>, words: &[&str]| match namespace {
            None => Process::start_program(program, words),
            Some(Namespace { name, ip }) => {
                let prefix = ["netns", "exec", name, &program.to_string_lossy()];
                Process::start_program("ip".as_ref(), &[&prefix, words, &["--ip", ip]].concat())
            }
        };
        let (mut servers, mut addrs) = (Vec::new(), Vec::<String>::new());
        let mut ids = Vec::new();
        // NATS has one subscriber, whose broker is metered too.
        let count = if is_nats(name) { 1 } else { count };
        for _ in 0..count {
            let mut words = [&["server", name], options].concat();
            words.extend(addrs.first().map(String::as_str));
            let mut server = start(namespaces.map(|[servers, _]| servers), &words)?;
            addrs.push(server.line()?);
            if is_nats(name) {
                let [broker] = server.order("broker")?;
                ids.push(broker as u32);
            }
            servers.push(server);
        }
        let mut words = vec!["client", name];
        words.extend(addrs.iter().map(String::as_str));
        let mut client = start(namespaces.map(|[_, client]| client), &words)?;
        client.line()?;
        ids.extend(servers.iter().chain([&client]).map(Process::id));
        Ok(Self { name, client, meter: Meter::with(&ids), _servers: servers })
    }

    fn round(&mut self, workload: &Workload, millis: u64) -> Result<Round, Failure> {
        let mark = self.meter.mark()?;
        let [calls, seconds, is_on_transport] =
            self.client.order(&format!("run {} {millis}", workload.id))?;
        let used = self.meter.since(mark)?;
        Ok(Round {
            rate: calls / seconds,
            cpu_micros: used.cpu.as_secs_f64() * 1e6 / calls,
            other_cores: used.others,
            is_on_transport: is_on_transport > 0.0,
        })
    }
}
