//! The DHT's targets for cost, balance and repair, in the simulation.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::simulation::Simulation;
use super::{SECOND, value};
use crate::dht::logic::message::{Coverage, MAX_PROVIDERS};
use crate::dht::logic::placement::Placement;
use crate::identity::NodeId;

/// The assumed time until the first node declares a crashed node dead.
const DETECTION_TIME: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Published {
    node: NodeId,
    key: Arc<str>,
    handle: u64,
}

fn cluster(seed: u64, members: usize) -> Simulation {
    let mut sim = Simulation::new(seed);
    sim.add_nodes(members);
    sim.gossip(Duration::ZERO);
    repair(&mut sim, &[]);
    sim
}

fn publish(sim: &mut Simulation, node: NodeId, key: usize) -> Published {
    let key = format!("device/{key}").into();
    let handle = sim.node(node).participant.publisher.insert(&key, value(60)).unwrap();
    Published { node, key, handle }
}

fn publish_many(sim: &mut Simulation, count: usize) -> Vec<Published> {
    (0..count).zip(sim.ids().iter().cycle()).map(|(key, node)| publish(sim, *node, key)).collect()
}

/// Looks up random records, which must be found wherever their publisher is known and reachable.
fn probe(sim: &mut Simulation, records: &[Published]) {
    for _ in 0..records.len().min(10) {
        let Published { node, key, .. } = sim.pick(records);
        let from = sim.pick(&sim.ids());
        if sim.node(from).view.incarnation(&node).is_some() {
            let outcome = sim.lookup(from, &key);
            let is_excused =
                outcome.unknown.is_some() && sim.node(from).side != sim.node(node).side;
            assert!(outcome.records.contains_key(&node) || is_excused, "{key} was not found");
        }
    }
}

/// Probes until every owner is authoritative again, and returns how long that took.
fn repair(sim: &mut Simulation, records: &[Published]) -> Duration {
    let started_at = sim.now;
    let epoch = Placement::new(sim.ids().into_iter().map(|id| (id, 1))).epoch();
    while !sim.nodes.values().map(|node| &node.participant).all(|it| {
        it.publisher.lagging_peer(u64::MAX).is_none()
            && it.store.find("any", epoch, sim.now).coverage == Coverage::All
    }) {
        sim.tick();
        probe(sim, records);
        assert!(sim.now - started_at <= 10 * SECOND, "repair takes too long");
    }
    sim.now - started_at
}

/// Each record has exactly two replicas, and is found with one request.
fn assert_converged(sim: &mut Simulation, records: &[Published]) {
    let stored: usize = sim.nodes.values().map(|node| node.participant.store.len()).sum();
    assert_eq!(stored, 2 * records.len());
    let ids = sim.ids();
    sim.lookup_requests = 0;
    for Published { node, key, .. } in records {
        let from = sim.pick(&ids);
        let outcome = sim.lookup(from, key);
        assert!(outcome.records.keys().eq([node]) && outcome.unknown.is_none(), "{key}");
    }
    let absent = sim.lookup(ids[0], "absent");
    assert!(absent.records.is_empty() && absent.unknown.is_none());
    assert_eq!(sim.lookup_requests, records.len() + 1);
}

fn meets_targets(members: usize, count: usize) {
    let mut sim = cluster(1, members);
    let mut records = publish_many(&mut sim, count);
    // The records are not flushed yet, so they are not probed.
    repair(&mut sim, &[]);
    assert_converged(&mut sim, &records);
    let fullest = sim.nodes.values().map(|node| node.participant.store.len()).max().unwrap();
    let share = (fullest * members) as f64 / (2 * count) as f64;
    assert!(share <= 1.2, "{share}");

    sim.update_bytes = 0;
    sim.run(10 * SECOND);
    let renewal = sim.update_bytes / (2 * members * members);
    assert!((1..=24).contains(&renewal), "{renewal} bytes per pair of nodes in 5 s");

    for crashed in &sim.ids()[..members / 3] {
        sim.nodes.remove(crashed);
    }
    records.retain(|record| sim.nodes.contains_key(&record.node));
    sim.gossip(DETECTION_TIME);
    let crash = repair(&mut sim, &records);
    assert_converged(&mut sim, &records);

    let mut sim = cluster(2, members);
    let records = publish_many(&mut sim, count);
    repair(&mut sim, &[]);
    sim.add_nodes(members);
    sim.gossip(Duration::ZERO);
    let doubling = repair(&mut sim, &records);
    assert_converged(&mut sim, &records);
    println!(
        "{count} records on {members} members: fullest {share:.3} × its share, renewal {renewal} B, \
         repaired {crash:?} after the crash and {doubling:?} after doubling"
    );
}

#[test]
fn small_table_meets_its_targets() {
    meets_targets(12, 6000);
}

#[test]
#[ignore = "nightly: takes minutes"]
fn nightly_million_records_meet_the_targets() {
    meets_targets(12, 1_000_000);
    meets_targets(100, 1_000_000);
}

#[test]
fn hot_key_is_truncated() {
    let mut sim = cluster(1, MAX_PROVIDERS + 1);
    let ids = sim.ids();
    for (publishers, is_truncated) in [(&ids[1..], false), (&ids[..1], true)] {
        publishers.iter().for_each(|node| drop(publish(&mut sim, *node, 0)));
        repair(&mut sim, &[]);
        let outcome = sim.lookup(ids[0], "device/0");
        assert_eq!((outcome.records.len(), outcome.is_truncated), (MAX_PROVIDERS, is_truncated));
    }
}

#[test]
fn table_converges_after_partitions_loss_and_diverging_views() {
    for seed in 0..test_support::by_profile(2, 3, 200) {
        println!("seed {seed}");
        let mut sim = cluster(seed, 6);
        let ids = sim.ids();
        // One node has so many records that they take several updates.
        let mut records = publish_many(&mut sim, 120);
        records.extend((1000..5000).map(|key| publish(&mut sim, ids[0], key)));
        repair(&mut sim, &[]);
        sim.loss = 0.3;
        let mut churned: Vec<Published> = Vec::new();
        for key in 200..500 {
            let node = sim.pick(&ids);
            match sim.rng.random_range(0..20) {
                0 => sim.node(node).side ^= 1,
                1 => {
                    let known = ids.iter().filter(|id| **id == node || sim.rng.random_bool(0.8));
                    let view = Placement::new(known.map(|id| (*id, 1)));
                    sim.set_view(node, view.into());
                }
                2 => sim.gossip(Duration::ZERO),
                3..9 if !churned.is_empty() => {
                    let old = churned.swap_remove(sim.rng.random_range(0..churned.len()));
                    sim.node(old.node).participant.publisher.remove(&old.key, old.handle);
                }
                _ => churned.push(publish(&mut sim, node, key)),
            }
            sim.tick();
            probe(&mut sim, if key % 2 == 0 { &records } else { &records[..120] });
        }
        sim.run(2 * SECOND);
        sim.loss = 0.0;
        sim.nodes.values_mut().for_each(|node| node.side = 0);
        sim.gossip(Duration::ZERO);
        repair(&mut sim, &records);
        records.extend(churned);
        assert_converged(&mut sim, &records);
    }
}
