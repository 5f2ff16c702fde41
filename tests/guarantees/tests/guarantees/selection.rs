//! The cells that CI runs: the pinned ones on each commit, and the others in rotation.
//!
//! The loss of a node finds the most bugs per second of CPU time, so every operation meets it on
//! every path. Bad handlers find the fewest, because they need many requests.

use std::collections::{BTreeMap, BTreeSet};

use self::Density::{EachOperation, EachPair, Every};
use crate::cells::{Cell, select};
use crate::conditions::CONDITIONS;

/// Each runs alone, because sharing a cluster changes its history.
pub(crate) const PINNED_CELLS: &[&str] = &[
    "unary,event/remote/dead_flow",
    "unary/remote/crash_loop",
    "unary/gateway/dead_flow",
    "unary/local/hangs",
    "cast/remote,bridged/caller_shutdown",
    "cast/remote/many_senders",
    "quorum/remote/drain",
    "all,pipelined/remote/shutdown",
    "event/local/partition",
    "invalidation,pipelined/undeclared/long_partition",
    "broken_upload/remote/caller_cancels",
    "job/remote/majority_crash",
    "acked_group+group+nested_group/remote/majority_crash",
];

const CI_CELLS: &[(&str, Density)] = &[
    ("*/*/restart", Every),
    ("*/local/majority_crash", Every),
    ("*/*/majority_crash,partition,shutdown,drain,hop_restart,caller_shutdown", EachPair),
    ("*/*/crash,crash_loop,*_partition,packet_loss,dead_flow,*_change,*_freezes", EachOperation),
    ("*/*/redeploy,rollout,pause,scale_*,replacement,second_topology,hop_shutdown", EachOperation),
    ("*/*/*errors,*panics,*hangs,*slow", EachOperation),
    ("*/*/*_stalls,*_cancels,visitors,burst,hot_row,hung_method,*_reader,searches", EachOperation),
    ("cast/*/many_senders", Every),
    // The roster matters most where no topology pins it.
    ("all,quorum,lookup/undeclared/drain,rollout,replacement", Every),
    ("invalidation/undeclared/long_partition,replacement,pause,scale_up", Every),
    ("quorum/remote/second_topology", Every),
    // Records change their owners only if both are lost.
    ("record_dht/remote/majority_crash", Every),
    // An upload that its caller breaks must not count as a successful probe.
    ("broken_upload/preferred/zone_hangs", Every),
    // Only repeated crashes leak enough to be noticed.
    ("lock/remote/crash_loop", Every),
    // These last for minutes.
    ("unary,event/from_leaf/hop_crash", Every),
    ("unary/from_leaf/hop_isolated", Every),
    ("all,rolling/to_leaf/hop_outage", Every),
    ("among/relayed/hop_outage", Every),
    ("feed/from_leaf/caller_away,hop_replacement", Every),
];

/// How many cells of a pattern CI runs.
#[derive(Clone, Copy)]
enum Density {
    Every,
    /// Each operation under each condition, on one path.
    EachPair,
    /// Each operation under one condition, on one path.
    EachOperation,
}

pub(crate) fn ci_cells() -> Vec<Cell> {
    let mut cells = Vec::from_iter(CI_CELLS.iter().flat_map(|(it, density)| thin(it, *density)));
    let mut seen = BTreeSet::new();
    cells.retain(|cell| seen.insert(cell.to_string()));
    cells
}

/// With the variable `ROTATION`, which `.ci/run` derives from the commit, one in every `period`
/// runs. Otherwise all of them.
pub(crate) fn rotate<T>(runs: Vec<T>, period: usize) -> Vec<T> {
    let turn = std::env::var("ROTATION").ok().filter(|it| !it.is_empty());
    let Some(turn) = turn else { return runs };
    let turn: usize = turn.parse().expect("ROTATION must be a number");
    runs.into_iter().skip(turn % period).step_by(period).collect()
}

fn thin(pattern: &str, density: Density) -> Vec<Cell> {
    let cells = select(pattern);
    // A cluster costs more than a cell, so each condition gets only one or two paths.
    let clusters = match density {
        Every => return cells,
        EachPair => clusters(&cells, 2),
        EachOperation => clusters(&cells, 1),
    };
    let group = |cell: &Cell| {
        (cell.operation.name, matches!(density, EachPair).then_some(cell.condition.name))
    };
    let mut groups = BTreeMap::<_, Vec<Cell>>::new();
    cells.iter().for_each(|cell| groups.entry(group(cell)).or_default().push(*cell));
    // Each group goes to the emptiest of the clusters in which it applies.
    let mut sizes = BTreeMap::<_, usize>::new();
    let choose = |candidates: Vec<Cell>| {
        let cost = |cell: &Cell| {
            let size = sizes.get(&cell.cluster()).copied();
            let is_planned = clusters.contains(&cell.cluster());
            (!is_planned, !is_planned && size.is_none(), size)
        };
        let cell = candidates.into_iter().min_by_key(cost).unwrap();
        *sizes.entry(cell.cluster()).or_default() += 1;
        cell
    };
    groups.into_values().map(choose).collect()
}

/// This many paths for each condition, such that the conditions take turns on the paths.
fn clusters(cells: &[Cell], count: usize) -> BTreeSet<(&'static str, &'static str)> {
    let mut clusters = BTreeSet::new();
    for (turn, condition) in CONDITIONS.iter().enumerate() {
        let matching = cells.iter().filter(|cell| cell.condition.name == condition.name);
        let mut possible = Vec::from_iter(matching.map(|cell| cell.cluster()));
        possible.dedup();
        let from_turn = possible.iter().cycle().skip(turn * count);
        clusters.extend(from_turn.take(count));
    }
    clusters
}

#[test]
fn ci_runs_each_condition_and_each_operation_on_each_of_its_paths() {
    let covered = |cells: &[Cell]| {
        let routes = cells.iter().map(|it| [it.operation.name, it.path.name]);
        BTreeSet::from_iter(routes.chain(cells.iter().map(|it| ["*", it.condition.name])))
    };
    let cells = ci_cells();
    println!("{} of {} cells", cells.len(), Cell::applicable().len());
    let omitted = &covered(Cell::applicable()) - &covered(&cells);
    assert!(omitted.is_empty(), "{omitted:?}");
}
