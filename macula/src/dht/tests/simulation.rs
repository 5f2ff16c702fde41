//! Runs participants on a simulated network with an RTT of 100 ms. The scenario plays the part of
//! the membership protocol, and lookups take no time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::dht::logic::Participant;
use crate::dht::logic::lookup::{Lookup, Outcome};
use crate::dht::logic::message::{Reply, Request, encode};
use crate::dht::logic::placement::Placement;
use crate::identity::NodeId;

pub(super) const TICK: Duration = Duration::from_millis(50);

pub(super) struct Node {
    pub(super) participant: Participant,
    pub(super) view: Arc<Placement>,
    /// Nodes on different sides of a partition cannot reach each other.
    pub(super) side: u8,
}

enum Event {
    View(Arc<Placement>),
    Update { from: NodeId, sequence: u64, bytes: Vec<u8> },
    Reply { from: NodeId, sequence: u64, reply: Result<Reply, String> },
}

pub(super) struct Simulation {
    pub(super) rng: SmallRng,
    pub(super) now: Instant,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The share of updates that time out. Half of those still arrive, out of order.
    pub(super) loss: f64,
    pub(super) update_bytes: usize,
    /// Includes the requests that a node answers itself.
    pub(super) lookup_requests: usize,
    events: BTreeMap<Instant, Vec<(NodeId, Event)>>,
}

impl Simulation {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(seed),
            now: Instant::now(),
            nodes: BTreeMap::new(),
            loss: 0.0,
            update_bytes: 0,
            lookup_requests: 0,
            events: BTreeMap::new(),
        }
    }

    pub(super) fn add_nodes(&mut self, count: usize) {
        for _ in 0..count {
            let id = NodeId::from_bytes(self.rng.random());
            let node = Node { participant: Participant::new(id), view: Arc::default(), side: 0 };
            self.nodes.insert(id, node);
        }
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.rng.random_range(0..items.len())].clone()
    }

    /// Each node learns whom it can reach, at a random time in the 2 s after `delay`.
    pub(super) fn gossip(&mut self, delay: Duration) {
        for id in self.ids() {
            let reachable = self.ids().into_iter().filter(|other| self.can_reach(id, *other));
            let view = Placement::new(reachable.map(|other| (other, 1)));
            let delay = delay + TICK * self.rng.random_range(1..=40);
            self.schedule(delay, id, Event::View(view.into()));
        }
    }

    pub(super) fn set_view(&mut self, id: NodeId, view: Arc<Placement>) {
        self.node(id).participant.set_placement(&view);
        self.node(id).view = view;
    }

    pub(super) fn run(&mut self, time: Duration) {
        (0..time.as_millis() / TICK.as_millis()).for_each(|_| self.tick());
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        let now = self.now;
        for (to, event) in self.events.remove(&now).unwrap_or_default() {
            match event {
                Event::Update { from, sequence, bytes } => {
                    let reply = self.call(from, to, &bytes);
                    self.schedule(TICK, from, Event::Reply { from: to, sequence, reply });
                }
                _ if !self.nodes.contains_key(&to) => {}
                Event::View(view) => self.set_view(to, view),
                Event::Reply { from, sequence, reply } => {
                    self.node(to).participant.publisher.on_reply(from, sequence, reply, now);
                }
            }
        }
        for from in self.ids() {
            for (to, update) in self.node(from).participant.publisher.poll(now) {
                self.send(from, to, update.sequence, encode(&Request::Update(update)));
            }
        }
    }

    pub(super) fn lookup(&mut self, from: NodeId, key: &str) -> Outcome {
        let view = self.node(from).view.clone();
        let mut lookup = Lookup::new(from, key, &view);
        while let Some((request, nodes)) = lookup.next_round(|_| false) {
            self.lookup_requests += nodes.len();
            for to in nodes {
                lookup.on_reply(to, self.call(from, to, &encode(&request)));
            }
        }
        lookup.finish()
    }

    fn send(&mut self, from: NodeId, to: NodeId, sequence: u64, bytes: Vec<u8>) {
        self.update_bytes += bytes.len();
        let mut delay = TICK;
        if self.rng.random_bool(self.loss) {
            let reply = Err("timed out".into());
            self.schedule(2 * TICK, from, Event::Reply { from: to, sequence, reply });
            if self.rng.random() {
                return;
            }
            delay *= self.rng.random_range(1..20);
        }
        self.schedule(delay, to, Event::Update { from, sequence, bytes });
    }

    fn call(&mut self, from: NodeId, to: NodeId, bytes: &[u8]) -> Result<Reply, String> {
        if !self.can_reach(from, to) {
            return Err("unreachable".into());
        }
        let now = self.now;
        let reply = self.node(to).participant.handle(from, Request::decode(bytes).unwrap(), now);
        Ok(Reply::decode(&encode(&reply)).unwrap())
    }

    fn can_reach(&self, from: NodeId, to: NodeId) -> bool {
        self.nodes.get(&from).zip(self.nodes.get(&to)).is_some_and(|(a, b)| a.side == b.side)
    }

    fn schedule(&mut self, delay: Duration, to: NodeId, event: Event) {
        self.events.entry(self.now + delay).or_default().push((to, event));
    }
}
