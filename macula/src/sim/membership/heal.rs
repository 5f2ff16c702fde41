//! Tests that clusters recover from faults.

use rand::RngExt;

use super::cluster::Cluster;
use crate::sim::invariants::views_are;
use crate::sim::link::{Bursts, Conditions, chance};
use crate::sim::seeds;
use crate::sim::trace::Trace;
use crate::sim::world::{MS, SECOND, Time};

/// Checks that all views are correct. Returns the first difference.
fn converged(cluster: &Cluster) -> Result<(), String> {
    let running = cluster.nodes.iter().filter(|node| node.up);
    views_are(running.map(|node| (node.me, &node.alive)))
}

/// Runs until all views are correct, and returns the time that it took.
pub(super) fn heals(cluster: &mut Cluster, within: Time) -> Result<Time, String> {
    heals_by(cluster, within, SECOND / 2)
}

/// Like [`heals`], with this interval between checks.
pub(super) fn heals_by(cluster: &mut Cluster, within: Time, step: Time) -> Result<Time, String> {
    let start = cluster.world.now();
    loop {
        let healed = converged(cluster);
        let taken = cluster.world.now() - start;
        match healed {
            Ok(()) => return Ok(taken),
            Err(reason) if taken >= within => {
                return Err(format!("not converged after {} s: {reason}", taken / SECOND));
            }
            Err(_) => cluster.run(step)?,
        }
    }
}

/// Runs a cluster of 4 to 12 nodes with the faults that the seed selects.
fn run_with_faults(seed: u64, trace: Trace) -> Result<Cluster, String> {
    let mut cluster = Cluster::new(4 + (seed % 9) as usize, seed, Conditions::good(), trace);
    let count = cluster.nodes.len();
    cluster.run(10 * SECOND)?;
    heals(&mut cluster, 0)?;
    for _ in 0..30 {
        let rng = &mut cluster.world.rng;
        let (what, one, other) =
            (rng.random_range(0..10), rng.random_range(0..count), rng.random_range(0..count));
        let for_long = rng.random_range(100..=20_000) * MS;
        match what {
            0 if cluster.nodes[one].up => cluster.crash(one),
            1 if cluster.nodes[one].up => cluster.leave(one),
            0..=2 if !cluster.nodes[one].up => cluster.restart(one),
            2 | 3 => cluster.pause(one, for_long),
            4 => cluster.network.cut(one, other),
            5 => {
                for (a, b) in (0..count).flat_map(|a| (0..count).map(move |b| (a, b))) {
                    let apart = (a % 3 == one % 3) != (b % 3 == one % 3);
                    if apart {
                        cluster.network.cut(a, b);
                    }
                }
            }
            6 => cluster.network.repair(),
            7 => cluster.network.conditions = Conditions::bad(),
            8 => {
                let of_nodes = chance(rng, 500);
                let bursts = Some(Bursts { share: 250, longest: SECOND, of_nodes });
                cluster.network.conditions = Conditions { bursts, ..Conditions::good() };
            }
            _ => cluster.network.conditions = Conditions::lossy(100),
        }
        let time = cluster.world.rng.random_range(100..=15_000) * MS;
        cluster.run(time)?;
    }
    Ok(cluster)
}

/// Ends all faults.
fn repair(cluster: &mut Cluster) {
    cluster.network.repair();
    cluster.network.conditions = Conditions::good();
    for index in 0..cluster.nodes.len() {
        if !cluster.nodes[index].up {
            cluster.restart(index);
        }
    }
}

#[test]
#[ignore = "slow"]
fn membership_views_converge_within_90_seconds_after_random_faults() {
    seeds::each(
        "membership::heal::membership_views_converge_within_90_seconds_after_random_faults",
        45,
        |seed| {
            let mut cluster = run_with_faults(seed, Trace::default())?;
            repair(&mut cluster);
            let taken = heals(&mut cluster, 90 * SECOND)?;
            println!("seed {seed}: {} s", taken / SECOND);
            Ok(())
        },
    );
}

#[test]
fn membership_simulation_repeats_its_trace_for_the_same_seed() {
    let trace = |seed| {
        let mut cluster = run_with_faults(seed, Trace::kept()).unwrap();
        repair(&mut cluster);
        heals(&mut cluster, 90 * SECOND).unwrap();
        cluster.world.trace.text().to_owned()
    };
    let first = trace(4);
    assert!(first.lines().count() > 1000, "{}", first.lines().count());
    assert!(first == trace(4), "the same seed produced different traces");
    assert!(first != trace(2), "different seeds produced the same trace");
}
