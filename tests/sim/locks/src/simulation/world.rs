//! Simulated time, messages and faults.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use nebula::extend::locks::{JobRun, SessionId};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::nodes::SimulatedNode;
use super::rolling::RollingRestart;
use super::voters::{Message, Voter};
use crate::table::{Command, LockTable, Outcome};

pub(super) const VOTERS: usize = 3;
pub(super) const NODES: usize = 3;
/// A millisecond, in the unit of simulated time.
pub(super) const MS: u64 = 1000;

/// A protocol rule that the simulation disables to inject a bug.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Fault {
    None,
    /// Renewals are answered without confirming leadership with the other voters.
    NoRound,
    /// The leader expires a lease at the same time as its holder, without a safety margin.
    NoMargin,
    /// A new leader keeps timestamps from an earlier term.
    OldTimes,
    /// A renewal joins a round that began before the renewal arrived.
    EarlierRound,
    /// The reply does not wait until the leader has applied its first entry.
    NoWait,
    /// A late reply revives a session that its holder had abandoned.
    Revival,
    /// `Expire` has an effect in any term.
    AnyTerm,
}

#[derive(Clone)]
pub(super) enum SimulatedEvent {
    VoterTimer(usize),
    Propose(usize, Command),
    Crash(usize),
    Restart(usize),
    /// A voter is partitioned from everything, or reconnected.
    Partition(usize, bool),
    /// Voters reply but accept no entries, because their disks stall.
    DisksStall(bool),
    ToVoter(usize, Message),
    NodeTimer(usize),
    ToNode(usize, VoterReply),
    /// The next step of a rolling restart, if it is due.
    RestartStep,
}

/// A voter's reply to a node's command or renewal.
#[derive(Clone)]
pub(super) enum VoterReply {
    Renewed {
        session: SessionId,
        sent: Duration,
        is_open: bool,
        claims: Vec<(String, u64)>,
        last_run: Option<JobRun>,
    },
    Applied {
        by: usize,
        command: Command,
        outcome: Outcome,
    },
    NotLeading,
}

pub(super) struct World {
    pub(super) now: u64,
    pub(super) rng: SmallRng,
    pub(super) fault: Fault,
    pub(super) disks_stall: bool,
    /// The times of events, with their indices into `events`.
    queue: BinaryHeap<Reverse<(u64, usize)>>,
    /// All events of the run. An entry is `None` once its event has been handled.
    events: Vec<Option<SimulatedEvent>>,
    /// The clock rates of voters and nodes, in thousandths.
    rates: [u64; VOTERS + NODES],
    pub(super) voters: [Voter; VOTERS],
    pub(super) nodes: [SimulatedNode; NODES],
    /// The number of committed entries, and the table after applying them.
    pub(super) agreed: (usize, LockTable),
    /// The last fencing token, and whether any token failed to increase.
    pub(super) last_token: u64,
    pub(super) has_old_token: bool,
    pub(super) rolling: Option<RollingRestart>,
    /// The voters' wall clocks at the start of the simulation, in milliseconds.
    pub(super) time_of_day: [u64; VOTERS],
    began: Instant,
}

impl World {
    pub(super) fn new(seed: u64, fault: Fault) -> Self {
        let mut world = Self::without_faults(seed, fault);
        for _ in 0..world.below(6) {
            let (voter, begin) = (world.below(VOTERS as u64) as usize, world.below(30_000 * MS));
            // The rule that `NoWait` disables matters only if disks stall during a leader change.
            let stalls = if fault == Fault::NoWait { 3 } else { 1 };
            let (begins, ends) = match world.below(7) {
                luck if luck < stalls => {
                    (SimulatedEvent::DisksStall(true), SimulatedEvent::DisksStall(false))
                }
                1..5 if fault == Fault::NoWait => {
                    (SimulatedEvent::Crash(voter), SimulatedEvent::Restart(voter))
                }
                1 | 2 => (SimulatedEvent::Crash(voter), SimulatedEvent::Restart(voter)),
                _ => (
                    SimulatedEvent::Partition(voter, true),
                    SimulatedEvent::Partition(voter, false),
                ),
            };
            world.schedule(begin, begins);
            let end = begin + world.below(10_000 * MS);
            world.schedule(end, ends);
        }
        world
    }

    /// A world whose only faults are unreliable messages and clock drift.
    pub(super) fn without_faults(seed: u64, fault: Fault) -> Self {
        let mut world = Self {
            now: 0,
            rng: SmallRng::seed_from_u64(seed),
            fault,
            disks_stall: false,
            queue: BinaryHeap::new(),
            events: Vec::new(),
            rates: [1000; VOTERS + NODES],
            voters: Default::default(),
            nodes: Default::default(),
            agreed: Default::default(),
            last_token: 0,
            has_old_token: false,
            rolling: None,
            time_of_day: [0; VOTERS],
            began: Instant::now(),
        };
        // All rates are within 10 % of each other, and often that far apart.
        for at in 0..world.rates.len() {
            let any = 1000 + world.below(101);
            world.rates[at] = [1000, 1100, any][world.below(3) as usize];
        }
        for voter in 0..VOTERS {
            world.voters[voter].is_up = true;
            world.postpone_election(voter);
            world.schedule(0, SimulatedEvent::VoterTimer(voter));
        }
        for node in 0..NODES {
            world.nodes[node].asks = world.below(VOTERS as u64) as usize;
            world.schedule(0, SimulatedEvent::NodeTimer(node));
        }
        world
    }

    /// Runs for `seconds` seconds. An error describes the violation and its time.
    pub(super) fn run(&mut self, seconds: u64) -> Result<(), String> {
        while let Some(Reverse((time, number))) = self.queue.pop() {
            if time > seconds * 1000 * MS {
                break;
            }
            self.now = time;
            let event = self.events[number].take().expect("each event happens once");
            self.handle_event(event);
            self.check().map_err(|failure| format!("{failure} after {} ms", self.now / MS))?;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let mut holders = 0;
        for (at, node) in self.nodes.iter().enumerate() {
            let counts_on_it = node.lease.is_some_and(|lease| lease.is_held(self.node_clock(at)));
            if counts_on_it && !self.agreed.1.has_session(node.session) {
                return Err(format!("node {at} relies on a session that no longer exists"));
            }
            let holds = counts_on_it && node.token.is_some();
            if self.has_lost_lock(at, holds) {
                return Err(format!("node {at} has lost its lock"));
            }
            holders += usize::from(holds);
        }
        if self.has_old_token {
            return Err("a fencing token did not increase".to_owned());
        }
        if holders > 1 { Err(format!("{holders} nodes hold the lock")) } else { Ok(()) }
    }

    fn handle_event(&mut self, event: SimulatedEvent) {
        match event {
            SimulatedEvent::VoterTimer(voter) => self.voter_timer(voter),
            SimulatedEvent::Propose(voter, command) => drop(self.propose(voter, command)),
            SimulatedEvent::Crash(voter) => self.crash(voter),
            SimulatedEvent::Restart(voter) => self.restart(voter),
            SimulatedEvent::Partition(voter, is_cut) => self.voters[voter].is_cut = is_cut,
            SimulatedEvent::DisksStall(stall) => self.disks_stall = stall,
            SimulatedEvent::ToVoter(voter, message) if self.voters[voter].is_up => {
                self.receive(voter, message)
            }
            SimulatedEvent::ToVoter(
                _,
                Message::Renew { node, .. } | Message::Apply { node, .. },
            ) if self.rolling.is_some() => {
                // The node learns that nothing is listening at that address.
                self.send(SimulatedEvent::ToNode(node, VoterReply::NotLeading));
            }
            SimulatedEvent::ToVoter(..) => {}
            SimulatedEvent::NodeTimer(node) => self.node_timer(node),
            SimulatedEvent::ToNode(node, reply) => self.node_receives(node, reply),
            SimulatedEvent::RestartStep => self.restart_step(),
        }
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.rng.random_range(0..end)
    }

    pub(super) fn schedule(&mut self, time: u64, event: SimulatedEvent) {
        self.queue.push(Reverse((time, self.events.len())));
        self.events.push(Some(event));
    }

    /// Sends an event over the network. Most messages take milliseconds, one in 12 takes up to 4 s,
    /// and one in 20 is lost.
    pub(super) fn send(&mut self, event: SimulatedEvent) {
        if self.rolling.is_some() {
            return self.send_twice(event);
        }
        let delay = match self.below(60) {
            0..3 => return,
            3..8 => self.below(4000 * MS),
            _ => MS + self.below(20 * MS),
        };
        self.schedule(self.now + delay, event);
    }

    /// Like `send`, but on a network that is reliable enough for a rolling restart to succeed: one
    /// message in 15 takes up to 300 ms, one in 60 is lost, and one in 15 arrives twice.
    fn send_twice(&mut self, event: SimulatedEvent) {
        let copies = match self.below(60) {
            0 => 0,
            1..5 => 2,
            _ => 1,
        };
        for _ in 0..copies {
            let delay = if self.below(15) == 0 { 300 } else { 20 };
            let time = self.now + MS + self.below(delay * MS);
            self.schedule(time, event.clone());
        }
    }

    fn clock(&self, rate: usize) -> Duration {
        Duration::from_micros(self.now * self.rates[rate] / 1000)
    }

    pub(super) fn voter_clock(&self, voter: usize) -> Duration {
        self.clock(voter)
    }

    /// A voter's time as an `Instant` for its timers, and as wall-clock milliseconds.
    pub(super) fn voter_times(&self, voter: usize) -> (Instant, u64) {
        let clock = self.voter_clock(voter);
        (self.began + clock, self.time_of_day[voter] + clock.as_millis() as u64)
    }

    pub(super) fn node_clock(&self, node: usize) -> Duration {
        self.clock(VOTERS + node)
    }

    /// The time at which a voter's clock will have advanced by `ms` milliseconds.
    pub(super) fn after_on_voter(&self, voter: usize, ms: u64) -> u64 {
        self.now + ms * MS * 1000 / self.rates[voter]
    }

    /// Like `after_on_voter`, for a node's clock.
    pub(super) fn after_on_node(&self, node: usize, ms: u64) -> u64 {
        self.after_on_voter(VOTERS + node, ms)
    }
}
