//! Runs scenarios, compares their violations with the known failures, and reports the differences.

use std::panic;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use crate::cells::{Cell, select};
use crate::checker::{self, Rule, Violation};
use crate::history::History;
use crate::known_failures::KnownFailure;
use crate::scenario::Scenario;

const WITNESSES_SHOWN: usize = 3;

/// Set by any panic, because tokio would hide that of a background task.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

pub(crate) struct Report {
    known: &'static [KnownFailure],
    problems: Vec<String>,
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
        Self { known, problems: Vec::new() }
    }

    /// Runs cells of one path and condition concurrently, in one cluster. Returns the rules that
    /// they violate, including those of known failures.
    pub(crate) fn run_cells(&mut self, cells: &[Cell], seed: u64) -> Vec<Rule> {
        let scenario = Scenario::from_cells(cells, seed);
        self.run(&scenario, &command(&format!("CELLS={scenario} SEED={seed}"), "nightly_cells"))
    }

    /// Checks that the product still has the fault.
    pub(crate) fn run_witness(&mut self, known: &KnownFailure) {
        let KnownFailure { fault, rules: [rule, ..], witness, .. } = known else {
            panic!("the entry has no rule: {}", known.fault)
        };
        let mut cells = select(witness);
        // As in a replay with `CELLS`.
        cells.sort_by_key(|cell| cell.operation.name);
        if !self.run_cells(&cells, 1).contains(rule) {
            self.add(format!(
                "{witness} passes {rule:?}; if it is fixed, remove the entry: {fault}"
            ));
        }
    }

    pub(crate) fn run_random(&mut self, seed: u64) {
        self.run(&Scenario::random(seed), &command(&format!("SEED={seed}"), "nightly_random"));
    }

    /// Fails the test if there was a problem.
    pub(crate) fn finish(self) {
        let headlines = Vec::from_iter(self.problems.iter().filter_map(|it| it.lines().next()));
        assert!(headlines.is_empty(), "the output has the histories:\n{}", headlines.join("\n"));
    }

    fn run(&mut self, scenario: &Scenario, replay: &str) -> Vec<Rule> {
        println!("{scenario}, seed {}", scenario.seed);
        let (findings, has_panicked) = replay::run(scenario.seed, || {
            let findings = panic::catch_unwind(|| judge(scenario)).ok();
            let has_panicked = findings.is_none() || HAS_PANICKED.swap(false, Ordering::Relaxed);
            (findings.unwrap_or_default(), has_panicked)
        });
        if has_panicked {
            self.add(format!("{scenario} panics\n{replay}"));
        }
        for Finding { operation, rule, summary, excerpt } in &findings {
            let operation = scenario.operations[*operation];
            let headline = format!("{} violates {rule:?}: {summary}", operation.name);
            let is_known = |cell| self.known.iter().any(|known| known.excuses(cell, *rule));
            // The operations of a cluster share its tasks and its heap.
            let suspects =
                if *rule == Rule::NoLeaks { &scenario.operations[..] } else { &[operation] };
            if suspects.iter().flat_map(|it| scenario.cells(it)).any(is_known) {
                println!("  known: {headline}");
            } else {
                self.add(format!("{scenario}: {headline}\n{excerpt}{replay}"));
            }
        }
        findings.iter().map(|finding| finding.rule).collect()
    }

    fn add(&mut self, problem: String) {
        println!("\nFAILED {problem}\n");
        self.problems.push(problem);
    }
}

/// A violation, in a form that can leave the process of its run.
#[derive(Deserialize, Serialize)]
struct Finding {
    /// An index into the operations of the scenario.
    operation: usize,
    rule: Rule,
    summary: String,
    excerpt: String,
}

fn judge(scenario: &Scenario) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (operation, history) in scenario.run().iter().enumerate() {
        for (rule, violation) in checker::check(history) {
            let excerpt = excerpt(history, &violation);
            findings.push(Finding { operation, rule, summary: violation.summary, excerpt });
        }
    }
    findings
}

fn command(variables: &str, test: &str) -> String {
    format!("replay: {variables} cargo test --workspace --test guarantees {test} -- --ignored")
}

/// The faults and the first witnesses, in the order of their start.
fn excerpt(history: &History, violation: &Violation) -> String {
    let mut entries = Vec::from_iter(history.faults.iter().map(|it| (it.at, it.to_string())));
    for (at, phase) in [(history.repaired, "repaired"), (history.recovered, "recovered")] {
        entries.extend(at.map(|at| (at, format!("{at:>10.3?} {phase}\n"))));
    }
    let witnesses = violation.witnesses.iter().map(|id| &history.requests[*id]);
    entries.extend(witnesses.take(WITNESSES_SHOWN).map(|it| (it.started, it.to_string())));
    entries.sort();
    entries.into_iter().map(|(_, text)| text).collect()
}

mod tests {
    use futures_util::FutureExt as _;

    use super::*;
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
            witness: SHORT_CELL,
            cells: &[SHORT_CELL],
        };
        let mut report = Report::new(&[FIXED]);
        report.run_witness(&FIXED);
        assert!(matches!(&*report.problems, [only] if only.contains("passes AtMostOnce")));
    }
}
