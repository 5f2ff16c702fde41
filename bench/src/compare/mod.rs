//! `-- compare`: runs all workloads with the candidates interleaved, plus the measurements that
//! only apply to nodes.

pub mod calls;
pub mod fanout;
pub mod lossy;
pub mod once;
pub mod targets;
pub mod workload;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::local::{self, Local};
use crate::peers::{CANDIDATES, Candidate, nats};
use crate::report;
use crate::sample::Series;
use crate::{micro, role};

use fanout::Fanout;
use harness::Failure;
use harness::args::Args;
use lossy::Lossy;

/// The parts of a comparison, in the order in which they run.
const PARTS: [&str; 8] = ["calls", "pinned", "connect", "idle", "fanout", "start", "loss", "local"];

/// The settings of a comparison.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Rounds per system under test.
    pub rounds: usize,
    /// The duration of one candidate's measurement in a round.
    pub slice: Duration,
    /// The candidates to measure.
    pub candidates: Vec<&'static Candidate>,
    /// The parts to run.
    pub parts: Vec<String>,
    /// The number of idle connections.
    pub idle: usize,
    /// The number of idle nodes, for candidates whose peers are nodes. Each node gossips with all
    /// others, so far fewer fit into one process.
    pub idle_nodes: usize,
    /// The file for the chart.
    pub chart: Option<String>,
}

/// The results; parts that did not run are missing.
#[derive(Clone, Debug, Default)]
pub struct Results {
    /// Calls, by workload and candidate id.
    pub calls: BTreeMap<(&'static str, &'static str), Series>,
    /// New connections with their first call, by candidate.
    pub connect: BTreeMap<&'static str, Series>,
    /// The memory of the server for each idle peer in KiB, and the number of peers, by candidate.
    pub idle: BTreeMap<&'static str, (f64, usize)>,
    /// Unicast, broadcast and quorum calls.
    pub fanout: Option<Fanout>,
    /// The time from process start until its node receives the first response, in microseconds.
    pub start: Option<f64>,
    /// Calls over a lossy link.
    pub lossy: Option<Lossy>,
    /// Calls within the process.
    pub local: Option<Local>,
    /// The allocations of a call within the process.
    pub allocations: Option<usize>,
    /// The candidates that were not measured, with the reason.
    pub absent: Vec<(&'static str, String)>,
}

impl Plan {
    fn read(mut args: Args) -> Result<Self, Failure> {
        let quick = args.flag("--quick");
        let (rounds, slice, idle, nodes) =
            if quick { (2, 250, 200, 50) } else { (5, 500, 1000, 100) };
        let list = |text: String| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let only = args.option("--only").map(list);
        let parts = args.option("--part").map(list);
        let all = || PARTS.map(str::to_owned).to_vec();
        let plan = Self {
            rounds: args.number_option("--rounds", rounds)?,
            slice: Duration::from_millis(args.number_option("--slice", slice)?),
            idle: args.number_option("--idle", idle)?,
            idle_nodes: args.number_option("--idle-nodes", nodes)?,
            candidates: CANDIDATES
                .iter()
                .filter(|one| match &only {
                    Some(ids) => ids.iter().any(|id| id == one.id),
                    None => !one.extra,
                })
                .collect(),
            parts: parts.unwrap_or_else(all),
            chart: args.option("--chart"),
        };
        args.end()?;
        match plan.parts.iter().find(|part| !PARTS.contains(&part.as_str())) {
            Some(part) => {
                Err(format!("unknown part `{part}`; use one of {}", PARTS.join(", ")).into())
            }
            None => Ok(plan),
        }
    }

    /// Whether the selected parts and candidates suffice to evaluate the targets.
    pub fn has_targets(&self) -> bool {
        let has = |id| self.candidates.iter().any(|one| one.id == id);
        self.parts.len() == PARTS.len() && has("quinn") && has("nebula")
    }
}

/// Runs the comparison and prints the results.
///
/// # Errors
/// An argument is invalid, some parts have failed, or the chart cannot be written.
pub fn run(args: Args) -> Result<(), Failure> {
    let mut plan = Plan::read(args)?;
    let mut results = Results::default();
    if !nats::is_present() {
        plan.candidates.retain(|one| one.id != "nats");
        results.absent.push(("nats", "`nats-server` is not on the PATH or in NATS_SERVER".into()));
    }
    let (began, mut failed) = (Instant::now(), Vec::new());
    for part in PARTS.iter().filter(|part| plan.parts.iter().any(|wanted| wanted == *part)) {
        eprintln!("{:4.0} s  {part}", began.elapsed().as_secs_f64());
        let measured = match *part {
            "calls" => calls::run(&plan, &mut results, None),
            "pinned" => calls::run(&plan, &mut results, Some(0)),
            "connect" => once::connect(&plan, &mut results),
            "idle" => once::idle(&plan, &mut results),
            "fanout" => fanout::run(&plan, &mut results),
            "start" => once::start(&plan, &mut results),
            "loss" => lossy::run(&plan, &mut results),
            _ => local(&mut results),
        };
        if let Err(error) = measured {
            eprintln!("        {part} failed: {error}");
            failed.push(*part);
        }
    }
    eprintln!("{:4.0} s  done", began.elapsed().as_secs_f64());
    report::print(&plan, &results);
    if !failed.is_empty() {
        return Err(format!("failed: {}", failed.join(", ")).into());
    }
    match &plan.chart {
        Some(path) => Ok(std::fs::write(path, report::chart::draw(&results))?),
        None => Ok(()),
    }
}

fn local(results: &mut Results) -> Result<(), Failure> {
    results.local = Some(role::runtime()?.block_on(local::measure())?);
    results.allocations = Some(micro::local_allocations()?);
    Ok(())
}
