//! Runs scenarios, compares their violations with the known failures, and reports the differences.

use std::collections::BTreeMap;
use std::panic;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use crate::cells::Cell;
use crate::checker::{self, Rule, Violation};
use crate::conditions::Subject;
use crate::history::{History, RequestId};
use crate::known_failures::{KnownFailure, Witness};
use crate::scenario::Scenario;
use crate::script::{self, Twin};
use crate::starvation;

const WITNESSES_SHOWN: usize = 3;
/// A race that half of the seeds show is missed once in a million changes of the product.
const RACE_SEEDS: u64 = 20;
/// A run on real threads cannot be replayed, so it may miss a race.
const ATTEMPTS_ON_THREADS: usize = 10;

/// Set by any panic, because tokio would hide that of a background task.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

pub(crate) struct Report {
    known: &'static [KnownFailure],
    problems: Vec<String>,
    /// The findings of each witness that has run, by its seed, and with or without its twins.
    witnessed: BTreeMap<(String, u64, bool), Vec<Finding>>,
}

impl Report {
    /// Needs a process of its own.
    pub(crate) fn new(known: &'static [KnownFailure]) -> Self {
        assert!(test_support::is_isolated(), "start the test with `isolate!()`");
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            print(info);
        }));
        if let Ok(level) = std::env::var("LOG") {
            let level: tracing_subscriber::filter::LevelFilter = level.parse().unwrap();
            tracing_subscriber::fmt().with_max_level(level).without_time().init();
        }
        Self { known, problems: Vec::new(), witnessed: BTreeMap::new() }
    }

    /// Runs cells of one path and condition concurrently, in one cluster.
    pub(crate) fn run_cells(&mut self, cells: &[Cell], seed: u64) {
        self.run(&Scenario::from_cells(cells, seed));
    }

    /// Runs a script, or the scenario of some cells.
    pub(crate) fn run(&mut self, scenario: &Scenario) -> Vec<Finding> {
        let (variable, test) = match scenario.timetable {
            Some(_) => ("SCRIPTS", "nightly_scripts"),
            None => ("CELLS", "nightly_cells"),
        };
        self.judge(
            scenario,
            &command(&format!("{variable}={scenario} SEED={}", scenario.seed), test),
        )
    }

    /// Checks that the product still has the fault.
    pub(crate) fn run_witness(&mut self, known: &KnownFailure) {
        let rule = known.rules[0];
        let witness = Scenario { runs_twins: rule.needs_twin(), ..known.witness() };
        let shows_fault = |it: &Finding| {
            it.rule == rule && known.excuses(&witness, witness.operations[it.operation], rule)
        };
        let runs = match known.witness {
            Witness::Race(_) => {
                (1..=RACE_SEEDS).map(|seed| Scenario { seed, ..witness.clone() }).collect()
            }
            Witness::Sweep(_) => script::sweeps::steps(&witness),
            _ if witness.has(Subject::Threads) => vec![witness.clone(); ATTEMPTS_ON_THREADS],
            _ => vec![witness.clone()],
        };
        let mut findings = |run: &Scenario| {
            // One run may be the witness of several faults.
            let key = (run.to_string(), run.seed, run.runs_twins);
            let earlier = self.witnessed.get(&key).filter(|_| !run.has(Subject::Threads));
            let findings = earlier.cloned().unwrap_or_else(|| self.run(run));
            self.witnessed.insert(key, findings.clone());
            findings
        };
        if !runs.iter().any(|it| findings(it).iter().any(shows_fault)) {
            let fault = known.fault;
            self.add(format!(
                "{witness} passes {rule:?}; if it is fixed, remove the entry: {fault}"
            ));
        }
    }

    pub(crate) fn run_random(&mut self, seed: u64) {
        self.judge(&Scenario::random(seed), &command(&format!("SEED={seed}"), "nightly_random"));
    }

    /// Fails the test if there was a problem.
    pub(crate) fn finish(self) {
        let headlines = Vec::from_iter(self.problems.iter().filter_map(|it| it.lines().next()));
        assert!(headlines.is_empty(), "the output has the histories:\n{}", headlines.join("\n"));
    }

    /// Returns all violations, including those of known failures.
    fn judge(&mut self, scenario: &Scenario, replay: &str) -> Vec<Finding> {
        println!("{scenario}, seed {}", scenario.seed);
        let (findings, has_panicked) = if scenario.has(Subject::Threads) {
            self.run_until_conclusive(scenario)
        } else {
            replay::run(scenario.seed, || attempt(scenario))
        };
        if has_panicked {
            self.add(format!("{scenario} panics\n{replay}"));
        }
        for finding @ Finding { operation, rule, summary, excerpt } in &findings {
            let operation = scenario.operations[*operation].name;
            let headline = format!("{operation} violates {rule:?}: {summary}");
            match self.excuse(scenario, finding) {
                Some(known) => println!("  known: {headline}\n    because {}", known.fault),
                None => self.add(format!("{scenario}: {headline}\n{excerpt}{replay}")),
            }
        }
        findings
    }

    /// Repeats a run on real threads if it failed while it was starved.
    fn run_until_conclusive(&self, scenario: &Scenario) -> (Vec<Finding>, bool) {
        for _ in 1..ATTEMPTS_ON_THREADS {
            let ((findings, has_panicked), was_starved) = starvation::watch(|| attempt(scenario));
            let unknown = findings.iter().filter(|it| self.excuse(scenario, it).is_none());
            let rules = Vec::from_iter(unknown.clone().map(|it| it.rule));
            let has_failed = has_panicked || !rules.is_empty();
            if !(has_failed && was_starved) {
                return (findings, has_panicked);
            }
            println!("  inconclusive: {rules:?}, starved: {was_starved}");
            unknown.for_each(|it| print!("{}", it.excerpt));
        }
        attempt(scenario)
    }

    fn excuse(&self, scenario: &Scenario, finding: &Finding) -> Option<&'static KnownFailure> {
        // The operations of a cluster share its tasks, its heap and its shutdowns.
        let is_shared = matches!(finding.rule, Rule::NoLeaks | Rule::CleanShutdown);
        let index = finding.operation;
        let suspects = &scenario.operations
            [if is_shared { 0..scenario.operations.len() } else { index..index + 1 }];
        self.known
            .iter()
            .find(|known| suspects.iter().any(|it| known.excuses(scenario, it, finding.rule)))
    }

    fn add(&mut self, problem: String) {
        println!("\nFAILED {problem}\n");
        self.problems.push(problem);
    }
}

/// A violation, in a form that can leave the process of its run.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Finding {
    /// An index into the operations of the scenario.
    operation: usize,
    pub(crate) rule: Rule,
    summary: String,
    excerpt: String,
}

/// Also returns whether anything panicked.
fn attempt(scenario: &Scenario) -> (Vec<Finding>, bool) {
    let findings = panic::catch_unwind(|| findings(scenario)).ok();
    let has_panicked = HAS_PANICKED.swap(false, Ordering::Relaxed) || findings.is_none();
    (findings.unwrap_or_default(), has_panicked)
}

fn findings(scenario: &Scenario) -> Vec<Finding> {
    let histories = record(scenario);
    let mut findings = Vec::new();
    for (operation, history) in histories.iter().enumerate() {
        for (rule, violation) in checker::check(history) {
            let excerpt = excerpt(history, shown(&violation));
            findings.push(Finding { operation, rule, summary: violation.summary, excerpt });
        }
    }
    for Twin { rule, scenario, counterparts } in script::twins(scenario) {
        println!("  twin for {rule:?}: {scenario}");
        for (simpler, operation) in record(&scenario).iter().zip(counterparts) {
            let history = &histories[operation];
            let Err(violation) = checker::compare(rule, history, simpler) else { continue };
            let excerpts = [history, simpler].map(|it| excerpt(it, shown(&violation)));
            let excerpt = excerpts.join("in the twin:\n");
            findings.push(Finding { operation, rule, summary: violation.summary, excerpt });
        }
    }
    findings
}

fn record(scenario: &Scenario) -> Vec<History> {
    let histories = scenario.run();
    if std::env::var_os("HISTORY").is_some() {
        for (operation, history) in scenario.operations.iter().zip(&histories) {
            println!("{}:\n{}", operation.name, excerpt(history, 0..history.requests.len()));
        }
    }
    histories
}

fn command(variables: &str, test: &str) -> String {
    format!("replay: {variables} cargo test --workspace --test guarantees {test} -- --ignored")
}

fn shown(violation: &Violation) -> impl Iterator<Item = RequestId> {
    violation.witnesses.iter().copied().take(WITNESSES_SHOWN)
}

/// The faults, the exits and these requests, in the order of their start.
fn excerpt(history: &History, requests: impl Iterator<Item = RequestId>) -> String {
    let mut entries = Vec::from_iter(history.faults.iter().map(|it| (it.at, it.to_string())));
    entries.extend(history.exits.iter().map(|it| (it.ended, it.to_string())));
    for (at, phase) in [(history.repaired, "repaired"), (history.recovered, "recovered")] {
        entries.extend(at.map(|at| (at, format!("{at:>10.3?} {phase}\n"))));
    }
    entries.extend(requests.map(|id| &history.requests[id]).map(|it| (it.started, it.to_string())));
    entries.sort_by_key(|(at, _)| *at);
    entries.into_iter().map(|(_, text)| text).collect()
}

mod tests {
    use std::assert_matches;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::cells::select;
    use crate::history::Outcome;
    use crate::operations::{OPERATIONS, Operation};

    const SHORT_CELL: &str = "cast/local/caller_shutdown";

    #[test]
    fn violation_is_reported_with_its_history_and_a_replay_command() {
        test_support::isolate!();
        const LIAR: Operation =
            Operation { request: |_, _| async { Outcome::ok() }.boxed(), ..OPERATIONS[0] };
        let mut report = Report::new(&[]);
        report.run_cells(&[Cell { operation: &LIAR, ..select(SHORT_CELL)[0] }], 7);
        let problem = &report.problems[0];
        for part in ["OkMeansDone", "request 0", "fault: Shutdown", "caller_shutdown SEED=7 cargo"]
        {
            assert!(problem.contains(part), "{problem}");
        }
        assert!(panic::catch_unwind(|| report.finish()).is_err());
    }

    #[test]
    #[ignore = "slow"]
    fn listed_cell_that_passes_is_reported() {
        test_support::isolate!();
        const FIXED: KnownFailure = KnownFailure {
            fault: "",
            rules: &[Rule::AtMostOnce],
            witness: Witness::Cells(SHORT_CELL),
            cells: &[SHORT_CELL],
        };
        let mut report = Report::new(&[FIXED]);
        report.run_witness(&FIXED);
        assert_matches!(&*report.problems, [only] if only.contains("passes AtMostOnce"));
    }
}
