//! A discrete-event simulation of the participants of one lease, their network and their arbiter.

use std::collections::BTreeMap;
use std::time::Duration;

use macula::identity::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::lease::logic::machine::{Machine, Reading, Reply, Request};
use crate::lease::logic::peers::Heartbeat;
use crate::lease::logic::view::{HolderId, Role, Version, View};
use crate::lease::registry::DEFAULT_DURATION;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_DELAY: Duration = Duration::from_micros(500);

#[derive(Clone, Copy)]
pub(super) struct Conditions {
    /// The probability that a message is lost, and also that it is late.
    loss: f64,
    /// By how much the rate of a clock may deviate. Two may then differ by almost 20 %.
    drift: f64,
    /// How long a node may need to stop the work that a view moves elsewhere.
    report_delay: Duration,
}

impl Conditions {
    pub(super) const HEALTHY: Self = Self { loss: 0.0, drift: 0.0, report_delay: Duration::ZERO };
    pub(super) const HOSTILE: Self =
        Self { loss: 0.08, drift: 0.09, report_delay: Duration::from_secs(3) };
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) reads: u64,
    pub(super) swaps: u64,
    /// Without their replies.
    pub(super) heartbeats: u64,
}

struct Process {
    machine: Machine,
    clock_rate: f64,
    frozen_until: Duration,
    poll_at: Option<Duration>,
    /// The number of the request in flight.
    request: Option<u64>,
    seen: Version,
}

enum Event {
    Poll,
    Heartbeat {
        from: usize,
        heartbeat: Heartbeat,
        is_reply: bool,
    },
    Report(Version),
    /// A request of this node reaches the arbiter, even if the node has crashed since.
    Request(u64, Request),
    Reply(u64, Reply),
}

pub(super) struct World {
    seed: u64,
    pub(super) rng: StdRng,
    conditions: Conditions,
    now: Duration,
    /// By time and sequence number, each with its node.
    events: BTreeMap<(Duration, u64), (usize, Event)>,
    sequence: u64,
    /// A node keeps its id when it restarts.
    nodes: Vec<Option<Process>>,
    /// Until when a node cannot send to another, or reach the arbiter (`None`).
    cuts: BTreeMap<(usize, Option<usize>), Duration>,
    pub(super) record: View,
    pub(super) checks_invariant: bool,
    /// Whether the arbiter knows which holders have exited, as a file does.
    pub(super) proves_exits: bool,
    counts: Counts,
}

fn node_id(node: usize) -> NodeId {
    NodeId::from_bytes([node as u8 + 1; 32])
}

impl World {
    pub(super) fn new(seed: u64, nodes: usize, conditions: Conditions) -> Self {
        Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            conditions,
            now: Duration::from_secs(1),
            events: BTreeMap::new(),
            sequence: 0,
            nodes: (0..nodes).map(|_| None).collect(),
            cuts: BTreeMap::new(),
            record: View::default(),
            checks_invariant: true,
            proves_exits: false,
            counts: Counts::default(),
        }
    }

    /// All nodes are open, and the first is the oldest.
    pub(super) fn healthy(seed: u64, nodes: usize) -> Self {
        let mut world = Self::new(seed, nodes, Conditions::HEALTHY);
        for node in 0..nodes {
            world.start(node);
            world.run_until_open(REQUEST_TIMEOUT).expect("a join takes milliseconds");
        }
        world.run_for(10 * REQUEST_TIMEOUT);
        world
    }

    /// Starts a node, after crashing it if it runs.
    pub(super) fn start(&mut self, node: usize) {
        let me = HolderId { node: node_id(node), run: self.rng.random(), term: 0 };
        let clock_rate = 1.0 + self.conditions.drift * self.rng.random_range(-1.0..1.0);
        let machine = Machine::new(me, DEFAULT_DURATION, self.now.mul_f64(clock_rate));
        let (frozen_until, poll_at, request, seen) = Default::default();
        self.nodes[node] =
            Some(Process { machine, clock_rate, frozen_until, poll_at, request, seen });

        let running = Vec::from_iter(self.processes().map(|(node, _)| node_id(node)));
        for Process { machine, .. } in self.nodes.iter_mut().flatten() {
            machine.participants.clone_from(&running);
            machine.participants.retain(|other| *other != machine.rules.me.node);
        }
        self.set_role(node, Some(Role::Serving));
    }

    pub(super) fn crash(&mut self, node: usize) {
        self.nodes[node] = None;
    }

    pub(super) fn set_role(&mut self, node: usize, role: Option<Role>) {
        if let Some(process) = self.nodes[node].as_mut().filter(|it| it.frozen_until <= self.now) {
            process.machine.set_role(role);
            self.schedule_poll(node, self.now);
        }
    }

    pub(super) fn freeze(&mut self, node: usize, time: Duration) {
        self.nodes[node].iter_mut().for_each(|process| process.frozen_until = self.now + time);
    }

    /// The node restarts, because its clock would otherwise jump.
    pub(super) fn set_clock_rate(&mut self, node: usize, rate: f64) {
        self.start(node);
        let process = self.nodes[node].as_mut().unwrap();
        let participants = std::mem::take(&mut process.machine.participants);
        process.machine = Machine::new(process.machine.rules.me, DEFAULT_DURATION, Duration::ZERO);
        (process.machine.participants, process.clock_rate) = (participants, rate);
        self.set_role(node, Some(Role::Serving));
        self.run_until_open(30 * REQUEST_TIMEOUT).unwrap();
    }

    pub(super) fn cut(&mut self, from: usize, to: usize, time: Duration) {
        self.cuts.insert((from, Some(to)), self.now + time);
    }

    pub(super) fn cut_arbiter(&mut self, node: usize, time: Duration) {
        self.cuts.insert((node, None), self.now + time);
    }

    /// Ends all faults, except that frozen nodes resume only at their time.
    pub(super) fn repair(&mut self) {
        self.cuts.clear();
        self.conditions.loss = 0.0;
        let thawed_at = self.processes().map(|(_, process)| process.frozen_until).max();
        self.run_for(thawed_at.unwrap_or_default().saturating_sub(self.now));
    }

    pub(super) fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// The tenures that the running nodes have ended.
    pub(super) fn lapses(&self) -> u64 {
        self.processes().map(|(_, process)| process.machine.rules.lapses).sum()
    }

    pub(super) fn open_nodes(&self) -> Vec<usize> {
        self.holders().filter(|(_, machine)| machine.rules.is_open).map(|(node, _)| node).collect()
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), (node, event)) = next.remove_entry();
            self.now = at;
            self.handle(node, event);
        }
        self.now = end;
    }

    /// Returns the time until the nodes that want the lease are open, and the view lists no others.
    pub(super) fn run_until_open(&mut self, limit: Duration) -> Option<Duration> {
        let began = self.now;
        while self.now < began + limit {
            let wanting = self.processes().filter(|(_, process)| process.machine.role().is_some());
            let wanting = Vec::from_iter(wanting.map(|(node, _)| node));
            let is_exact = wanting.is_empty() || self.record.holders.len() == wanting.len();
            if is_exact && self.open_nodes() == wanting {
                return Some(self.now - began);
            }
            self.run_for(MIN_DELAY * if self.now < began + REQUEST_TIMEOUT { 2 } else { 200 });
        }
        None
    }

    fn processes(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.nodes.iter().enumerate().filter_map(|(node, process)| Some((node, process.as_ref()?)))
    }

    /// The nodes that hold a lease by their own clock, as a `Tenure` would say.
    fn holders(&self) -> impl Iterator<Item = (usize, &Machine)> {
        let holds = |it: &Process| it.machine.rules.until > Some(self.now.mul_f64(it.clock_rate));
        self.processes().filter(move |(_, it)| holds(it)).map(|(node, it)| (node, &it.machine))
    }

    fn check_invariant(&self, node: usize) {
        let at = format_args!("seed {}, at {:?}", self.seed, self.now);
        let Some((_, Machine { rules, .. })) = self.holders().find(|(it, _)| *it == node) else {
            return;
        };
        for (other, Machine { rules: theirs, .. }) in self.holders() {
            let is_known = !rules.is_open || theirs.view.get(rules.me).is_some();
            let knows = !theirs.is_open || rules.view.get(theirs.me).is_some();
            assert!(is_known && knows, "{at}: {node} or {other} is open, but unknown to the other");
        }
        assert!(self.record.get(rules.me).is_some(), "{at}: {node} has renewed by an old view");
    }

    fn schedule(&mut self, at: Duration, node: usize, event: Event) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), (node, event));
    }

    fn schedule_poll(&mut self, node: usize, at: Duration) {
        let Some(process) = &mut self.nodes[node] else { return };
        if process.poll_at.is_none_or(|scheduled| at < scheduled) {
            process.poll_at = Some(at);
            self.schedule(at, node, Event::Poll);
        }
    }

    /// Delivers an event to `node` over a link, unless that is cut or loses it.
    fn send(&mut self, link: (usize, Option<usize>), node: usize, event: Event) {
        let is_cut = self.cuts.get(&link).is_some_and(|until| self.now < *until);
        if is_cut || self.rng.random_bool(self.conditions.loss) {
            return;
        }
        let max_factor = if self.rng.random_bool(self.conditions.loss) { 14_000.0 } else { 2.0 };
        let delay = MIN_DELAY.mul_f64(self.rng.random_range(1.0..max_factor));
        self.schedule(self.now + delay, node, event);
    }

    fn serve(&mut self, request: Request) -> Reply {
        if let Request::Swap { current, next } = request {
            self.counts.swaps += 1;
            if current != self.record {
                return Reply::Outdated;
            }
            self.record = next;
            for (node, machine) in self.holders().filter(|_| self.checks_invariant) {
                let (seed, is_listed) = (self.seed, self.record.get(machine.rules.me).is_some());
                assert!(
                    is_listed,
                    "seed {seed}: {node} holds a lease, but is not in the newest view"
                );
            }
        } else {
            self.counts.reads += 1;
        }

        let runs =
            self.record.holders.iter().filter(|_| self.proves_exits).map(|holder| holder.id.run);
        let exited =
            runs.filter(|run| self.processes().all(|(_, it)| it.machine.rules.me.run != *run));
        Reply::Current(Reading { view: self.record.clone(), floor: 0, exited: exited.collect() })
    }

    fn handle(&mut self, node: usize, event: Event) {
        if let Event::Request(number, request) = event {
            let reply = self.serve(request);
            return self.send((node, None), node, Event::Reply(number, reply));
        }
        let Some(process) = &mut self.nodes[node] else { return };
        if self.now < process.frozen_until {
            let thawed_at = process.frozen_until;
            return self.schedule(thawed_at, node, event);
        }

        let (machine, now) = (&mut process.machine, self.now.mul_f64(process.clock_rate));
        let before = (machine.rules.until, machine.rules.is_open, machine.rules.view.version);
        let mut answer = None;
        match event {
            Event::Poll if process.poll_at.is_some_and(|at| at <= self.now) => {
                return self.poll(node);
            }
            Event::Heartbeat { from, heartbeat, is_reply } => {
                machine.on_heartbeat(heartbeat, now);
                answer = (!is_reply).then(|| (from, machine.heartbeat(now)));
            }
            Event::Report(version) => machine.report(version, now),
            Event::Reply(number, reply) if process.request == Some(number) => {
                process.request = None;
                machine.on_reply(reply, now);
            }
            Event::Poll | Event::Reply(..) | Event::Request(..) => return,
        }

        let rules = &machine.rules;
        if before != (rules.until, rules.is_open, rules.view.version) && self.checks_invariant {
            self.check_invariant(node);
        }
        if let Some((to, heartbeat)) = answer {
            self.send(
                (node, Some(to)),
                to,
                Event::Heartbeat { from: node, heartbeat, is_reply: true },
            );
        }
        self.schedule_poll(node, self.now + MIN_DELAY / 5);
    }

    /// Does what the driver would.
    fn poll(&mut self, node: usize) {
        let process = self.nodes[node].as_mut().unwrap();
        let now = self.now.mul_f64(process.clock_rate);
        let actions = process.machine.poll(now, now.as_micros() as u64);
        let wait = actions.poll_at.saturating_sub(now).div_f64(process.clock_rate);
        let version = process.machine.rules.view.version;
        let is_new_view = std::mem::replace(&mut process.seen, version) != version;
        process.poll_at = None;

        if let Some(request) = actions.request {
            let number = self.rng.random();
            process.request = Some(number);
            self.send((node, None), node, Event::Request(number, request));
            self.schedule(self.now + REQUEST_TIMEOUT, node, Event::Reply(number, Reply::Failed));
        }
        if is_new_view {
            let delay = self.conditions.report_delay.mul_f64(self.rng.random::<f64>().powi(4));
            self.schedule(self.now + delay, node, Event::Report(version));
        }
        for to in actions.targets.iter().map(|id| usize::from(id.as_bytes()[0]) - 1) {
            self.counts.heartbeats += 1;
            let event =
                Event::Heartbeat { from: node, heartbeat: actions.heartbeat, is_reply: false };
            self.send((node, Some(to)), to, event);
        }
        self.schedule_poll(node, self.now + wait + MIN_DELAY / 5);
    }
}
