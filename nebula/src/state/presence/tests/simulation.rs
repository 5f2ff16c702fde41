//! Simulates nodes that track entries under message loss, crashes and diverging membership views.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula::identity::NodeId;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::call::reply::NodeRef;
use crate::state::encoded::Encoded;
use crate::state::presence::state::{EntryLocation, Message, PresenceState};
use crate::state::protocol::{ExchangeProtocol as _, SendDecision};

const NODES: usize = 7;
const NAMES: [&str; 2] = ["online", "typing"];

struct SimulatedNode {
    state: PresenceState,
    run: u64,
    entries: Vec<EntryLocation>,
    /// This node's membership view: the other nodes and their incarnations.
    listed: BTreeMap<usize, u64>,
    /// For each listed node, the entries that were visible on this node at the last check.
    shown: BTreeMap<usize, BTreeSet<EntryLocation>>,
}

struct World {
    rng: SmallRng,
    nodes: Vec<SimulatedNode>,
    /// Delayed messages, which arrive after their sender has timed out.
    late: Vec<(usize, usize, Message)>,
    /// Whether a node can reach another.
    is_connected: [[bool; NODES]; NODES],
    runs: u64,
}

fn node_ref(index: usize) -> NodeRef {
    NodeRef { id: NodeId::from_bytes([index as u8; 32]), name: format!("node-{index}").into() }
}

fn key(number: u32) -> Encoded {
    number.to_string().as_bytes().into()
}

impl World {
    fn new(seed: u64, nodes: usize) -> Self {
        let mut world = Self {
            rng: SmallRng::seed_from_u64(seed),
            nodes: Vec::new(),
            late: Vec::new(),
            is_connected: [[true; NODES]; NODES],
            runs: 0,
        };
        world.nodes = (0..nodes).map(|index| world.start(index)).collect();
        (0..nodes).for_each(|index| world.refresh_view(index));
        world
    }

    fn start(&mut self, index: usize) -> SimulatedNode {
        self.runs += 1;
        let state = PresenceState::new(node_ref(index), self.runs);
        let (entries, listed, shown) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        SimulatedNode { state, run: self.runs, entries, listed, shown }
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..self.nodes.len())
    }

    /// Refreshes a node's membership view.
    fn refresh_view(&mut self, at: usize) {
        let others =
            (0..self.nodes.len()).filter(|&other| other != at && self.is_connected[at][other]);
        let listed: BTreeMap<_, _> = others.map(|other| (other, self.nodes[other].run)).collect();
        let node = &mut self.nodes[at];
        let peers =
            listed.iter().map(|(&other, &run)| (node_ref(other).id, (node_ref(other), run)));
        node.state.set_peers(peers.collect());
        node.shown.retain(|other, _| listed.get(other) == node.listed.get(other));
        node.listed = listed;
    }

    /// Sends the next message from `from` to `to`. The message or its reply may be lost.
    fn send(&mut self, from: usize, to: usize, loss: f64) {
        let peer = node_ref(to).id;
        let SendDecision::Send(message) = self.nodes[from].state.next(peer) else { return };
        if !self.is_connected[from][to] || self.rng.random_bool(loss) {
            if self.rng.random_bool(0.2) {
                self.late.push((from, to, message));
            }
            self.nodes[from].state.on_reply(peer, None);
            return;
        }
        let (answer, _) = self.nodes[to].state.receive(node_ref(from).id, message);
        let is_lost = self.rng.random_bool(loss);
        let answer = (!is_lost).then_some(answer);
        self.nodes[from].state.on_reply(peer, answer);
    }

    fn change(&mut self, at: usize) {
        let (choice, number) = (self.rng.random_range(0..10), self.rng.random_range(0..20));
        let name: Arc<str> = (*NAMES.choose(&mut self.rng).unwrap()).into();
        let value = key(self.rng.random());
        let SimulatedNode { state, entries, .. } = &mut self.nodes[at];
        if choice < 5 || entries.is_empty() {
            entries.push(state.add(&name, key(number), value).unwrap());
            return;
        }
        let chosen = self.rng.random_range(0..entries.len());
        if choice < 7 {
            state.update(entries[chosen].id, value).unwrap();
        } else {
            state.remove(entries.swap_remove(chosen).id);
        }
    }

    /// The entries of `node`, as seen by the node `at`.
    fn entries_of(&self, node: usize, at: usize) -> BTreeMap<EntryLocation, Encoded> {
        let id = node_ref(node).id;
        let table = &self.nodes[at].state.table;
        let objects = &table.objects;
        let all = NAMES.iter().flat_map(|&name| objects.keys(name).map(move |keys| (name, keys)));
        let all = all.flat_map(|(name, (key, entries))| {
            let own = entries.iter().filter(|entry| entry.node.id == id);
            own.map(move |entry| {
                let location = EntryLocation { id: entry.id, name: name.into(), key: key.clone() };
                (location, entry.value.clone())
            })
        });
        all.collect()
    }

    /// Checks that an entry of a listed node, once visible on `at`, stays visible while it exists.
    fn check_nothing_vanished(&mut self, at: usize) {
        for (other, run) in self.nodes[at].listed.clone() {
            let there = self.entries_of(other, at).into_keys().collect::<BTreeSet<_>>();
            if run == self.nodes[other].run {
                let exists = |one: &&EntryLocation| self.nodes[other].entries.contains(one);
                let mut shown =
                    self.nodes[at].shown.get(&other).into_iter().flatten().filter(exists);
                let vanished = shown.find(|one| !there.contains(one));
                assert_eq!(vanished, None, "an entry vanished on node {at}");
            }
            self.nodes[at].shown.insert(other, there);
        }
    }

    /// Delivers all messages until no node has anything to send.
    fn settle(&mut self) {
        self.is_connected = [[true; NODES]; NODES];
        (0..self.nodes.len()).for_each(|index| self.refresh_view(index));
        for _ in 0..10 {
            for from in 0..self.nodes.len() {
                (0..self.nodes.len())
                    .filter(|&to| to != from)
                    .for_each(|to| self.send(from, to, 0.0));
            }
        }
    }

    fn check_all_equal(&mut self) {
        for node in 0..self.nodes.len() {
            let own = self.entries_of(node, node);
            assert!(own.keys().eq(self.nodes[node].entries.iter().collect::<BTreeSet<_>>()));
            for at in (0..self.nodes.len()).filter(|&at| at != node) {
                assert_eq!(self.entries_of(node, at), own, "entries of node {node} at node {at}");
                assert!(self.nodes[at].state.is_synced(node_ref(node).id));
                assert_eq!(self.nodes[at].state.next(node_ref(node).id), SendDecision::Idle);
            }
        }
    }
}

#[test]
fn nodes_show_the_same_entries_after_losses_partitions_and_crashes() {
    for seed in 0..200 {
        let mut world = World::new(seed, NODES);
        for _ in 0..300 {
            let (at, to) = (world.pick(), world.pick());
            match world.rng.random_range(0..40) {
                0 => {
                    // The node is killed and restarted.
                    world.nodes[at] = world.start(at);
                    world.refresh_view(at);
                }
                1 => world.is_connected[at][to] ^= true,
                2..6 => world.refresh_view(at),
                6..20 => world.change(at),
                20 => {
                    if let Some((from, to, message)) = world.late.pop() {
                        world.nodes[to].state.receive(node_ref(from).id, message);
                    }
                }
                _ if at != to => world.send(at, to, 0.2),
                _ => {}
            }
            world.check_nothing_vanished(at);
        }
        world.settle();
        world.check_all_equal();
        let table = &world.nodes[0].state.table;
        let entries = (0..NODES).map(|node| world.entries_of(node, 0));
        let bytes = entries.clone().flatten().map(|(EntryLocation { name, key, .. }, value)| {
            crate::state::presence::state::accounted_bytes(&name, &key, &value)
        });
        assert_eq!(table.bytes(), bytes.sum::<usize>());
        assert_eq!(table.entries(), entries.map(|entries| entries.len()).sum::<usize>());
    }
}

/// Replicas converge whether changes are reordered, duplicated, split, sent incrementally or sent
/// in full.
#[test]
#[ignore = "slow"]
fn nodes_agree_on_entries_however_they_are_exchanged() {
    for seed in 0..100_000 {
        let mut world = World::new(seed, 2);
        for _ in 0..10 {
            let at = world.pick();
            match world.rng.random_range(0..8) {
                0..5 => world.change(at),
                5 if !world.late.is_empty() => {
                    // The message may be delivered again.
                    let (from, to, message) = world.late[0].clone();
                    world.nodes[to].state.receive(node_ref(from).id, message);
                }
                _ => world.send(at, 1 - at, 0.3),
            }
        }
        world.settle();
        world.check_all_equal();
    }
}
