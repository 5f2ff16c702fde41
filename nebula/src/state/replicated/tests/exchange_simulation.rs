//! Simulates replication under message loss, restarts and diverging membership views.

use std::sync::Arc;

use macula::identity::NodeId;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::call::reply::NodeRef;
use crate::state::protocol::{ExchangeProtocol as _, SendDecision};
use crate::state::replicated::initial_sync::InitialSync;
use crate::state::replicated::logic::exchange::{Answer, Message, ReplicatedState};
use crate::state::replicated::logic::replica::Replica;
use crate::state::replicated::logic::versions::{Kind, ObjectId, ValueLocation};

struct World {
    rng: SmallRng,
    nodes: Vec<ReplicatedState>,
    /// Messages that arrive after their sender has timed out.
    late: Vec<(usize, usize, Message)>,
    runs: u64,
    /// The keys that are never removed.
    kept: Vec<ValueLocation>,
}

fn node_ref(index: usize) -> NodeRef {
    NodeRef { id: NodeId::from_bytes([index as u8; 32]), name: format!("node-{index}").into() }
}

fn flags() -> Arc<ObjectId> {
    Arc::new(ObjectId { kind: Kind::MAP, name: "flags".into() })
}

fn counter() -> Arc<ObjectId> {
    Arc::new(ObjectId { kind: Kind::COUNTER, name: "hits".into() })
}

impl World {
    fn new(seed: u64, nodes: usize) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        let mut world =
            Self { rng, nodes: Vec::new(), late: Vec::new(), runs: 0, kept: Vec::new() };
        world.nodes = (0..nodes).map(|_| world.start()).collect();
        for at in 0..nodes {
            world.refresh_view(at);
            world.nodes[at].initial_sync = InitialSync::completed();
        }
        world
    }

    fn start(&mut self) -> ReplicatedState {
        self.runs += 1;
        ReplicatedState::new(Replica::new(self.runs))
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..self.nodes.len())
    }

    /// All nodes except `at`.
    fn others(&self, at: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.nodes.len()).filter(move |&other| other != at)
    }

    /// Refreshes a node's membership view. Some peers are unreachable.
    fn refresh_view(&mut self, at: usize) {
        let mut listed = std::collections::BTreeMap::new();
        for other in self.others(at) {
            if self.rng.random_bool(0.9) {
                let run = self.nodes[other].replica.writer();
                listed.insert(node_ref(other).id, (node_ref(other), run));
            }
        }
        self.nodes[at].set_peers(listed);
    }

    fn write(&mut self, at: usize) {
        let key: u8 = self.rng.random_range(0..10);
        let location = ValueLocation { object: flags(), key: [key][..].into() };
        match self.rng.random_range(0..4) {
            0 => drop(self.nodes[at].replica.remove(&location)),
            1 => {
                self.nodes[at].open_counter(&counter()).add(1);
                self.nodes[at].flush_buffered();
            }
            _ => {
                let value = self.rng.random::<[u8; 4]>()[..].into();
                self.nodes[at].replica.put(location, 0, value).unwrap();
            }
        }
    }

    /// A node writes a value that is never removed.
    fn write_kept(&mut self, at: usize) {
        let key = (1000 + self.kept.len() as u64).to_le_bytes();
        let location = ValueLocation { object: flags(), key: key[..].into() };
        self.nodes[at].replica.put(location.clone(), 0, [0; 100][..].into()).unwrap();
        self.kept.push(location);
    }

    /// A node sends its next message to another. The message or its answer may be lost, and changes
    /// may be made meanwhile.
    fn send(&mut self, from: usize, to: usize, loss: f64) {
        let peer = node_ref(to).id;
        let SendDecision::Send(message) = self.nodes[from].next(peer) else { return };
        if self.rng.random_bool(loss) {
            self.late.push((from, to, message));
            self.nodes[from].on_reply(peer, None);
            return;
        }
        let answer = self.nodes[to].receive(node_ref(from).id, message);
        if loss > 0.0 && self.rng.random_bool(0.3) {
            self.write(from);
        }
        let answer = (!self.rng.random_bool(loss)).then_some(answer);
        self.nodes[from].on_reply(peer, answer);
    }

    /// A node fetches from a peer that is ahead, or else from `otherwise`.
    fn fetch(&mut self, at: usize, otherwise: usize) {
        let peer_ahead = self.nodes[at].peer_ahead.take();
        let from = self.others(at).find(|&other| Some(node_ref(other).id) == peer_ahead);
        self.fetch_from(at, from.unwrap_or(otherwise));
    }

    fn fetch_from(&mut self, at: usize, from: usize) {
        let seen = self.nodes[at].replica.seen().clone();
        self.nodes[from].record_fetch(node_ref(at).id, Some(&seen));
        let delta = self.nodes[from].replica.delta(&seen);
        delta.into_iter().for_each(|delta| self.nodes[at].merge(delta).unwrap());
        self.nodes[at].initial_sync = InitialSync::completed();
    }

    /// A node stops gracefully, while its application still writes.
    fn stop(&mut self, at: usize) {
        for is_push_only in [false, true] {
            self.write_kept(at);
            self.nodes[at].begin_hand_over(is_push_only);
            let mut steps = 0;
            while !self.others(at).all(|to| self.nodes[at].has_handed_over(node_ref(to).id)) {
                steps += 1;
                assert!(steps < 10_000, "node {at} never finishes shutting down");
                let (from, to) = (self.pick(), self.pick());
                // The stopping node no longer accepts calls.
                if from == to || is_push_only && to == at {
                    continue;
                }
                if self.rng.random_bool(0.75) {
                    self.send(from, to, 0.2);
                    continue;
                }
                let peer_ahead = self.nodes[from].peer_ahead.take();
                let peer_ahead =
                    self.others(from).find(|&other| Some(node_ref(other).id) == peer_ahead);
                let starts = !self.nodes[from].initial_sync.is_complete();
                if let Some(source) = peer_ahead.or(starts.then_some(to))
                    && !(is_push_only && source == at)
                {
                    self.fetch_from(from, source);
                }
            }
        }
    }

    /// Checks that no node overestimates which changes a peer has.
    fn check_confirmed(&mut self) {
        for from in 0..self.nodes.len() {
            for to in self.others(from) {
                let (run, seen) = {
                    let node = &self.nodes[to].replica;
                    (node.writer(), node.seen().last(self.nodes[from].replica.writer()))
                };
                let peer = self.nodes[from].peers().get(node_ref(to).id);
                let acked = peer.filter(|peer| peer.run == run).and_then(|peer| peer.acked);
                assert!(acked.unwrap_or(0) <= seen, "{from} believes that {to} has {acked:?}");
            }
        }
    }

    /// Refreshes the membership view of all nodes.
    fn refresh_all_views(&mut self) {
        for at in 0..self.nodes.len() {
            let listed = self.others(at).map(|other| {
                (node_ref(other).id, (node_ref(other), self.nodes[other].replica.writer()))
            });
            let listed = listed.collect();
            self.nodes[at].set_peers(listed);
        }
    }

    /// Delivers all messages, without unsolicited comparisons.
    fn settle(&mut self) {
        self.refresh_all_views();
        let nodes = self.nodes.len();
        for _ in 0..12 {
            for from in 0..nodes {
                self.others(from).for_each(|to| self.send(from, to, 0.0));
            }
            for at in 0..nodes {
                // As in each node's periodic anti-entropy comparison.
                let other = (at + 1) % nodes;
                let comparison = self.nodes[at].comparison();
                let answer = self.nodes[other].receive(node_ref(at).id, comparison);
                if answer == Answer::Different || self.nodes[at].peer_ahead.is_some() {
                    self.fetch(at, other);
                }
            }
        }
    }
}

#[test]
fn nodes_have_the_same_values_after_losses_and_restarts() {
    for seed in 0..200 {
        let mut world = World::new(seed, 5);
        for _ in 0..300 {
            let (at, to) = (world.pick(), world.pick());
            match world.rng.random_range(0..40) {
                0 => {
                    world.nodes[at] = world.start();
                    world.refresh_view(at);
                }
                1..4 => world.refresh_view(at),
                4..12 => world.write(at),
                12..15 if at != to => world.fetch(at, to),
                15 => {
                    if let Some((from, to, message)) = world.late.pop() {
                        world.nodes[to].receive(node_ref(from).id, message);
                    }
                }
                _ if at != to => world.send(at, to, 0.2),
                _ => {}
            }
            world.check_confirmed();
        }
        world.settle();
        let first = world.nodes[0].replica.seen().clone();
        let sum = world.nodes[0].open_counter(&counter()).sum();
        for at in 0..5 {
            assert_eq!(*world.nodes[at].replica.seen(), first);
            assert_eq!(world.nodes[at].open_counter(&counter()).sum(), sum);
            for other in world.others(at) {
                assert_eq!(world.nodes[at].next(node_ref(other).id), SendDecision::Idle);
            }
        }
    }
}

/// Each node stops as soon as the previous one has restarted, so it may be the only node with any
/// state.
#[test]
fn nothing_is_lost_in_a_rolling_restart() {
    for seed in 0..1000 {
        let mut world = World::new(seed, 2 + seed as usize % 3);
        let mut order: Vec<_> = (0..world.nodes.len()).collect();
        order.shuffle(&mut world.rng);
        for at in order {
            let writer = world.pick();
            world.write_kept(writer);
            world.refresh_all_views();
            world.stop(at);
            world.nodes[at] = world.start();
        }
        world.settle();
        for node in &world.nodes {
            let has = |location: &ValueLocation| {
                node.replica.store.get(&location.object, &location.key).is_some()
            };
            let lost = world.kept.iter().filter(|location| !has(location)).count();
            assert_eq!(lost, 0, "values lost out of {} with seed {seed}", world.kept.len());
        }
    }
}
