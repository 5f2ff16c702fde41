//! `-- instructions`: counts the instructions of an operation with valgrind's callgrind,
//! independently of the load of the machine. The results are compared with `instructions.txt`, to
//! detect regressions. The operations `syscalls-…` count system calls instead, with strace,
//! and `misses-…` the misses of a simulated instruction cache.
//!
//! Each operation runs in separate processes with two different repetition counts, so that the
//! difference excludes the startup cost. The [`units`] run once, and count only their calls.

mod local;
mod remote;
mod sides;
mod units;
mod views;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::Failure;
use harness::args::Args;
use macula::Transport;
use tokio::runtime::{Builder, Runtime};

use self::local::{here, snapshots_and_selectors, through, waiting};
use self::remote::{
    over, remote, with_certificates, with_keys, with_names, with_relay_sockets, workload,
};
use self::units::UNITS;

/// The operations, and the number of repetitions of each.
const OPERATIONS: &[(&str, u32)] = &[
    ("direct", 10_000),
    ("local", 10_000),
    ("served-here", 5_000),
    ("local-waits", 5_000),
    ("served-here-waits", 5_000),
    ("chain-none", 5_000),
    ("chain-before-1", 5_000),
    ("chain-before-7", 5_000),
    ("chain-around-1", 5_000),
    ("snapshot", 10_000),
    ("selector-parse", 1_000),
    ("selector-match", 20),
    ("news-10", 200),
    ("news-100", 100),
    ("news-1000", 20),
    ("methods-1000", 20),
    ("remote-64", 500),
    ("remote-waits", 500),
    ("remote-64-names", 500),
    ("remote-64-relays", 500),
    ("remote-64-certs", 2_000),
    ("remote-64-policy", 2_000),
    ("remote-64-by-64", 30),
    ("remote-64k", 30),
    ("remote-sticky-by-64", 30),
    ("remote-keyed-by-64", 30),
    ("calls-item-1", 300),
    ("calls-item-64", 20),
    ("calls-items", 2),
    ("calls-file", 1),
    ("calls-embeddings", 2),
    ("calls-series", 2),
    ("calls-labels", 10),
    ("calls-all-1", 100),
    ("calls-all-32", 10),
    ("calls-quorum-32", 10),
    ("calls-prost", 30),
    ("calls-json", 20),
    ("calls-old-types", 10),
    ("caller-item-64-of-3", 10),
    ("caller-selector-64-of-3", 10),
    ("caller-selector-64-of-30", 10),
    ("caller-to-64-of-3", 10),
    ("caller-to-64-of-30", 10),
    ("caller-all-32-of-3", 10),
    ("caller-quorum-32-of-3", 10),
    ("misses-selector-64-of-3", 10),
    ("misses-all-32-of-3", 10),
    ("misses-quorum-32-of-3", 10),
    ("syscalls-64-times-100", 10),
    ("syscalls-64k-times-100", 3),
    ("syscalls-unix-times-100", 20),
];
/// The tolerated relative increase over the baseline in the file. The counts of remote calls vary
/// with packet boundaries. System calls and cache misses depend on how threads interleave.
const TOLERANCE: f64 = 0.03;
const TOLERANCE_REMOTE: f64 = 0.08;
const TOLERANCE_SYSCALLS: f64 = 0.15;

/// `instructions [--only PREFIX,…] [--keep DIRECTORY] [--accept]`.
///
/// # Errors
/// Valgrind or strace is missing, or an operation exceeds its baseline by more than
/// the tolerance.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let accept = args.flag("--accept");
    let only = args.option("--only").unwrap_or_default();
    let keep = args.option("--keep").map(PathBuf::from);
    args.end()?;
    keep.iter().try_for_each(std::fs::create_dir_all)?;

    let units = UNITS.iter().map(|unit| (unit.name, unit.times));
    let operations = Vec::from_iter(units.chain(OPERATIONS.iter().copied()));
    let is_chosen = |name: &str| only.split(',').any(|prefix| name.starts_with(prefix));
    if !operations.iter().any(|(name, _)| is_chosen(name)) {
        return Err(format!("no operation starts with `{only}`; see instructions.txt").into());
    }
    let path = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/instructions.txt"));
    let known = read(&std::fs::read_to_string(&path).unwrap_or_default())?;
    let (mut lines, mut over) = (String::new(), Vec::new());
    println!("| operation | instructions | before | budget | |");
    println!("|---|---:|---:|---:|---|");
    for (name, times) in operations {
        let before = known.get(name).copied();
        if !is_chosen(name) {
            lines.extend(before.map(|count| format!("{name} {count}\n")));
            continue;
        }
        let (measure, allowed): (Measure, _) = match name.split('-').next() {
            Some("syscalls") => (system_calls, TOLERANCE_SYSCALLS),
            Some("misses") => (cache_misses, TOLERANCE_SYSCALLS),
            Some("caller" | "per") => (side_instructions, TOLERANCE_REMOTE),
            Some("remote" | "calls") => (instructions, TOLERANCE_REMOTE),
            _ => (instructions, TOLERANCE),
        };
        let profile = keep
            .as_ref()
            .map_or_else(|| PathBuf::from("/dev/null"), |directory| directory.join(name));
        let unit = UNITS.iter().find(|unit| unit.name == name);
        let each = if let Some(unit) = unit {
            measure(&unit.operation(), times, &profile)? as f64 / unit.count()? as f64
        } else {
            let few = measure(name, times, &profile)?;
            let many = measure(name, 3 * times, &profile)?;
            many.saturating_sub(few) as f64 / f64::from(2 * times)
        };

        let budget = unit.and_then(|unit| unit.budget);
        let verdict = match before {
            Some(before) if each > before * (1.0 + allowed) => {
                over.push(name);
                "more"
            }
            Some(before) if each < before * (1.0 - allowed) => "less",
            Some(_) => "",
            None => "new",
        };
        let before = before.map_or("–".to_owned(), |before| format!("{before:.0}"));
        let budget = budget.map_or(String::new(), |budget| format!("{budget:.0}"));
        println!("| {name} | {each:.0} | {before} | {budget} | {verdict} |");
        lines.push_str(&format!("{name} {each:.0}\n"));
    }
    if accept {
        return Ok(std::fs::write(path, lines)?);
    }
    match over.as_slice() {
        [] => Ok(()),
        names => Err(format!(
            "{} regressed compared with instructions.txt; if that is intended, run \
             `instructions --accept`",
            names.join(", ")
        )
        .into()),
    }
}

fn read(text: &str) -> Result<BTreeMap<String, f64>, Failure> {
    let pairs = text.lines().filter_map(|line| line.split_once(' '));
    pairs.map(|(name, count)| Ok((name.to_owned(), count.trim().parse()?))).collect()
}

/// Counts the events of a repeated operation. The path is for callgrind's profile.
type Measure = fn(&str, u32, &Path) -> Result<u64, Failure>;

/// The number of instructions of a process that repeats an operation.
fn instructions(name: &str, times: u32, profile: &Path) -> Result<u64, Failure> {
    callgrind(name, times, profile, &[], "Ir")
}

/// The instructions of the calls alone, because the wait for the links takes varying time.
fn side_instructions(name: &str, times: u32, profile: &Path) -> Result<u64, Failure> {
    callgrind(name, times, profile, &[sides::TOGGLE_COLLECT], "Ir")
}

/// The misses of a first-level instruction cache of 32 KiB, whichever this machine has.
fn cache_misses(name: &str, times: u32, profile: &Path) -> Result<u64, Failure> {
    let options = [sides::TOGGLE_COLLECT, "--cache-sim=yes", "--I1=32768,8,64"];
    callgrind(name, times, profile, &options, "I1mr")
}

/// Repeats an operation under callgrind, and returns its count of `event`.
fn callgrind(
    name: &str,
    times: u32,
    profile: &Path,
    options: &[&str],
    event: &str,
) -> Result<u64, Failure> {
    let output = Command::new("valgrind")
        .arg("--tool=callgrind")
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .args(options)
        .arg("--")
        .arg(std::env::current_exe()?)
        .args(["count", name, &times.to_string()])
        .stdout(Stdio::null())
        .output()
        .map_err(|error| format!("cannot run valgrind: {error}"))?;

    let text = String::from_utf8_lossy(&output.stderr);
    let columns = |label| {
        let line = text.lines().find_map(|line| line.split_once(label));
        line.map_or("", |(_, columns)| columns).split_whitespace()
    };
    match columns("Events    :").zip(columns("Collected :")).find(|(name, _)| *name == event) {
        Some((_, count)) if output.status.success() && count != "0" => Ok(count.parse()?),
        _ => Err(format!("`count {name}` failed under valgrind:\n{text}").into()),
    }
}

/// The number of system calls of a process that repeats an operation.
fn system_calls(name: &str, times: u32, _profile: &Path) -> Result<u64, Failure> {
    let output = Command::new("strace")
        .args(["--follow-forks", "--summary-only", "--summary-columns=calls,name", "--"])
        .arg(std::env::current_exe()?)
        .args(["count", name, &times.to_string()])
        .output()
        .map_err(|error| format!("cannot run strace: {error}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    match text.lines().find_map(|line| line.strip_suffix("total")) {
        Some(count) if output.status.success() => Ok(count.trim().parse()?),
        _ => Err(format!("`count {name}` failed under strace:\n{text}").into()),
    }
}

/// `count OPERATION TIMES`: the process under measurement. For instruction counts, it uses one
/// thread and virtual time, so that runs are deterministic.
///
/// # Errors
/// The operation is unknown, or a node does not start.
pub fn count(mut args: Args) -> Result<(), Failure> {
    let name = args.next().ok_or("missing the operation")?;
    let times: u32 = args.number("the number of repetitions")?;

    // These come first, because reading tokio's clock is slower once any runtime has paused it.
    match name.split_once('-') {
        Some(("caller" | "misses", operation)) => return sides::caller(operation, times),
        Some(("server", id)) => return sides::server(id, times),
        _ => {}
    }

    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build()?;
    match name.as_str() {
        "snapshot" | "selector-parse" | "selector-match" => {
            snapshots_and_selectors(&runtime, &name, times)
        }
        _ if ["news-", "methods-", "rebuild-"].iter().any(|prefix| name.starts_with(prefix)) => {
            views::count(&name, times)
        }
        "direct" | "local" | "served-here" => in_task(&runtime, here(name, times)),
        "local-waits" | "served-here-waits" | "remote-waits" => {
            in_task(&runtime, waiting(name, times))
        }
        "chain-none" => in_task(&runtime, through(0, false, times)),
        "chain-before-1" => in_task(&runtime, through(1, false, times)),
        "chain-before-7" => in_task(&runtime, through(7, false, times)),
        "chain-around-1" => in_task(&runtime, through(0, true, times)),
        "remote-64" => runtime.block_on(remote(times, 1, 64)),
        "remote-64-names" => runtime.block_on(with_names(times)),
        "remote-64-relays" => runtime.block_on(with_relay_sockets(times)),
        "remote-64-certs" => runtime.block_on(with_certificates(times, false)),
        "remote-64-policy" => runtime.block_on(with_certificates(times, true)),
        "remote-64-by-64" => runtime.block_on(remote(times, 64, 64)),
        "remote-64k" => runtime.block_on(remote(times, 1, 64 << 10)),
        "remote-sticky-by-64" => runtime.block_on(with_keys(times, false)),
        "remote-keyed-by-64" => runtime.block_on(with_keys(times, true)),
        "syscalls-64-times-100" => over(Transport::Quic, 100 * times, 64),
        "syscalls-64k-times-100" => over(Transport::Quic, 100 * times, 64 << 10),
        "syscalls-unix-times-100" => over(Transport::Unix, 100 * times, 64),
        _ => match name.split_once('-') {
            Some(("calls", id)) => runtime.block_on(workload(id, times)),
            _ => Err(format!("unknown operation `{name}`").into()),
        },
    }
}

/// Runs calls in a task, as applications do. In `block_on`, an in-process call would also have to
/// look up the runtime.
fn in_task(
    runtime: &Runtime,
    calls: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Failure> {
    runtime.block_on(runtime.spawn(calls))?
}
