//! Simulates concurrent writes under message loss, delay, duplication and restarts.
//!
//! After each step, a node's values must be exactly those implied by the changes that it has seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::state::encoded::Encoded;
use crate::state::replicated::logic::merge::{Merge, MergeError};
use crate::state::replicated::logic::replica::Replica;
use crate::state::replicated::logic::store::decode_i64;
use crate::state::replicated::logic::versions::{
    ChangeId, Delta, DeltaBuilder, Kind, ObjectId, Removed, Seen, ValueLocation, Version,
};

const KINDS: [Kind; 4] = [Kind::COUNTER, Kind::REGISTER, Kind::SET, Kind::MAP];

/// A node's persisted state.
type Stored = (Seen, Vec<(ValueLocation, Version)>);

struct World {
    rng: SmallRng,
    nodes: Vec<(u64, Replica)>,
    stored: Vec<Stored>,
    /// Deltas in flight, each with its destination node.
    delayed: Vec<(usize, Delta)>,
    writers: u64,
    /// All values that were ever written.
    written: BTreeMap<ChangeId, (ValueLocation, Encoded)>,
    /// The changes that replaced or removed each value.
    removed_by: BTreeMap<ChangeId, Vec<ChangeId>>,
}

fn object(kind: Kind) -> Arc<ObjectId> {
    Arc::new(ObjectId { kind, name: "test".into() })
}

/// All values of a node.
fn versions(node: &Replica) -> Vec<(ValueLocation, Version)> {
    let writers = node.seen().iter().map(|(writer, _)| writer);
    let written = writers.flat_map(|writer| node.store.written_after(writer, 0));
    written.map(|(location, version)| (location.clone(), version.clone())).collect()
}

impl World {
    fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(seed),
            nodes: (1..=nodes as u64).map(|writer| (writer, Replica::new(writer))).collect(),
            stored: vec![Stored::default(); nodes],
            delayed: Vec::new(),
            writers: nodes as u64,
            written: BTreeMap::new(),
            removed_by: BTreeMap::new(),
        }
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..self.nodes.len())
    }

    /// A node writes or removes a value.
    fn write(&mut self, at: usize) {
        let kind = KINDS[self.rng.random_range(0..KINDS.len())];
        let (writer, node) = &mut self.nodes[at];
        let key = match kind {
            Kind::REGISTER => 0,
            Kind::COUNTER => *writer,
            _ => self.rng.random_range(0..3),
        };
        let location = ValueLocation { object: object(kind), key: key.to_le_bytes()[..].into() };
        let before = node.store.objects.get(&*location.object, &location.key).iter();
        let before: Vec<_> = before.map(|version| version.change).collect();
        if self.rng.random_bool(0.7) {
            let value = Encoded::from(&self.rng.random::<i64>().to_le_bytes()[..]);
            node.put(location.clone(), self.rng.random_range(0..5), value.clone()).unwrap();
            let change = ChangeId { writer: *writer, number: node.last_seq() };
            self.written.insert(change, (location, value));
        } else if !node.remove(&location) {
            assert_eq!(before, []);
            return;
        }
        let change = ChangeId { writer: *writer, number: node.last_seq() };
        before.into_iter().for_each(|one| self.removed_by.entry(one).or_default().push(change));
    }

    /// A node prepares a delta for a peer: its own changes, or everything that the peer lacks.
    fn send(&mut self, from: usize, to: usize, only_own: bool) {
        let seen = self.nodes[to].1.seen();
        let (writer, node) = &self.nodes[from];
        let delta = if !only_own {
            node.delta(seen)
        } else if seen.last(*writer) == node.last_seq() {
            None
        } else {
            node.local_changes(seen.last(*writer))
        };
        self.delayed.extend(delta.map(|delta| (to, delta)));
    }

    /// One of the deltas arrives, and may arrive again later.
    fn arrive(&mut self) {
        if self.delayed.is_empty() {
            return;
        }
        let chosen = self.rng.random_range(0..self.delayed.len());
        let (to, delta) = match self.rng.random_range(0..4) {
            0 => self.delayed[chosen].clone(),
            _ => self.delayed.swap_remove(chosen),
        };
        let merged = self.nodes[to].1.merge(delta);
        assert_ne!(merged, Err(MergeError::Full));
        self.check(to);
    }

    /// A node fetches incrementally and keeps writing, while the source keeps writing and merging.
    fn fetch_in_steps(&mut self, from: usize, to: usize) {
        let (since, count) = (self.nodes[to].1.seen().clone(), self.rng.random_range(1..4));
        let Some(mut copy) = self.nodes[from].1.begin_copy(&since) else { return };
        while !self.nodes[from].1.copy_more(&mut copy, count) {
            self.write(from);
            self.arrive();
        }
        let mut merge = Merge::new(copy.into_delta(), self.nodes[to].1.seen()).unwrap();
        self.nodes[to].1.begin_merge(&merge).unwrap();
        while !self.nodes[to].1.merge_more(&mut merge, count) {
            self.write(to);
            self.send(to, from, true);
        }
        self.check(to);
    }

    fn restart(&mut self, at: usize, has_disk: bool) {
        self.writers += 1;
        let (seen, versions) = if has_disk { self.stored[at].clone() } else { Stored::default() };
        let mut values = DeltaBuilder::default();
        versions.iter().for_each(|(location, version)| values.add(location, version));
        let stored = values.into_delta(Seen::default(), seen, Removed::AllBut(Vec::new()));
        let mut replica = Replica::new(self.writers);
        replica.merge(stored).unwrap();
        self.nodes[at] = (self.writers, replica);
        self.stored[at] = Stored::default();
    }

    /// A node stops, and its successor writes before it continues the sequence of that node.
    fn restart_with_same_id(&mut self, at: usize, other: usize) {
        let Some(last) = self.nodes[at].1.continue_writer_id(ChangeId { writer: 0, number: 0 })
        else {
            return self.restart(at, false);
        };
        let all = |node: &Replica| node.delta(&Seen::default());
        let deltas = [all(&self.nodes[other].1), all(&self.nodes[at].1)];
        self.restart(at, false);
        for delta in deltas.into_iter().flatten() {
            (0..self.rng.random_range(0..5)).for_each(|_| self.write(at));
            self.nodes[at].1.merge(delta).unwrap();
        }
        let provisional = std::mem::replace(&mut self.nodes[at].0, last.writer);
        self.nodes[at].1.adopt_writer_id(last);
        let rename = |change: ChangeId| match change.writer {
            writer if writer == provisional => {
                ChangeId { number: last.number + change.number, ..last }
            }
            _ => change,
        };
        let written = std::mem::take(&mut self.written).into_iter();
        self.written = written.map(|(change, value)| (rename(change), value)).collect();
        let removed_by = std::mem::take(&mut self.removed_by).into_iter();
        let renamed = |by: Vec<_>| by.into_iter().map(rename).collect();
        self.removed_by = removed_by.map(|(of, by)| (rename(of), renamed(by))).collect();
    }

    /// Checks that a node's values are exactly those implied by the changes that it has seen.
    fn check(&self, at: usize) {
        let (_, node) = &self.nodes[at];
        let is_removed = |change: &ChangeId| {
            let mut removed_by = self.removed_by.get(change).into_iter().flatten();
            removed_by.any(|by| node.seen().contains(*by))
        };
        let expected =
            self.written.keys().filter(|one| node.seen().contains(**one) && !is_removed(one));
        assert_eq!(node.store.changes().collect::<Vec<_>>(), expected.copied().collect::<Vec<_>>());
    }

    /// Syncs all nodes with each other. Returns the union of their earlier version vectors.
    fn settle(&mut self) -> Seen {
        let mut all = Seen::default();
        self.nodes.iter().for_each(|(_, node)| all.add_all(node.seen()));
        // First one node collects all changes, then the others sync from that node.
        let others = 1..self.nodes.len();
        for (from, to) in
            others.clone().map(|other| (other, 0)).chain(others.map(|other| (0, other)))
        {
            let delta = self.nodes[from].1.delta(self.nodes[to].1.seen());
            delta.into_iter().for_each(|delta| self.nodes[to].1.merge(delta).unwrap());
        }
        all
    }

    fn check_all_have(&self, seen: &Seen) {
        for (at, (_, node)) in self.nodes.iter().enumerate() {
            assert_eq!(node.seen(), seen);
            self.check(at);
        }
    }

    /// Checks that user-visible reads are consistent with the stored values.
    fn check_shown(&self) {
        for (_, node) in &self.nodes {
            for kind in KINDS {
                let shown = |node: &Replica| -> Vec<_> {
                    let object = object(kind);
                    let entries = node.store.entries(&object);
                    entries.map(|(key, value)| (key.clone(), value.clone())).collect()
                };
                assert_eq!(shown(node), shown(&self.nodes[0].1));
            }
            let counter = object(Kind::COUNTER);
            let counted = node.store.entries(&counter);
            let sum = counted.fold(0, |sum: i64, (_, value)| sum.wrapping_add(decode_i64(value)));
            assert_eq!(node.store.sum(&counter), sum);
            let bytes = versions(node)
                .iter()
                .map(|(location, version)| {
                    crate::state::replicated::logic::store::accounted_bytes(
                        location,
                        &version.value,
                    )
                })
                .sum::<usize>();
            assert_eq!(node.store.bytes(), bytes);
        }
    }
}

#[test]
fn replicas_have_the_same_values_after_losses_partitions_and_restarts() {
    for seed in 0..200 {
        let mut world = World::new(seed, 7);
        for _ in 0..300 {
            let (at, to) = (world.pick(), world.pick());
            match world.rng.random_range(0..43) {
                0 => {
                    let has_disk = world.rng.random();
                    world.restart(at, has_disk);
                }
                1..4 => {
                    let (_, node) = &world.nodes[at];
                    world.stored[at] = (node.seen().clone(), versions(node));
                }
                4..14 => world.write(at),
                14..28 => world.arrive(),
                // Message loss.
                28..30 => drop(world.delayed.pop()),
                38..40 if at != to => world.fetch_in_steps(at, to),
                40 | 41 => world.restart_with_same_id(at, to),
                42 => world.nodes[at].1.trim_removals(),
                other if at != to => world.send(at, to, other < 35),
                _ => {}
            }
            world.check(at);
        }
        let seen = world.settle();
        world.check_all_have(&seen);
        world.check_shown();
    }
}

/// Replicas converge whether changes are reordered, duplicated, split, or sent as own changes or
/// full deltas.
#[test]
#[ignore = "slow"]
fn replicas_agree_however_their_changes_are_exchanged() {
    for seed in 0..100_000 {
        let mut world = World::new(seed, 2 + seed as usize % 2);
        for _ in 0..7 {
            let (at, to) = (world.pick(), world.pick());
            match world.rng.random_range(0..4) {
                0 | 1 => world.write(at),
                2 => world.arrive(),
                _ if at != to => {
                    let only_own = world.rng.random();
                    world.send(at, to, only_own);
                }
                _ => {}
            }
        }
        let seen = world.settle();
        world.check_all_have(&seen);
    }
}

#[test]
fn each_step_of_a_fetch_copies_and_merges_a_bounded_number_of_values() {
    let (mut old, mut new) = (Replica::new(1), Replica::new(2));
    for key in 0..1000_u64 {
        let location =
            ValueLocation { object: object(Kind::MAP), key: key.to_le_bytes()[..].into() };
        old.put(location, 0, [][..].into()).unwrap();
    }
    let mut copy = old.begin_copy(new.seen()).unwrap();
    assert_eq!((1..).find(|_| old.copy_more(&mut copy, 100)), Some(10));
    let mut merge = Merge::new(copy.into_delta(), new.seen()).unwrap();
    new.begin_merge(&merge).unwrap();
    for step in 1..=10 {
        assert_eq!(new.merge_more(&mut merge, 100), step == 10);
        assert_eq!(new.store.len(), step * 100);
    }
    assert_eq!(new.seen(), old.seen());
}

#[test]
fn fingerprints_differ_when_something_else_was_seen() {
    let mut fingerprints = BTreeSet::new();
    for writer in 0..30 {
        for number in 1..30 {
            let mut seen = Seen::default();
            seen.add(writer, number);
            assert!(fingerprints.insert(seen.fingerprint()));
            seen.add(writer + 1, number);
            assert!(fingerprints.insert(seen.fingerprint()));
        }
    }
}
