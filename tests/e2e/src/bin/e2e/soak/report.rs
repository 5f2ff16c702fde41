//! Computes the results of a run from its records.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use e2e::soak::explain::cause;
use e2e::soak::growth::{Growth, floors};
use e2e::soak::layout::{BRIDGE, CLIENT, CYCLE, FAR_BRIDGE, MEASURED, log_file};
use e2e::soak::records::{
    Fact, Failure, Fault, FaultKind, Operation, Record as _, Resource, Sample, VIOLATION,
};
use e2e::soak::{Error, Result};

use super::plot;

/// The lines of a page between which the results stand.
const MARKERS: [&str; 2] = ["<!-- soak results -->\n", "<!-- end of soak results -->\n"];
const PLOT: &str = "soak.svg";
/// The seconds of log that are shown before and after a failed operation.
const LOG_MARGIN: f64 = 2.0;
/// In a shorter run, bounded tables are still filling, so growth does not fail the test.
const FULL_RUN_SECONDS: u64 = 3600;
/// The log is compacted at 1 MiB, into a second file.
const MAX_RAFT_LOG_KIB: f64 = 1536.0;
const MEMORY: [Resource; 3] = [Resource::Heap, Resource::Resident, Resource::Anonymous];
const TRANSPORTS: [&str; 3] = ["quic", "tcp", "unix"];

struct Run {
    facts: Vec<Fact>,
    faults: Vec<Fault>,
    failures: Vec<Failure>,
    samples: Vec<Sample>,
}

/// Prints the results, and writes them, the plot and every failure to `dir`. Also updates `page`.
///
/// # Errors
/// The records are unreadable, or the run has failed.
pub fn write(dir: &Path, page: Option<&Path>) -> Result<()> {
    let run = Run {
        facts: Fact::read(dir)?,
        faults: Fault::read(dir)?,
        failures: Failure::read(dir)?,
        samples: Sample::read(dir)?,
    };
    if run.facts("starts").next().is_none() {
        return Err(Error::from(format!("{} has no finished run", dir.display())));
    }
    let (mut details, mut logs) = (String::new(), BTreeMap::new());
    for failure in &run.failures {
        let text = run.describe(failure, dir, &mut logs)?;
        if cause(failure, &run.faults).is_none() {
            println!("{text}");
        }
        writeln!(details, "{text}")?;
    }
    let results = [run.summary(), run.operations(), run.resources()].join("\n");
    let plot = plot::draw(run.cycles(), |node, resource| run.floors(node, resource));
    fs::write(dir.join("failures.txt"), details)?;
    fs::write(dir.join("results.md"), &results)?;
    fs::write(dir.join(PLOT), &plot)?;
    println!("{results}\nAll failures are in {}", dir.join("failures.txt").display());
    if let Some(page) = page {
        update_page(page, &results)?;
        fs::write(page.with_file_name(PLOT), plot)?;
    }
    let problems = run.problems();
    if problems.is_empty() { Ok(()) } else { Err(Error::from(problems.join("\n"))) }
}

fn update_page(page: &Path, results: &str) -> Result<()> {
    let (text, [open, close]) = (fs::read_to_string(page)?, MARKERS);
    let parts = text.split_once(open).zip(text.split_once(close));
    let missing = || Error::from(format!("{} must contain the lines {MARKERS:?}", page.display()));
    let ((before, _), (_, after)) = parts.ok_or_else(missing)?;
    let plot = format!("![The resources of four processes during the soak test]({PLOT})");
    Ok(fs::write(page, format!("{before}{open}\n{results}\n{plot}\n\n{close}{after}"))?)
}

fn row(cells: impl IntoIterator<Item = String>) -> String {
    format!("| {} |\n", cells.into_iter().collect::<Vec<_>>().join(" | "))
}

fn header(cells: &[&str]) -> String {
    row(cells.iter().map(ToString::to_string)) + &"|---".repeat(cells.len()) + "|\n"
}

impl Run {
    fn facts<'r>(&'r self, name: &'r str) -> impl Iterator<Item = &'r str> {
        self.facts.iter().filter(move |fact| fact.0 == name).map(|fact| fact.1.as_str())
    }

    /// The value of a numeric fact. A total that is missing is zero.
    fn number(&self, name: &str) -> f64 {
        self.facts(name).find_map(|value| value.parse().ok()).unwrap_or(0.0)
    }

    fn cycles(&self) -> usize {
        self.number("cycles") as usize
    }

    fn floors(&self, node: &str, resource: Resource) -> Vec<f64> {
        floors(&self.samples, node, resource, self.number("start"), self.cycles())
    }

    /// The growth in the second half of the run.
    fn growth(&self, node: &str, resource: Resource) -> Growth {
        let growth = Growth::fit(&self.floors(node, resource)[self.cycles() / 2..]);
        if MEMORY.contains(&resource) { growth.in_mib() } else { growth }
    }

    /// One descriptor is 5 % of a node's, so their slope cannot resolve the target. A leaked one is
    /// never closed, so that the count does not return to its minimum in the last five cycles.
    fn is_growing(&self, node: &str, resource: Resource) -> bool {
        let floors = &self.floors(node, resource)[self.cycles() / 2..];
        let has_returned =
            floors.iter().rev().take(5).any(|last| floors.iter().all(|it| last <= it));
        self.growth(node, resource).misses_target()
            && !(resource == Resource::Descriptors && has_returned)
    }

    /// A failure with its attempts, its cause, and what the nodes on both sides logged.
    fn describe(
        &self,
        failure: &Failure,
        dir: &Path,
        logs: &mut BTreeMap<String, Vec<(f64, String)>>,
    ) -> Result<String> {
        let Failure { operation, start, end, nodes, error } = failure;
        let cause = cause(failure, &self.faults).map_or("UNEXPLAINED".into(), |fault| {
            format!(
                "{} of {} from {:.3} to {:.3}",
                fault.kind.name(),
                fault.node,
                fault.start,
                fault.end
            )
        });
        let mut text =
            format!("{} from {start:.3} to {end:.3}: {cause}\n{error}\n", operation.name());
        let bridge = nodes.iter().any(|node| node == FAR_BRIDGE).then_some(BRIDGE);
        let mut names: Vec<_> =
            nodes.iter().map(String::as_str).chain(bridge).chain([CLIENT]).collect();
        names.sort_unstable();
        names.dedup();
        for name in names {
            let log = logs.entry(name.into()).or_insert_with(|| read_log(&log_file(dir, name)));
            writeln!(text, "  log of {name}:")?;
            let window = start - LOG_MARGIN..end + LOG_MARGIN;
            for (_, line) in log.iter().filter(|(time, _)| window.contains(time)) {
                writeln!(text, "    {line}")?;
            }
        }
        Ok(text)
    }

    fn summary(&self) -> String {
        let faults = FaultKind::ALL.iter().map(|kind| {
            let count = self.faults.iter().filter(|fault| fault.kind == *kind).count();
            format!("{} × {count}", kind.name())
        });
        let loads: Vec<f64> = self.facts("load").filter_map(|load| load.parse().ok()).collect();
        let [quic, tcp, unix] = TRANSPORTS.map(|name| self.number(name));
        format!(
            "The run took {} minutes, with the {} build, at a mean load average of {:.1}.\n\
             Faults: {}.\n\
             Bulk calls on QUIC / TCP / Unix links: {quic} / {tcp} / {unix}. \
             Violated invariants: {}.\n",
            self.cycles() as u64 * CYCLE.as_secs() / 60,
            self.facts("build").collect::<String>(),
            loads.iter().sum::<f64>() / loads.len() as f64,
            faults.collect::<Vec<_>>().join(", "),
            self.violations().len(),
        )
    }

    fn operations(&self) -> String {
        let mut table =
            header(&["operation", "count", "failures, by injected fault", "unexplained"]);
        for &operation in Operation::ALL {
            let mut causes = BTreeMap::<_, u64>::new();
            for failure in self.failures.iter().filter(|it| it.operation == operation) {
                *causes.entry(cause(failure, &self.faults).map(|it| it.kind)).or_default() += 1;
            }
            let unexplained = causes.remove(&None).map_or("0".into(), |it| format!("**{it}**"));
            let explained = causes
                .iter()
                .filter_map(|(kind, count)| Some(format!("{}: {count}", kind.as_ref()?.name())));
            let explained = explained.reduce(|a, b| format!("{a}, {b}")).unwrap_or("0".into());
            let count = self.number(operation.name()).to_string();
            table += &row([operation.name().into(), count, explained, unexplained]);
        }
        table
    }

    fn resources(&self) -> String {
        let mut table = header(&[&["second half: mean, growth per hour"], &MEASURED[..]].concat());
        for &resource in Resource::ALL {
            let cells = MEASURED.map(|node| {
                let growth = self.growth(node, resource);
                let is_checked = resource != Resource::RaftLog;
                let bold = if is_checked && self.is_growing(node, resource) { "**" } else { "" };
                let Growth { mean, slope, error } = growth;
                let unit = if MEMORY.contains(&resource) { "MiB" } else { "%" };
                format!("{mean:.0}, {bold}{slope:+.1} ± {error:.1} {unit}{bold}")
            });
            table += &row([resource.name().into()].into_iter().chain(cells));
        }
        table
    }

    fn violations(&self) -> Vec<String> {
        let mut violations: Vec<_> = self.facts(VIOLATION).map(String::from).collect();
        let (counted, starts) = (self.number("counted starts"), self.number("starts"));
        if counted != starts {
            violations.push(format!("the shared counter has {counted} of {starts} starts"));
        }
        let rotations = self.facts(FaultKind::Rotation.name()).count();
        let cycles = self.cycles();
        if rotations != cycles {
            violations
                .push(format!("the remote server has applied {rotations} of {cycles} new secrets"));
        }
        let names = Operation::ALL.iter().map(|operation| operation.name()).chain(TRANSPORTS);
        let unused = names.filter(|name| self.number(name) == 0.0);
        violations.extend(unused.map(|name| format!("not exercised: {name}")));
        violations
    }

    fn problems(&self) -> Vec<String> {
        use Resource::{Descriptors, Disk, RaftLog, Tasks};
        let mut problems = self.violations();
        let unexplained =
            self.failures.iter().filter(|it| cause(it, &self.faults).is_none()).count();
        if unexplained > 0 {
            problems.push(format!("no injected fault explains {unexplained} failures"));
        }
        if self.cycles() as u64 * CYCLE.as_secs() >= FULL_RUN_SECONDS {
            for resource in MEMORY.into_iter().chain([Tasks, Descriptors, Disk]) {
                let growing = MEASURED.iter().filter(|it| self.is_growing(it, resource));
                problems.extend(growing.map(|node| format!("{} of {node} grows", resource.name())));
            }
        }
        if self.samples.iter().any(|sample| sample.values[RaftLog as usize] > MAX_RAFT_LOG_KIB) {
            problems.push("the Raft log is not compacted".into());
        }
        problems
    }
}

/// The lines of a log with their times. A line without a time continues the previous one.
fn read_log(path: &Path) -> Vec<(f64, String)> {
    // An attempt may name something other than a process.
    let text = fs::read_to_string(path).unwrap_or_default();
    let mut time = 0.0;
    let timed = text.lines().map(|line| {
        time = line.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(time);
        (time, line.to_owned())
    });
    timed.collect()
}
