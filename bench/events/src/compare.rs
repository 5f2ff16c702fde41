//! The main process: runs each workload, interleaving the candidates.

use std::time::{Duration, Instant};

use harness::Failure;
use harness::args::Args;

use crate::candidates::{CANDIDATES, Candidate, nats};
use crate::sample::Sample;
use crate::turn::Times;
use crate::workload::{Measure, WORKLOADS, Workload};
use crate::{report, turn};

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Rounds per system under test and workload.
    pub rounds: usize,
    /// The warm-up and measurement durations of a round.
    pub times: Times,
    /// The selected candidates.
    pub candidates: Vec<&'static Candidate>,
}

/// The results of one workload: the samples of each candidate.
#[derive(Clone, Debug)]
pub struct Results {
    /// The workload.
    pub workload: &'static Workload,
    /// The candidates, each with one sample per successful round.
    pub rows: Vec<(&'static Candidate, Vec<Sample>)>,
}

impl Plan {
    fn read(mut args: Args) -> Result<Self, Failure> {
        let (rounds, slice, warm_up) =
            if args.flag("--quick") { (2, 250, 100) } else { (5, 1000, 300) };
        let only = args.option("--only");
        let rounds = args.number_option("--rounds", rounds)?;
        let slice = Duration::from_millis(args.number_option("--slice", slice)?);
        args.end()?;
        let candidates = match only {
            Some(ids) => ids.split(',').map(candidate).collect::<Result<_, _>>()?,
            None => CANDIDATES.iter().collect(),
        };
        let times = Times { warm_up: Duration::from_millis(warm_up), slice };
        Ok(Self { rounds, times, candidates })
    }
}

fn candidate(id: &str) -> Result<&'static Candidate, Failure> {
    let found = CANDIDATES.iter().find(|candidate| candidate.id == id);
    let ids = || CANDIDATES.iter().map(|candidate| candidate.id).collect::<Vec<_>>().join(", ");
    found.ok_or_else(|| format!("unknown candidate `{id}`; use one of {}", ids()).into())
}

/// Runs the comparison and prints the results.
///
/// # Errors
/// An argument is invalid. Failed rounds are reported and omitted from the results.
pub fn run(args: Args) -> Result<(), Failure> {
    let mut plan = Plan::read(args)?;
    if plan.candidates.iter().any(|candidate| candidate.id == "nats")
        && nats::broker_version().is_none()
    {
        eprintln!("skipping NATS: `nats-server` is not on the PATH or in NATS_SERVER");
        plan.candidates.retain(|candidate| candidate.id != "nats");
    }
    let began = Instant::now();
    let mut results = Vec::new();
    for workload in WORKLOADS {
        let fits = |one: &&&Candidate| one.calls || workload.measure != Measure::Calls;
        let candidates: Vec<_> = plan.candidates.iter().filter(fits).copied().collect();
        if candidates.is_empty() {
            continue;
        }
        eprintln!("{:4.0} s  {}", began.elapsed().as_secs_f64(), workload.title);
        results.push(measure(&plan, workload, &candidates));
    }
    print!("{}", report::text(&plan, &results));
    Ok(())
}

fn measure(plan: &Plan, workload: &'static Workload, candidates: &[&'static Candidate]) -> Results {
    let mut rows: Vec<_> = candidates.iter().map(|one| (*one, Vec::new())).collect();
    for _ in 0..plan.rounds {
        for (candidate, samples) in &mut rows {
            match turn::run(candidate, workload, plan.times) {
                Ok(sample) => samples.push(sample),
                Err(error) => eprintln!("        {}: round failed: {error}", candidate.name),
            }
        }
    }
    Results { workload, rows }
}
