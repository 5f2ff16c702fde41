//! Tests mass failures, and nodes that send but receive nothing.

use std::collections::BTreeSet;

use super::heal::heals;
use super::measure::{false_deaths, settled};
use crate::sim::link::Conditions;
use crate::sim::seeds;
use crate::sim::world::{MS, SECOND, Time};

/// Crashes all nodes but the survivors. Returns the time until their views are correct.
fn mass_failure(count: usize, survivors: usize, seed: u64, within: Time) -> Result<Time, String> {
    let loss = if seed.is_multiple_of(2) { 0 } else { 100 };
    let mut cluster = settled(count, seed, &Conditions::lossy(loss))?;
    let crashed: BTreeSet<_> = (0..count - survivors).collect();
    crashed.iter().for_each(|index| cluster.crash(*index));
    let taken = heals(&mut cluster, within)?;
    match false_deaths(&cluster, &crashed) {
        0 => Ok(taken),
        evicted => Err(format!("{evicted} survivors were evicted")),
    }
}

/// Drops all packets to one to four nodes, for 3 to 40 s. Returns the time that the recovery takes.
fn deaf_nodes(count: usize, kept_links: usize, seed: u64) -> Result<Time, String> {
    let mut cluster = settled(count, seed, &Conditions { kept_links, ..Conditions::good() })?;
    let healthy = count - 1 - (seed % 4) as usize;
    for deaf in healthy..count {
        (0..count).for_each(|from| cluster.network.cut(from, deaf));
    }
    cluster.run([40, 25, 12, 8, 3][(seed % 5) as usize] * SECOND)?;
    cluster.network.repair();
    // A node that misses the gossip about a new generation lists the earlier one until the two
    // nodes exchange a packet, so generations are not compared.
    let mut taken = 0;
    while cluster.nodes.iter().any(|node| node.alive.len() < count - 1) {
        if taken >= 90 * SECOND {
            return Err("some views still lack members after 90 s".into());
        }
        cluster.run(SECOND)?;
        taken += SECOND;
    }
    cluster.run(10 * SECOND)?;
    let mut deaths = cluster.view_changes.iter().filter(|change| !change.up);
    match deaths.find(|death| death.observer < healthy && death.subject < healthy) {
        None => Ok(taken),
        Some(death) => Err(format!("a healthy node was evicted: {death:?}")),
    }
}

#[test]
fn three_survivors_of_30_have_a_correct_view_within_20_seconds() {
    let name = "membership::outages::three_survivors_of_30_have_a_correct_view_within_20_seconds";
    seeds::each(name, 2, |seed| mass_failure(30, 3, seed, 20 * SECOND).map(drop));
}

/// The low connection limit stands for a large cluster, in which most pairs are not connected.
#[test]
fn deaf_nodes_get_no_healthy_node_evicted() {
    let name = "membership::outages::deaf_nodes_get_no_healthy_node_evicted";
    seeds::each(name, 4, |seed| deaf_nodes(18, 8, seed).map(drop));
}

#[test]
#[ignore = "nightly: takes a minute"]
fn nightly_large_clusters_recover_from_outages() {
    let seeds = test_support::env_number("SIM_SEEDS").unwrap_or(20);
    // With many survivors there is no sweep, so a node that misses the gossip about a death waits
    // for its own probe. A real node would notice the miss when it compares directories.
    for (count, survivors, seconds) in
        [(100, 2, 20), (100, 3, 20), (100, 10, 30), (100, 30, 90), (100, 50, 90), (300, 3, 30)]
    {
        let run = |seed| mass_failure(count, survivors, seed, seconds * SECOND).unwrap() / MS;
        println!("{survivors} of {count} survive: {:?} ms", (0..seeds).map(run).max());
    }
    for count in [30, 150] {
        let run = |seed| deaf_nodes(count, Conditions::good().kept_links, seed).unwrap() / MS;
        println!("deaf nodes among {count} recover: {:?} ms", (0..seeds).map(run).max());
    }
}
