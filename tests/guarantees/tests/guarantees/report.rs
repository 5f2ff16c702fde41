//! Runs scenarios, compares their violations with the known failures, and reports the differences.

use std::panic;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::cells::Cell;
use crate::checker::{self, Rule, Violation};
use crate::history::History;
use crate::known_failures::KnownFailure;
use crate::scenario::Scenario;

/// Runs are not deterministic, so a listed cell counts as passing only after this many seeds. An
/// unexpected violation is never retried.
const SEEDS_TO_PASS: u64 = 20;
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

    /// Runs cells of one path and condition concurrently, in one cluster.
    pub(crate) fn run_cells(&mut self, cells: &[Cell], first_seed: u64) {
        let violated = self.run_once(cells, first_seed);
        for &cell in cells {
            for known in self.known.iter().filter(|known| known.is_expected_in(cell)) {
                let expected = (cell.operation.name, known.rule);
                let mut seeds = first_seed + 1..first_seed + SEEDS_TO_PASS;
                if !violated.contains(&expected)
                    && !seeds.any(|seed| self.run_once(&[cell], seed).contains(&expected))
                {
                    let KnownFailure { rule, fault, .. } = known;
                    self.add(format!("{cell} passes {rule:?}; remove it from the entry: {fault}"));
                }
            }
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

    fn run_once(&mut self, cells: &[Cell], seed: u64) -> Vec<(&'static str, Rule)> {
        let mut scenario = Scenario::from_cell(cells[0], seed);
        scenario.operations = cells.iter().map(|cell| cell.operation).collect();
        self.run(&scenario, &command(&format!("CELLS={scenario} SEED={seed}"), "nightly_cells"))
    }

    /// Returns the operation and the rule of each violation, including those of known failures.
    fn run(&mut self, scenario: &Scenario, replay: &str) -> Vec<(&'static str, Rule)> {
        println!("{scenario}, seed {}", scenario.seed);
        let histories = panic::catch_unwind(|| scenario.run());
        if HAS_PANICKED.swap(false, Ordering::Relaxed) || histories.is_err() {
            self.add(format!("{scenario} panics\n{replay}"));
        }
        let mut violated = Vec::new();
        for (operation, history) in scenario.operations.iter().zip(histories.unwrap_or_default()) {
            for (rule, violation) in checker::check(&history) {
                violated.push((operation.name, rule));
                let headline =
                    format!("{} violates {rule:?}: {}", operation.name, violation.summary);
                let is_known = |cell| self.known.iter().any(|known| known.excuses(cell, rule));
                if scenario.cells(operation).any(is_known) {
                    println!("  known: {headline}");
                } else {
                    self.add(format!(
                        "{scenario}: {headline}\n{}{replay}",
                        excerpt(&history, &violation)
                    ));
                }
            }
        }
        violated
    }

    fn add(&mut self, problem: String) {
        println!("\nFAILED {problem}\n");
        self.problems.push(problem);
    }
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
            rule: Rule::AtMostOnce,
            cells: &[SHORT_CELL],
            sometimes: &[],
        };
        let mut report = Report::new(&[FIXED]);
        report.run_cells(&[FIXED.witness()], 1);
        assert!(matches!(&*report.problems, [only] if only.contains("passes AtMostOnce")));
    }
}
