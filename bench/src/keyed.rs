//! `-- keyed`: compares calls to active actors with sticky calls, a `ractor_cluster` actor and a
//! registered Erlang `gen_server`. The Erlang candidate needs `escript` on the `PATH`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Instant;

use harness::Failure;
use harness::args::Args;
use harness::meter::cpu_time;
use harness::targets::{TargetRow, table};

use crate::process::{Client, Server};
use crate::sample::{Sample, Series};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/peers/gen_server.escript");
const ERLANG: &str = "erlang";
/// The id and name of each system under test.
const CANDIDATES: [(&str, &str); 6] = [
    ("keyed-one", "nebula, one actor"),
    ("keyed", "nebula, 10,000 actors"),
    ("sticky", "nebula, sticky calls with the key in a header"),
    ("nebula", "nebula, calls without a key"),
    ("ractor", "ractor_cluster, one actor"),
    (ERLANG, "Erlang, one registered `gen_server`"),
];
const CALLERS: [usize; 2] = [64, 1];
const BYTES: usize = 64;
const WARM_UP_MS: u64 = 200;

/// A client and its server.
enum Pair {
    Rust { client: Client, _server: Server },
    Erlang { client: ErlangNode, server: ErlangNode },
}

impl Pair {
    fn start(id: &str) -> Result<Self, Failure> {
        if id != ERLANG {
            let server = Server::start(&[id], None)?;
            return Ok(Self::Rust { client: Client::start(id, &server, None)?, _server: server });
        }
        let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let server = ErlangNode::start("server", port, true)?;
        Ok(Self::Erlang { client: ErlangNode::start("client", port, false)?, server })
    }

    fn run(&mut self, callers: usize, millis: u64) -> Result<Sample, Failure> {
        let order = format!("run {callers} {BYTES} {millis}");
        let (client, server) = match self {
            Self::Rust { client, .. } => return client.order(&order)?.parse(),
            Self::Erlang { client, server } => (client, server),
        };
        let ids = [client.child.id(), server.child.id()];
        let used = || Ok::<_, Failure>(cpu_time(ids[0])? + cpu_time(ids[1])?);
        let (began, before) = (Instant::now(), used()?);
        writeln!(client.child.stdin.as_mut().ok_or("the child's stdin is closed")?, "{order}")?;
        let calls: f64 = client.line()?.parse()?;
        let per_second = calls / began.elapsed().as_secs_f64();
        let cpu = (used()? - before).as_secs_f64() * 1e6 / calls;
        Ok(Sample { per_second, cpu, ..Sample::default() })
    }
}

/// An Erlang OS process, killed on drop.
struct ErlangNode {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl ErlangNode {
    /// The server listens on this loopback port, so no port mapper (`epmd`) is started.
    fn start(role: &str, port: u16, listens: bool) -> Result<Self, Failure> {
        let flags = format!(
            "-name {role}@127.0.0.1 -setcookie measurements -start_epmd false -erl_epmd_port {port} \
             -dist_listen {listens} -kernel inet_dist_use_interface {{127,0,0,1}}"
        );
        let mut command = Command::new("escript");
        command.args([SCRIPT, role]).env("ERL_FLAGS", flags);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output =
            BufReader::new(child.stdout.take().ok_or("cannot capture the child's stdout")?);
        let mut node = Self { child, output };
        match node.line()?.as_str() {
            "ready" => Ok(node),
            other => Err(format!("unexpected output from Erlang: `{other}`").into()),
        }
    }

    fn line(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }
}

impl Drop for ErlangNode {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// `keyed [--rounds N] [--slice MS]`.
///
/// # Errors
/// An argument is invalid, or a candidate fails. If Erlang is not installed, its results are
/// omitted.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let rounds: u32 = args.number_option("--rounds", 7)?;
    let slice = args.number_option("--slice", 1000)?;
    args.end()?;
    let mut pairs = Vec::new();
    for (id, name) in CANDIDATES {
        match Pair::start(id) {
            Ok(pair) => pairs.push((id, name, pair, CALLERS.map(|_| Series::default()))),
            Err(error) if id == ERLANG => eprintln!("cannot start Erlang: {error}"),
            Err(error) => return Err(error),
        }
    }
    for (workload, callers) in CALLERS.into_iter().enumerate() {
        for round in 0..=rounds {
            for (_, _, pair, series) in &mut pairs {
                match round {
                    0 => drop(pair.run(callers, WARM_UP_MS)?),
                    _ => series[workload].push(pair.run(callers, slice)?),
                }
            }
        }
    }
    let of = |id| pairs.iter().find(|pair| pair.0 == id).map(|pair| pair.3[0].median());
    let row = |what: &str, limit: &str, ratio: Option<f64>, is_met: fn(f64) -> bool| TargetRow {
        what: what.to_owned(),
        limit: limit.to_owned(),
        measured: ratio.map_or("not installed".to_owned(), |ratio| format!("{ratio:.2} ×")),
        met: ratio.map(is_met),
    };
    let cpu = of("keyed").zip(of("sticky")).map(|(keyed, sticky)| keyed.cpu / sticky.cpu);
    let rate =
        |id| of("keyed-one").zip(of(id)).map(|(own, other)| own.per_second / other.per_second);
    let targets = [
        row(
            "CPU per call to an active actor, relative to a sticky call",
            "≤ 1.15 ×",
            cpu,
            |it| it <= 1.15,
        ),
        row("calls/s of one actor, relative to ractor_cluster", "≥ 2 ×", rate("ractor"), |it| {
            it >= 2.0
        }),
        row("calls/s of one actor, relative to a `gen_server`", "≥ 2 ×", rate(ERLANG), |it| {
            it >= 2.0
        }),
    ];
    println!("{}", table(&targets));
    println!(
        "The targets are for 64 callers. Payloads are {BYTES} B, and only nebula's calls are encrypted."
    );
    for (workload, callers) in CALLERS.into_iter().enumerate() {
        println!(
            "\n| concurrency {callers} | calls/s | CPU µs per call | ± |\n|---|---:|---:|---:|"
        );
        for (_, name, _, series) in &pairs {
            let (median, spread) = (series[workload].median(), 100.0 * series[workload].spread());
            println!("| {name} | {:.0} | {:.2} | {spread:.0} % |", median.per_second, median.cpu);
        }
    }
    let others = of("keyed").map_or(0.0, |sample| sample.others);
    println!("\nOther processes kept {others:.2} cores busy in the median round.");
    Ok(())
}
