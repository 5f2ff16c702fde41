//! Which cells and scenarios each tier runs.

use std::env;

use test_support::{env_number, isolate};

use crate::cells::{Cell, select};
use crate::known_failures::KNOWN_FAILURES;
use crate::report::Report;

#[test]
fn one_cell_of_each_path() {
    isolate!();
    run(runs("unary/*/caller_cancels"));
}

#[test]
#[ignore = "slow"]
fn pairwise_cells_1_of_2() {
    isolate!();
    run(ci_runs().step_by(2));
}

#[test]
#[ignore = "slow"]
fn pairwise_cells_2_of_2() {
    isolate!();
    run(ci_runs().skip(1).step_by(2));
}

#[test]
#[ignore = "nightly: all cells, or those that match CELLS"]
fn nightly_cells() {
    isolate!();
    let patterns = env::var("CELLS").unwrap_or_else(|_| "*/*/*".into());
    run(patterns.split(' ').flat_map(runs));
}

#[test]
#[ignore = "nightly: 1,000 random scenarios, or that of SEED"]
fn nightly_random_scenarios() {
    isolate!();
    let mut report = Report::new(KNOWN_FAILURES);
    seeds(1000).for_each(|seed| report.run_random(seed));
    report.finish();
}

/// The pairwise selection, and a cell of each known failure.
fn ci_runs() -> impl Iterator<Item = Vec<Cell>> {
    let mut cells = Cell::pairwise();
    for known in KNOWN_FAILURES {
        if !cells.iter().any(|cell| known.is_expected_in(*cell)) {
            cells.push(known.witness());
        }
    }
    share_clusters(cells).into_iter()
}

/// Each cell runs alone, unless the pattern joins operations with `+`.
fn runs(pattern: &str) -> Vec<Vec<Cell>> {
    let cells = select(&pattern.replace('+', ","));
    if pattern.contains('+') {
        share_clusters(cells)
    } else {
        cells.into_iter().map(|cell| vec![cell]).collect()
    }
}

/// Groups cells by condition and path, because the idle cluster is half the cost of a cell.
fn share_clusters(mut cells: Vec<Cell>) -> Vec<Vec<Cell>> {
    let setting = |cell: &Cell| (cell.condition.name, cell.path.name);
    cells.sort_by_key(|cell| (setting(cell), cell.operation.name));
    cells.chunk_by(|a, b| setting(a) == setting(b)).map(<[Cell]>::to_vec).collect()
}

fn run(runs: impl IntoIterator<Item = Vec<Cell>>) {
    let mut report = Report::new(KNOWN_FAILURES);
    for cells in runs {
        seeds(1).for_each(|seed| report.run_cells(&cells, seed));
    }
    report.finish();
}

/// `SIM_SEEDS` seeds from `SEED` on, each `REPEAT` times.
pub(crate) fn seeds(default_count: u64) -> impl Iterator<Item = u64> {
    let (first, count) = env_number("SEED").map_or((1, default_count), |seed| (seed, 1));
    let count = env_number("SIM_SEEDS").unwrap_or(count);
    let repeat = env_number("REPEAT").unwrap_or(1);
    assert!(count > 0 && repeat > 0, "SIM_SEEDS and REPEAT must be at least 1");
    (first..first + count).flat_map(move |seed| (0..repeat).map(move |_| seed))
}
