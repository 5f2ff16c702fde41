//! The clock, the network, the directory and the database.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt;
use std::iter::Sum;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::callers::Caller;
use super::nodes::{Call, Node, ShardLock, Task};
use crate::logic::claims::{Answer, Question};
use crate::logic::peers::Member;

pub(super) const NODES: usize = 5;
pub(super) const KEYS: [&str; 4] = ["0", "1", "2", "3"];
/// The number of locks of an exclusive service. Some keys must share one.
pub(super) const SHARDS: usize = 3;
/// The longest time for a change to propagate everywhere, in milliseconds like all times here.
pub(super) const MAX_LAG: u64 = 1000;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Scenario {
    /// Nodes start, pause, resume and shut down.
    Graceful,
    /// One node of a quiet cluster in one data centre is killed.
    Kill,
    /// Like `Graceful`, with kills and partitions.
    Faults { is_exclusive: bool },
}

impl Member for u8 {
    type KeyHash = u64;

    fn weight(self, key_hash: u64) -> u64 {
        let mixed = (key_hash ^ u64::from(self)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    }

    fn digest(self, incarnation: u64) -> u64 {
        self.weight(incarnation << 8)
    }
}

/// A node's record in the directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record {
    pub(super) version: u64,
    pub(super) incarnation: u64,
    pub(super) is_member: bool,
    pub(super) serves: bool,
}

pub(super) enum Event {
    Fault,
    Heal,
    /// A directory record reaches an observer: a node, or a site's callers. Site indices follow the
    /// node indices.
    RecordUpdate {
        observer: usize,
        of: usize,
        record: Record,
    },
    Send {
        caller: usize,
    },
    Arrive {
        node: usize,
        call: Call,
    },
    Reply {
        call: Call,
        has_run: bool,
    },
    /// An event local to one incarnation of a node.
    Local {
        node: usize,
        incarnation: u64,
        local_event: Local,
    },
    Question {
        to: usize,
        task: Task,
        round: u32,
        key: usize,
        question: Question,
    },
    MisplacedReport {
        to: usize,
        from: (usize, u64),
        keys: Vec<Arc<str>>,
    },
}

pub(super) enum Local {
    Tick,
    Refreshed,
    /// Wakes a task to poll its claim again, or because its actor code has finished.
    Wake {
        task: u64,
    },
    Answer {
        task: u64,
        round: u32,
        by: usize,
        answer: Answer<u8>,
        question: Question,
    },
    ReleaseKeys {
        new_owner: u8,
        keys: Vec<Arc<str>>,
    },
    LeaseEnds {
        shard: usize,
        token: u64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) calls: u64,
    pub(super) made: u64,
    pub(super) questions: u64,
    pub(super) overlaps: u64,
    pub(super) refused_writes: u64,
    /// Keys that are still unavailable after the faults have stopped.
    pub(super) unserved_keys: u64,
    /// Actors that outlive a partition alongside another actor for the same key.
    pub(super) stale_objects: u64,
    /// The longest period of unavailability, for each key of each schedule.
    pub(super) silences: Vec<u64>,
    /// The first seed with an overlap, an unserved key or a stale actor.
    pub(super) seed: Option<u64>,
}

impl Outcome {
    pub(super) fn outage_ms(&self, share: f64) -> u64 {
        let mut sorted = self.silences.clone();
        sorted.sort_unstable();
        sorted[((sorted.len() - 1) as f64 * share) as usize]
    }
}

impl Sum for Outcome {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |mut sum, one| {
            sum.calls += one.calls;
            sum.made += one.made;
            sum.questions += one.questions;
            sum.overlaps += one.overlaps;
            sum.refused_writes += one.refused_writes;
            sum.unserved_keys += one.unserved_keys;
            sum.stale_objects += one.stale_objects;
            sum.silences.extend(one.silences);
            sum.seed = sum.seed.into_iter().chain(one.seed).min();
            sum
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { calls, made, questions, overlaps, refused_writes, .. } = self;
        let Self { unserved_keys, stale_objects, seed, .. } = self;
        write!(
            f,
            "{calls} calls, {made} activations, {questions} queries, {overlaps} overlaps, \
             {refused_writes} rejected writes, {unserved_keys} unserved keys, \
             {stale_objects} stale actors, p99 outage {} ms, first seed {seed:?}",
            self.outage_ms(0.99)
        )
    }
}

/// The database row of a key, and the simulation's observations of that key.
#[derive(Default)]
pub(super) struct Row {
    pub(super) version: u64,
    /// How many tasks are currently running the actor's code.
    pub(super) running: u32,
    pub(super) replied_at: u64,
    pub(super) longest_silence: u64,
}

pub(super) struct World {
    seed: u64,
    pub(super) scenario: Scenario,
    pub(super) rng: SmallRng,
    pub(super) now: u64,
    /// The time, a sequence number, and the index into `events`.
    queue: BinaryHeap<Reverse<(u64, u32, u32)>>,
    events: Vec<Option<Event>>,
    vacant: Vec<u32>,
    scheduled: u32,
    /// The maximum latency of a message.
    pub(super) max_delay: u64,
    pub(super) nodes: [Node; NODES],
    pub(super) callers: Vec<Caller>,
    /// Each node's and site's view of all nodes.
    pub(super) views: Vec<[Record; NODES]>,
    /// The nodes and sites that are partitioned from the others and from the voters, and since
    /// when.
    pub(super) cut: Option<(Vec<bool>, u64)>,
    pub(super) key_hashes: [u64; KEYS.len()],
    pub(super) rows: [Row; KEYS.len()],
    pub(super) locks: [ShardLock; SHARDS],
    pub(super) outcome: Outcome,
}

impl World {
    pub(super) fn new(seed: u64, scenario: Scenario) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut key_hashes: [u64; KEYS.len()] = std::array::from_fn(|_| rng.random());
        if scenario == (Scenario::Faults { is_exclusive: true }) {
            key_hashes = std::array::from_fn(|key| key_hashes[key % SHARDS]);
        }
        let max_delay = match scenario {
            Scenario::Kill => 2,
            _ => [2, 20, 80][rng.random_range(0..3)],
        };
        let mut world = Self {
            seed,
            scenario,
            rng,
            now: 0,
            queue: BinaryHeap::new(),
            events: Vec::new(),
            vacant: Vec::new(),
            scheduled: 0,
            max_delay,
            nodes: Default::default(),
            callers: Vec::new(),
            views: Vec::new(),
            cut: None,
            key_hashes,
            rows: Default::default(),
            locks: Default::default(),
            outcome: Outcome::default(),
        };
        world.add_callers();
        world.begin();
        world
    }

    pub(super) fn run(mut self) -> Outcome {
        while let Some(Reverse((time, _, slot))) = self.queue.pop()
            && time < self.end()
        {
            self.now = time;
            self.vacant.push(slot);
            match self.events[slot as usize].take().unwrap() {
                Event::Fault => self.fault(),
                Event::Heal => self.heal(),
                Event::RecordUpdate { observer, of, record } => self.learn(observer, of, record),
                Event::Send { caller } => self.send(caller),
                Event::Arrive { node, call } => self.arrive(node, call),
                Event::Reply { call, has_run } => self.replied(call, has_run),
                Event::Local { node, incarnation, local_event } => {
                    self.local(node, incarnation, local_event)
                }
                Event::Question { to, task, round, key, question } => {
                    self.question(to, (task, round), key, question);
                }
                Event::MisplacedReport { to, from, keys } => self.misplaced_actors(to, from, keys),
            }
        }
        self.judge()
    }

    fn judge(mut self) -> Outcome {
        for (key, row) in self.rows.iter().enumerate() {
            let actors = self.nodes.iter().filter(|node| node.has_active_actor(key)).count();
            self.outcome.stale_objects += u64::from(actors > 1);
            self.outcome.unserved_keys += u64::from(row.replied_at < self.quiet_from());
            self.outcome.silences.push(row.longest_silence.max(self.now - row.replied_at));
        }
        let Outcome { overlaps, unserved_keys, stale_objects, .. } = self.outcome;
        let may_overlap = self.scenario == Scenario::Faults { is_exclusive: false };
        let has_failed = overlaps > 0 && !may_overlap || unserved_keys + stale_objects > 0;
        Outcome { seed: has_failed.then_some(self.seed), ..self.outcome }
    }

    pub(super) fn after(&mut self, time: u64, event: Event) {
        let slot = self.vacant.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() as u32 - 1
        });
        self.events[slot as usize] = Some(event);
        self.scheduled += 1;
        self.queue.push(Reverse((self.now + time, self.scheduled, slot)));
    }

    /// The latency of a message. Messages may be reordered.
    pub(super) fn delay(&mut self) -> u64 {
        self.rng.random_range(1..=self.max_delay)
    }

    /// The start time of the partition between two nodes or sites, if there is one.
    pub(super) fn partitioned_since(&self, one: usize, other: usize) -> Option<u64> {
        self.cut.as_ref().filter(|(side, _)| side[one] != side[other]).map(|(_, since)| *since)
    }

    /// Sends a node's current record to every observer, each with its own delay.
    pub(super) fn announce(&mut self, of: usize, at_least: u64) {
        self.nodes[of].record.version += 1;
        let record = self.nodes[of].record;
        for observer in (0..self.views.len()).filter(|observer| *observer != of) {
            let lag = at_least + self.lag();
            self.after(lag, Event::RecordUpdate { observer, of, record });
        }
    }

    pub(super) fn lag(&mut self) -> u64 {
        if self.rng.random_bool(0.5) { self.delay() } else { self.rng.random_range(1..MAX_LAG) }
    }

    pub(super) fn learn(&mut self, observer: usize, of: usize, record: Record) {
        if record.version >= self.views[observer][of].version
            && (self.partitioned_since(observer, of).is_none() || !record.is_member)
        {
            self.views[observer][of] = record;
            if observer < NODES {
                self.read_directory(observer);
            }
        }
    }

    /// Records that an actor's code starts: its activation, a call, or its deactivation.
    pub(super) fn code_begins(&mut self, key: usize) {
        self.outcome.overlaps += u64::from(self.rows[key].running > 0);
        self.rows[key].running += 1;
    }
}
