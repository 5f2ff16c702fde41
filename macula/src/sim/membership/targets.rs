//! Compares membership metrics with their targets.
//!
//! The tests that run on every change use few seeds. The nightly tests measure and print the
//! metrics in `tests/results.md`, and fail if a metric misses its target.

use super::figures::TimingStats;
use super::measure::{Detection, IdleStats, StopKind, ends, partition, restart, run_idle};
use super::verdicts::Verdicts;
use crate::sim::link::{Bursts, Conditions};
use crate::sim::seeds;
use crate::sim::world::{MS, SECOND};

fn bursts(of_nodes: bool) -> Conditions {
    let bursts = Some(Bursts { share: 250, longest: SECOND, of_nodes });
    Conditions { bursts, ..Conditions::good() }
}

fn detection(count: usize, loss: u32, end: StopKind, seeds: u64, times: usize) -> Detection {
    let mut all = Detection::default();
    for seed in 0..seeds {
        match ends(count, seed, &Conditions::lossy(loss), end, times) {
            Ok(found) => all.extend(found),
            Err(reason) => panic!("N {count}, loss {loss}, {end:?}, seed {seed}: {reason}"),
        }
    }
    all
}

fn print_detection(verdicts: &mut Verdicts, count: usize, loss: u32, seeds: u64, times: usize) {
    let found = detection(count, loss, StopKind::Crash, seeds, times);
    println!(
        "| {count} | {} % | {} | {:.1} | {} | {} | {} |",
        loss / 10,
        found.declared.count(),
        found.suspected.mean(),
        found.declared.row(),
        found.everywhere.row(),
        found.false_deaths,
    );
    let case = format!("N = {count}, {} % loss, crashes", loss / 10);
    let crashes = found.declared.count() as u64;
    let periods = match count {
        ..100 => 10.0,
        100..1000 => 16.0,
        _ => 21.0,
    };
    let target = if loss == 0 { periods } else { 1.5 * periods };
    verdicts.check(&case, "p99", found.everywhere.percentile(99), target, crashes);
    verdicts.check(&case, "false deaths", found.false_deaths as f64, 0.0, crashes);
}

/// Prints and checks the metrics of an idle cluster. Returns the bytes sent per node and period.
fn print_quiet(
    verdicts: &mut Verdicts,
    what: &str,
    count: usize,
    conditions: &Conditions,
    periods: u64,
    seeds: u64,
) -> f64 {
    let mut all = IdleStats::default();
    for seed in 0..seeds {
        all.add(&run_idle(count, seed, conditions, periods, None).unwrap());
    }
    let (packets, bytes) = all.load();
    println!(
        "| {count} | {what} | {} | {} | {} | {packets:.2} | {bytes:.0} |",
        all.node_periods, all.false_deaths, all.renewals,
    );
    let case = format!("N = {count}, {what}");
    verdicts.check(&case, "false deaths", all.false_deaths as f64, 0.0, all.node_periods);
    // Traffic during outages has no target.
    if conditions.bursts.is_none() {
        verdicts.check(&case, "packets", packets, 4.0, all.node_periods);
        verdicts.check(&case, "bytes", bytes, 1200.0, all.node_periods);
    }
    bytes
}

fn print_slow(
    verdicts: &mut Verdicts,
    count: usize,
    loss: u32,
    pauses: (u64, u64),
    periods: u64,
    seeds: u64,
) {
    let mut all = IdleStats::default();
    for seed in 0..seeds {
        let pauses = Some((pauses.0 * MS, pauses.1 * MS));
        all.add(&run_idle(count, seed, &Conditions::lossy(loss), periods, pauses).unwrap());
    }
    println!(
        "| {count} | {} % | {} to {} s | {} | {} | {} | {} |",
        loss / 10,
        pauses.0 as f64 / 1000.0,
        pauses.1 as f64 / 1000.0,
        all.node_periods,
        all.false_deaths,
        all.renewals,
        all.slow_deaths,
    );
    let case = format!("N = {count}, {} % loss, pauses up to {} ms", loss / 10, pauses.1);
    verdicts.check(&case, "false deaths", all.false_deaths as f64, 0.0, all.node_periods);
}

fn print_all_slow(verdicts: &mut Verdicts, scale: u64) {
    println!(
        "\n| N | loss | 1 in 10 pauses | node-periods | false deaths | renewals | deaths of paused nodes |"
    );
    println!("|---|---|---|---|---|---|---|");
    for pauses in [(500, 3500), (3500, 12_000), (5_000, 60_000)] {
        print_slow(verdicts, 10, 0, pauses, 100 * scale, 10);
        print_slow(verdicts, 100, 0, pauses, 100 * scale, 1);
        print_slow(verdicts, 10, 100, pauses, 100 * scale, 10);
        print_slow(verdicts, 100, 100, pauses, 100 * scale, 1);
    }
}

#[test]
#[ignore = "nightly: takes minutes"]
fn nightly_false_deaths_when_one_in_ten_members_pauses() {
    let verdicts = &mut Verdicts::default();
    print_all_slow(verdicts, test_support::env_number("SIM_SEEDS").unwrap_or(10));
    verdicts.assert_none_missed();
}

fn print_times(
    verdicts: &mut Verdicts,
    (what, target): (&str, f64),
    count: usize,
    runs: impl Iterator<Item = Result<u64, String>>,
) {
    let mut times = TimingStats::default();
    runs.for_each(|time| times.add(time.unwrap()));
    println!("| {what} | {count} | {} | {} |", times.count(), times.row());
    verdicts.check(
        &format!("N = {count}, {what}"),
        "max",
        times.max(),
        target,
        times.count() as u64,
    );
}

fn print_leaves(verdicts: &mut Verdicts, count: usize, loss: u32, seeds: u64) {
    let found = detection(count, loss, StopKind::Leave, seeds, 10);
    let what = format!("goodbye, {} % loss, known everywhere", loss / 10);
    println!("| {what} | {count} | {} | {} |", found.declared.count(), found.everywhere.row());
    let leaves = found.declared.count() as u64;
    verdicts.check(&format!("N = {count}, {what}"), "max", found.everywhere.max(), 2.0, leaves);
}

/// All nodes detect a crash within 10 T with 10 nodes and within 16 T with 100 nodes,
/// and within 1.5 times as long at 10 % loss. The default run has too few crashes for a percentile,
/// so every detection time is checked against 1.5 times the target.
#[test]
#[ignore = "slow"]
fn crashes_are_detected_in_time_without_false_deaths() {
    for (count, loss, bound, times) in
        [(10, 0, 15.0, 10), (10, 100, 15.0, 10), (100, 0, 24.0, 1), (100, 100, 24.0, 1)]
    {
        let found = detection(count, loss, StopKind::Crash, 1, times);
        assert!(found.everywhere.max() <= bound, "N {count}, loss {loss}: {found:?}");
        assert!(found.suspected.mean() <= 4.0, "N {count}, loss {loss}: {found:?}");
        assert_eq!(found.false_deaths, 0, "N {count}, loss {loss}: {found:?}");
    }
}

/// With 10 % loss, with loss bursts, and alongside paused nodes, no live node is
/// declared dead or changes its identity, and traffic stays low.
#[test]
#[ignore = "slow"]
fn live_nodes_are_not_declared_dead_under_loss_or_with_paused_peers() {
    for conditions in [Conditions::good(), Conditions::lossy(100), bursts(false)] {
        let quiet = run_idle(10, 1, &conditions, 200, None).unwrap();
        assert_eq!((quiet.false_deaths, quiet.renewals), (0, 0), "{conditions:?}: {quiet:?}");
        assert!(conditions.bursts.is_some() || quiet.load().0 <= 4.0, "{conditions:?}: {quiet:?}");
    }
    let (packets, bytes) = run_idle(20, 1, &Conditions::good(), 60, None).unwrap().load();
    assert!(packets < 3.5 && bytes < 1200.0, "{packets} packets of {bytes} bytes");
    for pauses in [(500 * MS, 3500 * MS), (5 * SECOND, 30 * SECOND)] {
        let slow = run_idle(20, 2, &Conditions::good(), 100, Some(pauses)).unwrap();
        assert_eq!((slow.false_deaths, slow.renewals), (0, 0), "{slow:?}");
    }
}

/// Nodes with a low connection limit probe over existing connections, and rarely dial. They detect
/// crashes as quickly as other nodes.
#[test]
#[ignore = "slow"]
fn crashes_are_detected_in_time_when_nodes_keep_few_connections() {
    for loss in [0, 100] {
        let few = Conditions { kept_links: 40, ..Conditions::lossy(loss) };
        let found = ends(100, 3, &few, StopKind::Crash, 1).unwrap();
        assert!(found.everywhere.max() <= 24.0, "loss {loss}: {found:?}");
        assert_eq!(found.false_deaths, 0, "loss {loss}: {found:?}");
    }
    let few = Conditions { kept_links: 40, ..Conditions::good() };
    let idle = run_idle(100, 3, &few, 60, None).unwrap();
    let (dials, _) = idle.purposes["dials (persistent connections)"];
    assert!(dials * 20 < idle.node_periods, "{dials} dials in {} periods", idle.node_periods);
}

/// All nodes detect a graceful leave within 2 T.
#[test]
fn all_nodes_know_of_a_goodbye_within_two_probe_periods() {
    for loss in [0, 100] {
        let found = detection(10, loss, StopKind::Leave, 1, 10);
        assert!(found.everywhere.max() <= 2.0, "loss {loss}: {found:?}");
    }
}

/// All nodes detect a restart within 3 T. A partitioned cluster recovers within 30 T
/// after the partition heals.
#[test]
fn restart_is_known_in_3_periods_and_a_partition_heals_in_30() {
    seeds::each(
        "membership::targets::restart_is_known_in_3_periods_and_a_partition_heals_in_30",
        4,
        |seed| {
            let pause = [0, 2 * SECOND, 30 * SECOND][(seed % 3) as usize];
            let taken = restart(10, seed, &Conditions::good(), pause)?;
            if taken > 3 * SECOND {
                return Err(format!("a restart after {pause} us took {taken} us to propagate"));
            }
            let taken = partition(10, seed, 100)?;
            if taken > 30 * SECOND {
                return Err(format!("the partition took {taken} us to heal"));
            }
            Ok(())
        },
    );
}

/// With this seed, no gossip about the restart reaches one of the nodes.
#[test]
fn restart_is_known_in_3_periods_despite_missed_gossip() {
    assert!(restart(10, 18_202, &Conditions::good(), 2 * SECOND).unwrap() <= 3 * SECOND);
}

#[test]
#[ignore = "nightly: takes minutes"]
fn nightly_packets_per_node_and_period_by_purpose() {
    let count = test_support::env_number("SIM_NODES").unwrap_or(100) as usize;
    let periods = test_support::env_number("SIM_PERIODS").unwrap_or(100);
    let quiet = run_idle(count, 0, &Conditions::good(), periods, None).unwrap();
    println!("\n| N | purpose | packets | bytes |");
    println!("|---|---|---|---|");
    for (purpose, (packets, bytes)) in &quiet.purposes {
        let each = |sum: u64| sum as f64 / quiet.node_periods as f64;
        println!("| {count} | {purpose} | {:.3} | {:.1} |", each(*packets), each(*bytes));
    }
    assert!(quiet.packets > 0 && quiet.false_deaths == 0, "{quiet:?}");
}

#[test]
#[ignore = "nightly: takes minutes"]
fn nightly_membership_metrics_of_10_and_100_nodes() {
    let verdicts = &mut Verdicts::default();
    let scale = test_support::env_number("SIM_SEEDS").unwrap_or(10);
    println!("\n| N | loss | crashes | first suspicion, mean | declared | everywhere | false |");
    println!("|---|---|---|---|---|---|---|");
    // The p99 of a thousand crashes varies by more than its distance from the target.
    print_detection(verdicts, 10, 0, 200 * scale, 10);
    print_detection(verdicts, 10, 100, 200 * scale, 10);
    print_detection(verdicts, 100, 0, 3 * scale, 10);
    print_detection(verdicts, 100, 100, 3 * scale, 10);
    println!("\n| N | network | node-periods | false deaths | renewals | packets | bytes |");
    println!("|---|---|---|---|---|---|---|");
    let small = print_quiet(verdicts, "no loss", 10, &Conditions::good(), 2000, 1);
    let large = print_quiet(verdicts, "no loss", 100, &Conditions::good(), 100 * scale, 1);
    verdicts.check("N = 100 and 10, no loss", "ratio of bytes", large / small, 1.2, scale);
    print_quiet(verdicts, "5 % loss", 100, &Conditions::lossy(50), 100 * scale, 1);
    print_quiet(verdicts, "10 % loss", 10, &Conditions::lossy(100), 1000 * scale, 10);
    print_quiet(verdicts, "10 % loss", 100, &Conditions::lossy(100), 100 * scale, 10);
    print_quiet(verdicts, "bursts, paths", 100, &bursts(false), 100 * scale, 1);
    print_quiet(verdicts, "bursts, nodes", 100, &bursts(true), 100 * scale, 1);
    print_all_slow(verdicts, scale);
    println!("\n| event | N | runs | p50 / p99 / max |");
    println!("|---|---|---|---|");
    print_leaves(verdicts, 10, 0, scale);
    print_leaves(verdicts, 100, 0, scale);
    print_leaves(verdicts, 100, 100, scale);
    for (count, seeds) in [(10, 10 * scale), (100, scale)] {
        let good = Conditions::good();
        for after in [0, 2 * SECOND, 60 * SECOND] {
            let runs = (0..seeds).map(|seed| restart(count, seed, &good, after));
            print_times(
                verdicts,
                (&format!("restart after {} s", after / SECOND), 3.0),
                count,
                runs,
            );
        }
        let runs = (0..seeds).map(|seed| partition(count, seed, 100));
        print_times(verdicts, ("partition of 100 T heals", 30.0), count, runs);
    }
    verdicts.assert_none_missed();
}

#[test]
#[ignore = "nightly: takes minutes"]
fn nightly_membership_metrics_of_1000_nodes() {
    let verdicts = &mut Verdicts::default();
    let scale = test_support::env_number("SIM_SEEDS").unwrap_or(1);
    print_detection(verdicts, 1000, 0, scale, 10);
    print_detection(verdicts, 1000, 100, scale, 10);
    print_quiet(verdicts, "no loss", 1000, &Conditions::good(), 100, 1);
    print_leaves(verdicts, 1000, 0, 1);
    let good = Conditions::good();
    print_times(
        verdicts,
        ("restart after 2 s", 3.0),
        1000,
        (0..2).map(|seed| restart(1000, seed, &good, 2 * SECOND)),
    );
    verdicts.assert_none_missed();
}

#[test]
#[ignore = "nightly: takes minutes"]
fn nightly_membership_metrics_of_1000_nodes_under_loss() {
    let verdicts = &mut Verdicts::default();
    let scale = test_support::env_number("SIM_SEEDS").unwrap_or(1);
    print_quiet(verdicts, "10 % loss", 1000, &Conditions::lossy(100), 300 * scale, 1);
    verdicts.assert_none_missed();
}

#[test]
#[ignore = "nightly: takes minutes"]
fn nightly_membership_metrics_of_1000_nodes_after_a_partition() {
    let verdicts = &mut Verdicts::default();
    print_times(
        verdicts,
        ("partition of 100 T heals", 30.0),
        1000,
        (0..2).map(|seed| partition(1000, seed, 100)),
    );
    verdicts.assert_none_missed();
}
