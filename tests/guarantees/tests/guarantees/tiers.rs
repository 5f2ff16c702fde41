//! Which cells and scenarios each tier runs.

use std::env;
use std::ops::Range;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use test_support::{env_number, isolate};

use crate::cells::{Cell, select};
use crate::conditions::Subject;
use crate::known_failures::{KNOWN_FAILURES, KnownFailure};
use crate::report::Report;
use crate::scenario::Scenario;
use crate::script::{self, SWEEPS, TWINS, sweeps};
use crate::selection::{PINNED_CELLS, ci_cells, rotate};

/// Operations share a cluster, unless their neighbours would add up and exceed a node's limits.
const ALL_CELLS: &str = "*+*/*/!burst,hung_method,hot_row *+*/!to_leaf/hot_row \
    */*/burst,hung_method */to_leaf/hot_row";

#[test]
fn one_cell_of_each_path() {
    isolate!();
    run(runs("unary/!canary,undeclared/caller_cancels"));
}

/// Each patch in `.ci/bugs` that names this test makes one of these fail.
#[test]
#[ignore = "slow"]
fn pinned_cells() {
    isolate!();
    run(PINNED_CELLS.iter().flat_map(|it| runs(it)).collect());
}

#[test]
#[ignore = "slow"]
fn rotating_cells() {
    isolate!();
    run(rotate(share_clusters(ci_cells()), 3));
}

#[test]
#[ignore = "slow"]
fn rotating_scripts() {
    isolate!();
    // The witnesses run on each commit.
    let witnesses = Vec::from_iter(KNOWN_FAILURES.iter().map(|it| it.witness().to_string()));
    let mut scripts = parse(TWINS, 1);
    scripts.retain(|script| !witnesses.contains(&script.to_string()));
    run_scripts(rotate(scripts, 4));
}

#[test]
#[ignore = "slow"]
fn rotating_sweeps() {
    isolate!();
    // The periods are coprime, so that each step has its turn.
    let steps =
        rotate(parse(SWEEPS, 1), 3).into_iter().flat_map(|it| rotate(sweeps::steps(&it), 8));
    run_scripts(steps.collect());
}

/// In this step, a stopping replica hands its state over while its last peer stops too.
#[test]
fn replicas_that_stop_together_report_no_loss() {
    isolate!();
    let step = "step:reliant_periodic+reliant_singleton+reliant_group/remote/stop_all@56";
    run_scripts(script::parse(step, 1));
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn threads() {
    isolate!();
    run_scripts(parse(script::THREADS, 1));
}

/// A witness on real threads may miss its race, so it must not fail CI.
#[test]
#[ignore = "slow"]
fn known_failures_still_fail() {
    isolate!();
    run_witnesses(false);
}

#[test]
#[ignore = "slow"]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn same_seed_gives_the_same_histories() {
    isolate!();
    let patterns = vec![
        "quorum+lock+job/remote/shutdown",
        "unary+record_dht/cold/packet_loss",
        "keyed/leaf/caller_freezes",
        "stream/relayed/shutdown",
        "unary+event/bridged/caller_freezes",
        "all/to_leaf/shutdown",
    ];
    for pattern in rotate(patterns, 3) {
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
    run_with(shard(patterns.split(' ').flat_map(runs).collect()), nightly_seeds(1));
}

#[test]
#[ignore = "nightly: 1,000 random scenarios, or that of SEED"]
fn nightly_random_scenarios() {
    isolate!();
    let mut report = Report::new(KNOWN_FAILURES);
    nightly_seeds(1000).for_each(|seed| report.run_random(seed));
    report.finish();
}

#[test]
#[ignore = "nightly: 500 scripts with drawn options, or that of SEED"]
fn nightly_draws() {
    isolate!();
    run_scripts(nightly_seeds(500).map(script::draw).collect());
}

#[test]
#[ignore = "nightly: a provider freezes on real threads"]
#[cfg(target_os = "linux")]
fn nightly_threads() {
    isolate!();
    run_scripts(parse(script::NIGHTLY_THREADS, nightly_seeds(1).start));
}

#[test]
#[ignore = "nightly: all scripts with twins, or those of SCRIPTS"]
fn nightly_scripts() {
    isolate!();
    let texts = env::var("SCRIPTS").unwrap_or_else(|_| TWINS.join(" "));
    let texts = Vec::from_iter(texts.split(' '));
    run_scripts(nightly_seeds(1).flat_map(|seed| parse(&texts, seed)).collect());
}

#[test]
#[ignore = "nightly: all steps of all sweeps, or those that SWEEPS and SHARD select"]
fn nightly_sweeps() {
    isolate!();
    let texts = env::var("SWEEPS").unwrap_or_else(|_| SWEEPS.join(" "));
    let scripts = nightly_seeds(1).flat_map(|seed| parse(&Vec::from_iter(texts.split(' ')), seed));
    run_scripts(shard(scripts.flat_map(|it| sweeps::steps(&it)).collect()));
}

#[test]
#[ignore = "nightly: repeats each witness until it shows its race"]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn nightly_known_failures_on_threads_still_fail() {
    isolate!();
    run_witnesses(true);
}

fn run_witnesses(are_on_threads: bool) {
    let mut report = Report::new(KNOWN_FAILURES);
    let is_selected = |it: &&KnownFailure| it.witness().has(Subject::Threads) == are_on_threads;
    KNOWN_FAILURES.iter().filter(is_selected).for_each(|known| report.run_witness(known));
    report.finish();
}

fn parse(texts: &[&str], seed: u64) -> Vec<Scenario> {
    texts.iter().flat_map(|text| script::parse(text, seed)).collect()
}

fn run_scripts(scripts: Vec<Scenario>) {
    assert!(!scripts.is_empty(), "no script is selected");
    let mut report = Report::new(KNOWN_FAILURES);
    scripts.iter().for_each(|script| drop(report.run(script)));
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
    let cluster = |cell: &Cell| (cell.cluster(), cell.operation.shares_cluster());
    cells.sort_by_key(|cell| (cluster(cell), cell.operation.name));
    cells.chunk_by(|a, b| cluster(a) == cluster(b)).map(<[Cell]>::to_vec).collect()
}

/// With `SHARD=3/100`, the fourth of a hundred parts. Each part is a random sample of all runs.
fn shard<T>(mut runs: Vec<T>) -> Vec<T> {
    let Ok(shard) = env::var("SHARD") else { return runs };
    let numbers = shard.split_once('/').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
    let Some((index, count)) = numbers.filter(|(index, count)| index < count) else {
        panic!("invalid SHARD `{shard}`: write 0/4 for the first of four")
    };
    runs.shuffle(&mut StdRng::seed_from_u64(0));
    runs.into_iter().skip(index).step_by(count).collect()
}

fn run(runs: Vec<Vec<Cell>>) {
    run_with(runs, seeds(1));
}

fn run_with(runs: Vec<Vec<Cell>>, seeds: Range<u64>) {
    assert!(!runs.is_empty(), "no cell is selected");
    let mut report = Report::new(KNOWN_FAILURES);
    for cells in runs {
        seeds.clone().for_each(|seed| report.run_cells(&cells, seed));
    }
    report.finish();
}

/// `SIM_SEEDS` seeds from `SEED` on.
pub(crate) fn seeds(default_count: u64) -> Range<u64> {
    seeds_from(1, default_count)
}

/// Without `SEED`, they begin at `NIGHTLY_SEED`, which `.ci/run` derives from the date.
fn nightly_seeds(default_count: u64) -> Range<u64> {
    seeds_from(env_number("NIGHTLY_SEED").unwrap_or(1), default_count)
}

fn seeds_from(default_first: u64, default_count: u64) -> Range<u64> {
    let (first, count) =
        env_number("SEED").map_or((default_first, default_count), |seed| (seed, 1));
    let count = env_number("SIM_SEEDS").unwrap_or(count);
    assert!(count > 0, "SIM_SEEDS must be at least 1");
    first..first + count
}
