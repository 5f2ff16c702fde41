//! Fault injection for the nodes and the network.

use rand::RngExt;

use super::world::{Event, MAX_LAG, NODES, Record, Scenario, World};

/// The time after which an unresponsive node is declared dead.
const DECLARED_DEAD: u64 = 4000;

impl World {
    /// The time of the last injected fault.
    fn last_fault(&self) -> u64 {
        match self.scenario {
            Scenario::Graceful => 8000,
            Scenario::Kill => 2000,
            Scenario::Faults { .. } => 10_000,
        }
    }

    /// The time after which each key must be available again.
    pub(super) fn quiet_from(&self) -> u64 {
        self.last_fault() + MAX_LAG
    }

    pub(super) fn end(&self) -> u64 {
        match self.scenario {
            Scenario::Graceful | Scenario::Kill => self.quiet_from() + 4000,
            // A killed node's lock is released after 5.5 s.
            Scenario::Faults { .. } => self.quiet_from() + 9000,
        }
    }

    /// Starts the initial nodes, which every observer already knows.
    pub(super) fn begin(&mut self) {
        let count = if self.scenario == Scenario::Kill { 4 } else { self.rng.random_range(1..=3) };
        (0..count).for_each(|node| self.start(node));
        for (observer, of) in
            (0..self.views.len()).flat_map(|all| (0..count).map(move |of| (all, of)))
        {
            self.learn(observer, of, self.nodes[of].record);
        }
        for node in &mut self.nodes[..count] {
            (node.known_from, node.connected_from) = (0, [Some(0); NODES]);
        }
        let first = if self.scenario == Scenario::Kill { self.last_fault() } else { 500 };
        self.after(first, Event::Fault);
        self.after(self.last_fault(), Event::Heal);
    }

    pub(super) fn fault(&mut self) {
        if self.scenario == Scenario::Kill {
            let node = self.rng.random_range(0..4);
            return self.kill(node);
        }
        let node = self.rng.random_range(0..NODES);
        let kinds = if self.scenario == Scenario::Graceful { 2 } else { 5 };
        let (kind, record) = (self.rng.random_range(0..kinds), self.nodes[node].record);
        match kind {
            3 | 4 if self.cut.is_none() => self.partition(),
            3 => self.heal(),
            _ if !record.is_member => self.start(node),
            _ if self.nodes[node].is_shutting_down => {}
            0 if !record.serves => self.set_serves(node, true),
            // Keep at least one settled node, because nodes that start simultaneously need a third
            // node that both know.
            _ if !(0..NODES).any(|other| other != node && self.is_settled(other)) => {}
            0 => self.set_serves(node, false),
            1 => self.shut_down(node),
            _ => self.kill(node),
        }
        // Changes come in bursts, as in a deployment.
        let most = if self.rng.random_bool(0.5) { 50 } else { 1500 };
        let pause = self.rng.random_range(1..most);
        if self.now + pause < self.last_fault() {
            self.after(pause, Event::Fault);
        }
    }

    /// Whether a node serves, and has been known to all observers for some time.
    fn is_settled(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.record.serves && (node.known_from == 0 || node.known_from + MAX_LAG < self.now)
    }

    fn partition(&mut self) {
        let side: Vec<_> = (0..self.views.len()).map(|_| self.rng.random_bool(0.4)).collect();
        self.cut = Some((side.clone(), self.now));
        for (observer, of) in (0..side.len()).flat_map(|all| (0..NODES).map(move |of| (all, of))) {
            if side[observer] != side[of] {
                let record = Record { is_member: false, serves: false, ..self.nodes[of].record };
                self.after(DECLARED_DEAD, Event::RecordUpdate { observer, of, record });
            }
        }
        (0..NODES).filter(|node| side[*node]).for_each(|node| self.stop_renewing(node));
    }

    pub(super) fn heal(&mut self) {
        if self.cut.take().is_some() {
            (0..NODES).for_each(|node| self.announce(node, 0));
        }
    }

    fn kill(&mut self, node: usize) {
        self.stop_renewing(node);
        self.crash(node);
        self.announce(node, DECLARED_DEAD);
    }

    /// The time to detect that an active connection is unresponsive.
    pub(super) fn detection_time(&self) -> u64 {
        match self.scenario {
            // The port of an exited process rejects packets.
            Scenario::Kill => 250,
            _ => 500.max(8 * self.max_delay),
        }
    }

    /// Whether the callers of a site know that a node is unresponsive.
    pub(super) fn is_unresponsive(&self, site: usize, node: usize) -> bool {
        let since = self.nodes[node].ended_at.or(self.partitioned_since(site, node));
        since.is_some_and(|since| self.now >= since + self.detection_time())
    }
}
