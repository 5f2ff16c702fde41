//! A simulated node: the real actor table, driven by events that mirror the tasks in
//! `nebula/src/actors`.

mod turns;

use std::sync::Arc;
use std::time::Duration;

use nebula::extend::locks::{EXPIRES_AFTER, LEASE_DURATION};
use rand::RngExt;

use super::world::{Event, KEYS, Local, MAX_LAG, NODES, Record, SHARDS, Scenario, World};
use crate::logic::claims::Question;
use crate::logic::held_shards::CallChain;
use crate::logic::mailbox::Waiter;
use crate::logic::peers::DirectoryEntry;
use crate::logic::table::{Availability, Settings, TICK, Table};

#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) caller: usize,
    pub(super) attempt: u64,
    pub(super) key: usize,
}

/// No method waits for a nested call here, but it runs in a shard that a stopped node holds.
impl CallChain for Call {
    fn length(&self) -> u8 {
        self.attempt.is_multiple_of(3).into()
    }

    fn contains(&self, _: &str) -> bool {
        false
    }
}

/// A call in a mailbox. The node rejects the call if the table has dropped it.
struct Queued(Arc<Call>);

impl Waiter for Queued {
    fn is_cancelled(&self) -> bool {
        false
    }

    fn method_and_timeout(&self) -> Option<(u16, Duration)> {
        Some((0, Duration::from_secs(3600)))
    }

    fn chain_length(&self) -> u8 {
        self.0.length()
    }
}

struct Actor {
    key: usize,
    version: u64,
    /// The grant of the lock on the actor's shard.
    lock: Option<Arc<u64>>,
}

/// The lock of a shard, as the Raft voters see it.
#[derive(Default)]
pub(super) struct ShardLock {
    token: u64,
    /// The holder's node index, incarnation and lock grant. Each actor and claim holds a clone of
    /// the grant.
    holder: Option<(usize, u64, Arc<u64>)>,
    /// When the holder's lease expires, and when the voters grant the lock to another node.
    expiries: Option<(u64, u64)>,
}

/// Identifies a task on a node.
#[derive(Clone, Copy)]
pub(super) struct Task {
    node: usize,
    incarnation: u64,
    number: u64,
}

/// The task with exclusive access to a key.
struct Turn {
    number: u64,
    id: u32,
    key: usize,
    /// `None` if the task deactivates the actor.
    call: Option<Call>,
    actor: Option<Actor>,
    lock: Option<Arc<u64>>,
    /// When the actor's currently running code finishes.
    runs_until: Option<u64>,
    is_activating: bool,
    round: u32,
    /// The nodes that were queried in this round and have not replied, and when they were queried.
    pending: Vec<usize>,
    asked_at: u64,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) record: Record,
    table: Option<Table<u8, Actor, Queued>>,
    turns: Vec<Turn>,
    turns_taken: u64,
    queued: Vec<Arc<Call>>,
    pub(super) is_shutting_down: bool,
    pub(super) ended_at: Option<u64>,
    /// The time at which all observers have discovered this incarnation.
    pub(super) known_from: u64,
    /// The time at which this node's connection to each node is established.
    pub(super) connected_from: [Option<u64>; NODES],
}

impl Node {
    /// Whether the node has an actor that accepts calls. A suspended node keeps its actors, but
    /// runs none of their code.
    pub(super) fn has_active_actor(&self, key: usize) -> bool {
        self.table.as_ref().is_some_and(|table| table.serves() && table.find(KEYS[key]).is_some())
            && self.turns.iter().all(|turn| turn.key != key)
    }

    fn table(&mut self) -> &mut Table<u8, Actor, Queued> {
        self.table.as_mut().unwrap()
    }
}

impl World {
    pub(super) fn start(&mut self, node: usize) {
        let old = self.nodes[node].record;
        let record =
            Record { incarnation: old.incarnation + 1, is_member: true, serves: true, ..old };
        let mut table = Table::new((node as u8, record.incarnation));
        let settings = Settings {
            max_objects: KEYS.len(),
            idle_timeout: Duration::from_millis([0, 600_000, 600_000][self.rng.random_range(0..3)]),
            is_exclusive: self.scenario == Scenario::Faults { is_exclusive: true },
            ..Settings::DEFAULT
        };
        table.start((node as u8, record.incarnation), settings);
        table.tick(Duration::from_millis(self.now));
        table.set_availability(Availability::Serving);
        let known_from = self.now + MAX_LAG;
        self.nodes[node] = Node { record, table: Some(table), known_from, ..Node::default() };
        self.views[node] = [Record::default(); NODES];
        self.announce(node, 0);
        for of in (0..NODES).filter(|of| *of != node) {
            let (record, lag) = (self.nodes[of].record, self.lag());
            self.after(lag, Event::RecordUpdate { observer: node, of, record });
        }
        let refresh = 2 * self.delay();
        self.schedule_local(node, refresh, Local::Refreshed);
        self.schedule_local(node, TICK.as_millis() as u64, Local::Tick);
    }

    pub(super) fn set_serves(&mut self, node: usize, serves: bool) {
        self.nodes[node].record.serves = serves;
        let availability = if serves {
            Availability::Serving
        } else if !self.nodes[node].is_shutting_down && self.rng.random() {
            Availability::Suspended
        } else {
            Availability::Stopped
        };
        self.nodes[node].table().set_availability(availability);
        self.announce(node, 0);
        self.run_maintenance(node);
    }

    pub(super) fn shut_down(&mut self, node: usize) {
        self.nodes[node].is_shutting_down = true;
        self.set_serves(node, false);
    }

    pub(super) fn crash(&mut self, node: usize) {
        let record = Record { is_member: false, serves: false, ..self.nodes[node].record };
        let ended = Node { record, ended_at: Some(self.now), ..Node::default() };
        let Node { turns, queued, .. } = std::mem::replace(&mut self.nodes[node], ended);
        for turn in &turns {
            self.rows[turn.key].running -= u32::from(turn.runs_until.is_some());
        }
        let calls = turns.iter().filter_map(|turn| turn.call);
        calls.chain(queued.iter().map(|call| **call)).for_each(|call| self.lose(call));
    }

    /// Stops lease renewal because the voters are unreachable. The node's last renewal was sent up
    /// to a second ago.
    pub(super) fn stop_renewing(&mut self, node: usize) {
        let renewed = self.now.saturating_sub(self.rng.random_range(0..1000));
        let [lease, expiry] = [LEASE_DURATION, EXPIRES_AFTER].map(|it| it.as_millis() as u64);
        for shard in 0..SHARDS {
            let lock = &mut self.locks[shard];
            if lock.holder.as_ref().is_some_and(|holder| holder.0 == node)
                && lock.expiries.is_none()
            {
                lock.expiries = Some((renewed + lease, renewed + expiry));
                let local_event = Local::LeaseEnds { shard, token: lock.token };
                self.schedule_local(node, renewed + lease - self.now, local_event);
            }
        }
    }

    pub(super) fn read_directory(&mut self, node: usize) {
        let listed = self.views[node].iter().enumerate().filter(|(_, record)| record.is_member);
        let listing = |(id, record): (usize, &Record)| DirectoryEntry {
            id: id as u8,
            incarnation: record.incarnation,
            serves: record.serves,
        };
        let listed: Vec<_> = listed.map(listing).collect();
        if let Some(table) = &mut self.nodes[node].table {
            table.set_listed(&listed);
        }
    }

    pub(super) fn local(&mut self, node: usize, incarnation: u64, local_event: Local) {
        if self.nodes[node].record.incarnation != incarnation || self.nodes[node].table.is_none() {
            return;
        }
        match local_event {
            Local::Tick => {
                self.nodes[node].table().tick(Duration::from_millis(self.now));
                self.notify_successors(node);
                self.schedule_local(node, TICK.as_millis() as u64, Local::Tick);
            }
            // The node queries the members that it knows, so it may miss nodes that have just
            // started.
            Local::Refreshed => {
                for of in (0..NODES).filter(|of| *of != node) {
                    if self.nodes[of].known_from <= self.now {
                        self.learn(node, of, self.nodes[of].record);
                    }
                }
                self.nodes[node].table().mark_peers_discovered();
            }
            Local::Wake { task } => self.wake(node, task),
            Local::Answer { task, round, by, answer, question } => {
                self.on_answer(node, (task, round), by, question, &answer);
            }
            Local::ReleaseKeys { new_owner, keys } => {
                self.nodes[node].table().release_keys(new_owner, &keys)
            }
            Local::LeaseEnds { shard, token } => self.lease_expires(node, shard, token),
        }
        self.run_maintenance(node);
    }

    pub(super) fn question(
        &mut self,
        to: usize,
        (task, round): (Task, u32),
        key: usize,
        question: Question,
    ) {
        if self.partitioned_since(task.node, to).is_some() || self.nodes[to].table.is_none() {
            return;
        }
        self.nodes[to].connected_from[task.node] = Some(self.now);
        let hash = self.key_hashes[key];
        let answer = self.nodes[to].table().answer(task.node as u8, KEYS[key], hash, question);
        let local_event = Local::Answer { task: task.number, round, by: to, answer, question };
        let delay = self.delay();
        self.after(
            delay,
            Event::Local { node: task.node, incarnation: task.incarnation, local_event },
        );
        self.run_maintenance(to);
    }

    pub(super) fn misplaced_actors(
        &mut self,
        to: usize,
        (node, incarnation): (usize, u64),
        keys: Vec<Arc<str>>,
    ) {
        if self.partitioned_since(node, to).is_some() || self.nodes[to].table.is_none() {
            return;
        }
        if self.nodes[to].table().on_misplaced_report(node as u8, &keys) {
            let delay = self.delay();
            self.after(
                delay,
                Event::Local {
                    node,
                    incarnation,
                    local_event: Local::ReleaseKeys { new_owner: to as u8, keys },
                },
            );
        }
        self.run_maintenance(to);
    }

    fn notify_successors(&mut self, node: usize) {
        for new_owner in self.nodes[node].table().new_owners().collect::<Vec<_>>() {
            let keys = self.nodes[node].table().misplaced_actors(new_owner, &mut 0);
            if !keys.is_empty() {
                let (from, delay) = ((node, self.nodes[node].record.incarnation), self.delay());
                self.after(delay, Event::MisplacedReport { to: new_owner.into(), from, keys });
            }
        }
    }

    /// Rejects the calls that the table has dropped, deactivates actors, and completes a shutdown.
    fn run_maintenance(&mut self, node: usize) {
        while let Some(at) =
            self.nodes[node].queued.iter().position(|it| Arc::strong_count(it) == 1)
        {
            let call = self.nodes[node].queued.swap_remove(at);
            self.reply(node, *call, false);
        }
        while let Some((id, actor, _)) = self.nodes[node].table().next_deactivation() {
            self.take_turn(node, id, actor.key, None, Some(actor));
        }
        if self.nodes[node].is_shutting_down && self.nodes[node].table().len() == 0 {
            self.crash(node);
            self.announce(node, 0);
        }
    }

    fn schedule_local(&mut self, node: usize, time: u64, local_event: Local) {
        self.after(
            time,
            Event::Local { node, incarnation: self.nodes[node].record.incarnation, local_event },
        );
    }
}
