//! The callers. Each repeatedly calls one key, on the node that ranks highest for that key in the
//! caller's view.

use rand::RngExt;

use super::nodes::Call;
use super::world::{Event, KEYS, NODES, Record, Scenario, World};
use crate::logic::peers::Member;

/// The number of sites with callers, each with its own view. With only one site, calls would hardly
/// ever overlap.
const SITES: usize = 3;

pub(super) struct Caller {
    key: usize,
    /// The site's index among the observers.
    site: usize,
    /// The number of the attempt in flight.
    attempt: u64,
    /// The nodes already tried for this call.
    asked: [bool; NODES],
}

impl World {
    pub(super) fn add_callers(&mut self) {
        self.views = vec![[Record::default(); NODES]; NODES + SITES];
        for caller in 0..KEYS.len() * SITES {
            let (key, site) = (caller % KEYS.len(), NODES + caller / KEYS.len());
            self.callers.push(Caller { key, site, attempt: 0, asked: [false; NODES] });
            self.after(1, Event::Send { caller });
        }
    }

    pub(super) fn send(&mut self, caller: usize) {
        let Caller { key, site, attempt, asked } = self.callers[caller];
        let is_candidate = |node: &usize| {
            self.views[site][*node].serves && !asked[*node] && !self.is_unresponsive(site, *node)
        };
        let weight = |node: &usize| (*node as u8).weight(self.key_hashes[key]);
        let Some(node) = (0..NODES).filter(is_candidate).max_by_key(weight) else {
            self.callers[caller].asked = [false; NODES];
            let backoff = self.rng.random_range(10..self.pause());
            return self.after(backoff, Event::Send { caller });
        };
        self.callers[caller].asked[node] = true;
        let (call, delay) = (Call { caller, attempt, key }, self.delay());
        self.after(delay, Event::Arrive { node, call });
    }

    /// Whether a call can reach a node, or the node's reply can reach the caller.
    pub(super) fn reaches(&self, call: Call, node: usize) -> bool {
        self.partitioned_since(self.callers[call.caller].site, node).is_none()
    }

    pub(super) fn reply(&mut self, node: usize, call: Call, has_run: bool) {
        if self.reaches(call, node) {
            let delay = self.delay();
            self.after(delay, Event::Reply { call, has_run });
        } else {
            self.lose(call)
        }
    }

    /// Fails an attempt to an unresponsive node after the failure detection time.
    pub(super) fn lose(&mut self, call: Call) {
        self.after(self.detection_time(), Event::Reply { call, has_run: false });
    }

    pub(super) fn replied(&mut self, call: Call, has_run: bool) {
        let caller = &mut self.callers[call.caller];
        if caller.attempt != call.attempt {
            return;
        }
        caller.attempt += 1;
        if !has_run {
            return self.send(call.caller);
        }
        caller.asked = [false; NODES];
        let row = &mut self.rows[call.key];
        row.longest_silence = row.longest_silence.max(self.now - row.replied_at);
        row.replied_at = self.now;
        let pause = self.rng.random_range(1..self.pause());
        self.after(pause, Event::Send { caller: call.caller });
    }

    /// The longest time between two calls.
    fn pause(&self) -> u64 {
        match self.scenario {
            Scenario::Graceful | Scenario::Kill => 100,
            Scenario::Faults { .. } => 1500,
        }
    }
}
