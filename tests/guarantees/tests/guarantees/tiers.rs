//! Which cells and scenarios each tier runs.

use std::env;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use test_support::{env_number, isolate};

use crate::cells::{Cell, select};
use crate::known_failures::KNOWN_FAILURES;
use crate::report::Report;
use crate::selection::ci_cells;

/// Operations share a cluster, unless their neighbours would add up and exceed a node's limits.
const ALL_CELLS: &str = "*+*/*/!burst,hung_method,hot_row *+*/!to_leaf/hot_row \
    */*/burst,hung_method */to_leaf/hot_row";

#[test]
fn one_cell_of_each_path() {
    isolate!();
    run(runs("unary/!canary,undeclared/caller_cancels"));
}

#[test]
#[ignore = "slow"]
fn pairwise_cells_1_of_2() {
    isolate!();
    run_ci_half(0);
}

#[test]
#[ignore = "slow"]
fn pairwise_cells_2_of_2() {
    isolate!();
    run_ci_half(1);
}

#[test]
#[ignore = "slow"]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn same_seed_gives_the_same_histories() {
    use crate::scenario::Scenario;

    isolate!();
    for pattern in [
        "quorum+lock+job/remote/shutdown",
        "unary+record_dht/cold/packet_loss",
        "keyed/leaf/caller_freezes",
        "stream/relayed/shutdown",
        "unary+event/bridged/caller_freezes",
        "all/to_leaf/shutdown",
    ] {
        let cells = runs(pattern).remove(0);
        let histories =
            |seed| replay::run(seed, || format!("{:#?}", Scenario::from_cells(&cells, seed).run()));
        let [first, second] = [1, 1].map(histories);
        let difference = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert!(first == second, "{pattern}: {difference:?}");
    }
}

#[test]
#[ignore = "nightly: all cells, or those that CELLS and SHARD select"]
fn nightly_cells() {
    isolate!();
    let patterns = env::var("CELLS").unwrap_or_else(|_| ALL_CELLS.into());
    run(shard(patterns.split(' ').flat_map(runs).collect()));
}

#[test]
#[ignore = "nightly: 1,000 random scenarios, or that of SEED"]
fn nightly_random_scenarios() {
    isolate!();
    let mut report = Report::new(KNOWN_FAILURES);
    seeds(1000).for_each(|seed| report.run_random(seed));
    report.finish();
}

/// Every second cluster of the selection, and every second witness of a known failure.
fn run_ci_half(half: usize) {
    let mut report = Report::new(KNOWN_FAILURES);
    let mut cells = ci_cells();
    cells.retain(|cell| !KNOWN_FAILURES.iter().any(|known| cell.matches(known.witness)));
    for cells in share_clusters(cells).iter().skip(half).step_by(2) {
        seeds(1).for_each(|seed| drop(report.run_cells(cells, seed)));
    }
    KNOWN_FAILURES.iter().skip(half).step_by(2).for_each(|known| report.run_witness(known));
    report.finish();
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
    cells.sort_by_key(|cell| (cell.cluster(), cell.operation.name));
    cells.chunk_by(|a, b| a.cluster() == b.cluster()).map(<[Cell]>::to_vec).collect()
}

/// With `SHARD=3/100`, the fourth of a hundred parts. Each part is a random sample of all runs.
fn shard(mut runs: Vec<Vec<Cell>>) -> Vec<Vec<Cell>> {
    let Ok(shard) = env::var("SHARD") else { return runs };
    let numbers = shard.split_once('/').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
    let Some((index, count)) = numbers.filter(|(index, count)| index < count) else {
        panic!("invalid SHARD `{shard}`: write 0/4 for the first of four")
    };
    runs.shuffle(&mut StdRng::seed_from_u64(0));
    runs.into_iter().skip(index).step_by(count).collect()
}

fn run(runs: Vec<Vec<Cell>>) {
    assert!(!runs.is_empty(), "no cell is selected");
    let mut report = Report::new(KNOWN_FAILURES);
    for cells in runs {
        seeds(1).for_each(|seed| drop(report.run_cells(&cells, seed)));
    }
    report.finish();
}

/// `SIM_SEEDS` seeds from `SEED` on.
pub(crate) fn seeds(default_count: u64) -> impl Iterator<Item = u64> {
    let (first, count) = env_number("SEED").map_or((1, default_count), |seed| (seed, 1));
    let count = env_number("SIM_SEEDS").unwrap_or(count);
    assert!(count > 0, "SIM_SEEDS must be at least 1");
    first..first + count
}
