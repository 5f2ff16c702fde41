//! Simulates a cluster of nodes that run the membership machine, including their faults and
//! messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{Rng, RngExt};
use tokio::sync::oneshot;

use super::node::{Link, Node, id_of, index_of, member};
use crate::identity::NodeId;
use crate::membership::{Member, MembershipInput, MembershipMachine};
use crate::sim::invariants::{self, ViewChange};
use crate::sim::link::{Conditions, Network};
use crate::sim::trace::Trace;
use crate::sim::world::{MS, SECOND, Time, World};

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Event {
    Wake {
        node: usize,
    },
    Packet {
        from: usize,
        to: usize,
        lives: (u32, u32),
        packet: Bytes,
    },
    Table {
        from: usize,
        to: usize,
        life: u32,
        table: Bytes,
    },
    Goodbye {
        to: usize,
        life: u32,
        member: Member,
    },
    Closed {
        to: usize,
        life: u32,
        by: usize,
        by_life: u32,
    },
    Dialled {
        from: usize,
        to: usize,
        life: u32,
        works: bool,
    },
    Seeds {
        node: usize,
        life: u32,
    },
    Resume {
        node: usize,
    },
    /// A node resends a ping, unless it has been answered.
    PingDue {
        node: usize,
        question: u64,
    },
    /// A node receives a ping. `PingResult` is the sender receiving the answer, or timing out.
    PingReceived {
        from: usize,
        to: usize,
        lives: (u32, u32),
        question: u64,
    },
    PingResult {
        to: usize,
        life: u32,
        question: u64,
        alive: bool,
    },
    /// A node receives a request for another node's record.
    Pulled {
        from: usize,
        to: usize,
        lives: (u32, u32),
        subject: usize,
    },
    /// A node receives a record that contains at least this generation of its owner.
    Record {
        to: usize,
        life: u32,
        subject: usize,
        generation: u64,
    },
    /// Gossip should by now have announced the generation in a record.
    GossipOverdue {
        to: usize,
        life: u32,
        member: Member,
    },
    /// A record request timed out.
    RecordTimeout {
        to: usize,
        life: u32,
        question: u64,
    },
}

/// A simulated cluster.
pub(super) struct Cluster {
    pub(super) world: World<Event>,
    pub(super) network: Network,
    pub(super) nodes: Vec<Node>,
    /// The view changes of all nodes.
    pub(super) view_changes: Vec<ViewChange>,
    /// The time at which each node was first suspected because of a probe, since this map was
    /// cleared.
    pub(super) accused: BTreeMap<usize, Time>,
    pub(super) broken: Option<String>,
    /// The probability, per thousand, that a resumed node handles its timers before its packets.
    pub(super) timers_first: u32,
}

impl Cluster {
    /// Creates a cluster of `count` nodes that already know each other.
    pub(super) fn new(count: usize, seed: u64, conditions: Conditions, trace: Trace) -> Self {
        let mut cluster = Self {
            world: World::new(seed, trace),
            network: Network::new(conditions),
            nodes: Vec::new(),
            view_changes: Vec::new(),
            accused: BTreeMap::new(),
            broken: None,
            timers_first: 500,
        };
        for index in 0..count {
            let node = Node::new(index, 0, cluster.world.rng.next_u64());
            cluster.nodes.push(node);
        }
        let all: Vec<_> = (0..count).map(|index| foca::Member::alive(member(index, 0))).collect();
        let table = Bytes::from(postcard::to_vec(&all).unwrap());
        for index in 0..count {
            let others = table.clone();
            cluster.nodes[index].introduced = true;
            cluster.nodes[index].records =
                (0..count).map(|n| (n, member(n, 0).generation)).collect();
            let at = cluster.world.rng.random_range(0..SECOND);
            cluster.world.plan(
                at,
                Event::Table { from: (index + 1) % count, to: index, life: 0, table: others },
            );
            cluster.plan_seeds(index, SECOND);
        }
        cluster
    }

    /// Advances the time by `time`, or less if an invariant is violated.
    ///
    /// # Errors
    /// Returns the violated invariant.
    pub(super) fn run(&mut self, time: Time) -> Result<(), String> {
        let end = self.world.now() + time;
        while let Some(event) = self.world.next(end) {
            self.handle_event(event);
            if let Some(reason) = self.broken.take() {
                return Err(format!("at {} ms: {reason}", self.world.now() / MS));
            }
        }
        // In large clusters, each step checks a rotating subset of the nodes.
        let apart = self.nodes.len().div_ceil(32);
        let first = (self.world.now() / MS) as usize % apart;
        let nodes = self.nodes.iter().skip(first).step_by(apart);
        invariants::views_agree(nodes.map(|node| (&node.machine, &node.alive)))
    }

    /// Kills the process of a node.
    pub(super) fn crash(&mut self, index: usize) {
        self.world.trace.line(self.world.now(), format_args!("{index} crashes"));
        self.nodes[index].up = false;
        self.cancel_wake(index);
    }

    /// Restarts a node with the same key. It only knows the seeds.
    pub(super) fn restart(&mut self, index: usize) {
        self.world.trace.line(self.world.now(), format_args!("{index} starts"));
        self.cancel_wake(index);
        let life = self.nodes[index].life + 1;
        self.nodes[index] = Node::new(index, life, self.world.rng.next_u64());
        self.announce(index);
        self.plan_seeds(index, 0);
    }

    /// Makes a node leave the cluster and exit.
    pub(super) fn leave(&mut self, index: usize) {
        self.world.trace.line(self.world.now(), format_args!("{index} leaves"));
        let (reply, _) = oneshot::channel();
        self.take(index, MembershipInput::Leave(reply));
        let me = self.nodes[index].me;
        for (peer, Link { life, .. }) in self.nodes[index].links.clone() {
            let now = self.world.now();
            if let Some(after) = self.network.message_delay(index, peer, now, &mut self.world.rng) {
                self.world.plan(now + after, Event::Goodbye { to: peer, life, member: me });
            }
        }
        self.crash(index);
    }

    /// Pauses a node for this time. Its packets are queued.
    pub(super) fn pause(&mut self, index: usize, time: Time) {
        if self.nodes[index].up && !self.nodes[index].paused {
            self.world.trace.line(self.world.now(), format_args!("{index} pauses"));
            self.nodes[index].paused = true;
            self.cancel_wake(index);
            self.world.plan(self.world.now() + time, Event::Resume { node: index });
        }
    }

    fn handle_event(&mut self, event: Event) {
        let to = match &event {
            Event::Packet { to, .. }
            | Event::PingReceived { to, .. }
            | Event::PingResult { to, .. }
            | Event::Pulled { to, .. }
            | Event::Record { to, .. }
            | Event::GossipOverdue { to, .. }
            | Event::RecordTimeout { to, .. }
            | Event::Table { to, .. }
            | Event::Goodbye { to, .. }
            | Event::Closed { to, .. } => *to,
            Event::Dialled { from, .. } => *from,
            Event::Seeds { node, .. } | Event::PingDue { node, .. } => *node,
            Event::Wake { node } => return self.wake(*node),
            Event::Resume { node } => return self.resume(*node),
        };
        if self.nodes[to].paused {
            self.nodes[to].waiting.push(event);
        } else if self.nodes[to].up {
            self.deliver(event);
            self.settle(to);
        }
    }

    /// Delivers an event to a running node.
    fn deliver(&mut self, event: Event) {
        match event {
            Event::Packet { from, to, lives, packet } => {
                self.packet(from, to, lives, packet);
            }
            Event::Table { from, to, life, table } if self.nodes[to].life == life => {
                self.take(to, MembershipInput::Table(id_of(from), table));
            }
            Event::Goodbye { to, life, member } if self.nodes[to].life == life => {
                let known = self.nodes[to].alive.get(&member.id).copied();
                self.take(to, MembershipInput::Left(known.unwrap_or(member)));
            }
            Event::Closed { to, life, by, by_life } if self.nodes[to].life == life => {
                self.nodes[to].links.retain(|peer, link| (*peer, link.life) != (by, by_life));
            }
            Event::Dialled { from, to, life, works } if self.nodes[from].life == life => {
                self.dialled(from, to, works);
            }
            Event::Seeds { node, life } if self.nodes[node].life == life => {
                self.seeds(node);
                self.compare_directories(node);
            }
            Event::PingDue { node, question } => self.send_ping(node, question),
            Event::PingReceived { from, to, lives, question } if self.nodes[to].life == lives.1 => {
                self.on_ping(from, to, lives, question);
            }
            Event::PingResult { to, life, question, alive } if self.nodes[to].life == life => {
                self.on_ping_result(to, question, alive);
            }
            Event::Pulled { from, to, lives, subject } if self.nodes[to].life == lives.1 => {
                self.on_pull(from, to, lives, subject);
            }
            Event::Record { to, life, subject, generation } if self.nodes[to].life == life => {
                self.on_record(to, subject, generation);
            }
            Event::GossipOverdue { to, life, member } if self.nodes[to].life == life => {
                self.on_gossip_overdue(to, member);
            }
            Event::RecordTimeout { to, life, question } if self.nodes[to].life == life => {
                self.on_record_timeout(to, question);
            }
            _ => {}
        }
    }

    fn packet(&mut self, from: usize, to: usize, lives: (u32, u32), packet: Bytes) {
        let now = self.world.now();
        if self.nodes[to].life != lives.1 {
            // Another process has the port, and cannot respond on this connection.
            return;
        }
        let link = self.nodes[to].links.get_mut(&from);
        let Some(link) = link.filter(|link| link.life == lives.0) else {
            return self.close(to, from, lives.0);
        };
        link.unanswered = None;
        if let Some(link) = self.nodes[from].links.get_mut(&to)
            && link.life == lives.1
        {
            link.unanswered = None;
        }
        let (bytes, sum) = (packet.len(), check(&packet));
        self.world.trace.line(now, format_args!("{from}>{to} {bytes} {sum:x}"));
        self.take(to, MembershipInput::Datagram(packet));
    }

    /// Notifies node `there` that node `here` closed the connection. `life` is the restart count of
    /// `there`.
    pub(super) fn close(&mut self, here: usize, there: usize, life: u32) {
        let (now, by_life) = (self.world.now(), self.nodes[here].life);
        if let Some(after) = self.network.packet_delays(here, there, now, &mut self.world.rng)[0] {
            let closed = Event::Closed { to: there, life, by: here, by_life };
            self.world.plan(now + after, closed);
        }
    }

    fn wake(&mut self, index: usize) {
        self.nodes[index].wake = None;
        let now = self.world.instant();
        let (node, kept) = (&mut self.nodes[index], self.network.conditions.kept_links);
        let (links, all_fit) = (&node.links, node.alive.len() <= kept);
        // Corresponds to `MemberTracker::is_preferred`.
        let is_preferred = |peer: &NodeId| {
            all_fit || links.len() < kept / 2 || links.contains_key(&index_of(peer))
        };
        node.machine.handle_timers(now, &is_preferred);
        self.flush(index);
        self.settle(index);
    }

    fn resume(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.paused = false;
        let waiting = std::mem::take(&mut node.waiting);
        if !node.up {
            return;
        }
        // The order in which a process handles its sockets and timers is undefined.
        if super::super::link::chance(&mut self.world.rng, self.timers_first) {
            self.wake(index);
        }
        for event in waiting {
            self.deliver(event);
        }
        self.wake(index);
    }

    pub(super) fn take(&mut self, index: usize, input: MembershipInput) {
        let now = self.world.instant();
        let mut news = Vec::new();
        self.nodes[index].machine.handle_input(input, now, &mut |item| news.push(item));
        news.into_iter().for_each(|item| self.news(index, item));
        self.flush(index);
    }

    fn flush(&mut self, index: usize) {
        let now = self.world.instant();
        let mut news = Vec::new();
        let machine = &mut self.nodes[index].machine;
        machine.flush(now, &mut |item| news.push(item));
        for accused in std::mem::take(&mut machine.suspected_by_probe) {
            self.accused.entry(index_of(&accused.id)).or_insert(self.world.now());
            self.world
                .trace
                .line(self.world.now(), format_args!("{index} suspects {}", index_of(&accused.id)));
        }
        news.into_iter().for_each(|item| self.news(index, item));
    }

    /// Handles expired timers, and schedules the next one.
    pub(super) fn settle(&mut self, index: usize) {
        if !self.nodes[index].up || self.nodes[index].paused {
            return;
        }
        let Some(due) = self.nodes[index].machine.due() else { return };
        let due = self.world.time_of(due);
        match self.nodes[index].wake {
            Some((at, _)) if at <= due => {}
            _ => {
                self.cancel_wake(index);
                let number = self.world.plan(due, Event::Wake { node: index });
                self.nodes[index].wake = Some((due, number));
            }
        }
    }

    fn cancel_wake(&mut self, index: usize) {
        if let Some((_, number)) = self.nodes[index].wake.take() {
            self.world.cancel(number);
        }
    }

    pub(super) fn note(&mut self, reason: Result<(), String>) {
        if let Err(reason) = reason {
            self.broken.get_or_insert(reason);
        }
    }
}

/// Returns a short checksum of a packet, for traces.
fn check(packet: &[u8]) -> u16 {
    packet.iter().fold(7, |sum: u16, byte| sum.wrapping_mul(31).wrapping_add(u16::from(*byte)))
}

/// Creates a membership state machine. The simulation creates all of them through this function.
pub(super) fn machine(me: Member, seed: u64) -> MembershipMachine {
    MembershipMachine::new(me, seed, crate::Limits::default().max_members)
}
