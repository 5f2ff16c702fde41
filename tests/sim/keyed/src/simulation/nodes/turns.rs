//! The path of a call through a node: the mailbox, the claim, the lock, and the actor's code.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::{Actor, Call, Queued, Task, Turn};
use crate::logic::claims::{Answer, CLAIM_RESTART_TIMEOUT, Claim, Question};
use crate::logic::peers::PeerLiveness;
use crate::logic::table::Arrival;
use crate::simulation::world::{Event, KEYS, Local, SHARDS, Scenario, World};

/// How often a claim polls its connections, or its lock.
const POLL_INTERVAL: u64 = 50;

impl World {
    pub(in crate::simulation) fn arrive(&mut self, node: usize, call: Call) {
        if !self.reaches(call, node) || self.nodes[node].table.is_none() {
            return self.lose(call);
        }
        let (key_hash, shared) = (self.key_hashes[call.key], Arc::new(call));
        let waiter = || Queued(Arc::clone(&shared));
        match self.nodes[node].table().arrive(KEYS[call.key], || key_hash, &call, waiter) {
            Arrival::Turn(id, actor) => self.take_turn(node, id, call.key, Some(call), actor),
            Arrival::Queued => self.nodes[node].queued.push(shared),
            _ => self.reply(node, call, false),
        }
        self.run_maintenance(node);
    }

    pub(super) fn take_turn(
        &mut self,
        node: usize,
        id: u32,
        key: usize,
        call: Option<Call>,
        actor: Option<Actor>,
    ) {
        let has_lost_lock = actor.as_ref().is_some_and(|it| !self.holds(key, it.lock.as_ref()));
        if has_lost_lock {
            call.inspect(|call| self.reply(node, *call, false));
            drop(actor);
            return self.finish(node, id, None);
        }
        let state = &mut self.nodes[node];
        state.turns_taken += 1;
        let turn = Turn {
            number: state.turns_taken,
            id,
            key,
            call,
            lock: actor.as_ref().and_then(|actor| actor.lock.clone()),
            actor,
            runs_until: None,
            is_activating: false,
            round: 0,
            pending: Vec::new(),
            asked_at: self.now,
        };
        match turn.actor {
            Some(_) => self.run_code(node, turn),
            None => self.claim(node, turn),
        }
    }

    pub(super) fn wake(&mut self, node: usize, number: u64) {
        let turns = &mut self.nodes[node].turns;
        let Some(at) = turns.iter().position(|turn| turn.number == number) else { return };
        match turns[at].runs_until {
            Some(until) if until > self.now => {}
            Some(_) => {
                let turn = turns.swap_remove(at);
                self.code_finished(node, turn);
            }
            None => {
                let turn = turns.swap_remove(at);
                self.claim(node, turn);
            }
        }
    }

    pub(super) fn on_answer(
        &mut self,
        node: usize,
        (number, round): (u64, u32),
        by: usize,
        question: Question,
        answer: &Answer<u8>,
    ) {
        let state = &mut self.nodes[node];
        let is_pending = |turn: &&mut Turn| {
            (turn.number, turn.round) == (number, round) && turn.pending.contains(&by)
        };
        let Some(turn) = state.turns.iter_mut().find(is_pending) else { return };
        turn.pending.retain(|pending| *pending != by);
        let id = turn.id;
        state.table().on_answer(id, by as u8, question, answer);
    }

    pub(super) fn lease_expires(&mut self, node: usize, shard: usize, token: u64) {
        let is_lost = |key: usize, lock: &Option<Arc<u64>>| {
            key % SHARDS == shard && lock.as_deref() == Some(&token)
        };
        self.nodes[node].table().deactivate_unlocked(|actor| is_lost(actor.key, &actor.lock));
        while let Some(at) = self.nodes[node].turns.iter().position(|it| is_lost(it.key, &it.lock))
        {
            let turn = self.nodes[node].turns.swap_remove(at);
            self.rows[turn.key].running -= u32::from(turn.runs_until.is_some());
            self.reject(node, turn);
        }
    }

    fn claim(&mut self, node: usize, mut turn: Turn) {
        let (id, asked_at) = (turn.id, turn.asked_at);
        let waited = Duration::from_millis(self.now - asked_at);
        turn.pending.retain(|peer| {
            let liveness = self.liveness(node, *peer, asked_at);
            !self.nodes[node].table().skip_if_lost(id, *peer as u8, liveness)
        });
        // A query has a timeout, after which it is retried.
        let waits = !turn.pending.is_empty() && waited < Duration::from_secs(2);
        if !waits || self.nodes[node].table().is_rejected(id) {
            match self.nodes[node].table().claim(id, turn.lock.is_some()) {
                Claim::Reject => return self.reject(node, turn),
                Claim::Activate => {
                    (turn.is_activating, turn.pending) = (true, Vec::new());
                    return self.run_code(node, turn);
                }
                Claim::Wait => {}
                Claim::Lock => {
                    turn.lock = self.try_lock(node, turn.key % SHARDS);
                    if turn.lock.is_none() && waited >= CLAIM_RESTART_TIMEOUT {
                        self.nodes[node].table().begin_claim(id);
                        turn.asked_at = self.now;
                    }
                }
                Claim::Query(peers, question) => {
                    (turn.round, turn.asked_at) = (turn.round + 1, self.now);
                    turn.pending = peers.into_iter().map(usize::from).collect();
                    for to in &turn.pending {
                        self.ask(node, &turn, *to, question);
                    }
                }
            }
        }
        self.schedule_local(node, POLL_INTERVAL, Local::Wake { task: turn.number });
        self.nodes[node].turns.push(turn);
    }

    fn ask(&mut self, node: usize, turn: &Turn, to: usize, question: Question) {
        let is_known = self.views[node][to].is_member;
        if !is_known && self.nodes[node].connected_from[to].is_none() {
            return;
        }
        let dial = if self.scenario == Scenario::Kill { 5 } else { self.rng.random_range(5..700) };
        let from = *self.nodes[node].connected_from[to].get_or_insert(self.now + dial);
        let task =
            Task { node, incarnation: self.nodes[node].record.incarnation, number: turn.number };
        let delay = from.saturating_sub(self.now) + self.delay();
        self.outcome.questions += 1;
        self.after(delay, Event::Question { to, task, round: turn.round, key: turn.key, question });
    }

    fn liveness(&self, node: usize, peer: usize, asked_at: u64) -> PeerLiveness {
        let gone = self.nodes[peer].ended_at.or(self.partitioned_since(node, peer));
        let is_connected = self.nodes[node].connected_from[peer].is_some() && gone.is_none();
        match gone {
            _ if !self.views[node][peer].is_member && !is_connected => PeerLiveness::NotMember,
            // Only an active connection can be detected as unresponsive.
            Some(since) if self.now >= since.max(asked_at) + self.detection_time() => {
                PeerLiveness::Unresponsive
            }
            _ => PeerLiveness::Alive,
        }
    }

    fn try_lock(&mut self, node: usize, shard: usize) -> Option<Arc<u64>> {
        let (incarnation, lock) = (self.nodes[node].record.incarnation, &mut self.locks[shard]);
        let has_expired =
            |end: fn((u64, u64)) -> u64| lock.expiries.is_some_and(|it| self.now >= end(it));
        let is_free = match &lock.holder {
            Some((id, of, grant))
                if (*id, *of) == (node, incarnation) && !has_expired(|expiries| expiries.0) =>
            {
                return Some(Arc::clone(grant));
            }
            Some((.., grant)) if lock.expiries.is_none() => Arc::strong_count(grant) == 1,
            Some(_) => has_expired(|expiries| expiries.1),
            None => true,
        };
        if !is_free || self.cut.as_ref().is_some_and(|(side, _)| side[node]) {
            return None;
        }
        lock.token += 1;
        let grant = Arc::new(lock.token);
        (lock.holder, lock.expiries) = (Some((node, incarnation, Arc::clone(&grant))), None);
        Some(grant)
    }

    fn holds(&self, key: usize, grant: Option<&Arc<u64>>) -> bool {
        let lock = &self.locks[key % SHARDS];
        let is_running = lock.expiries.is_none_or(|(lease, _)| self.now < lease);
        grant.is_none_or(|grant| **grant == lock.token && is_running)
    }

    fn run_code(&mut self, node: usize, mut turn: Turn) {
        self.code_begins(turn.key);
        if turn.is_activating {
            let version = self.rows[turn.key].version;
            turn.actor = Some(Actor { key: turn.key, version, lock: turn.lock.clone() });
            self.outcome.made += 1;
        }
        let is_slow = self.scenario != Scenario::Kill && self.rng.random_ratio(1, 50);
        let duration = self.rng.random_range(1..if is_slow { 800 } else { 30 });
        turn.runs_until = Some(self.now + duration);
        self.schedule_local(node, duration, Local::Wake { task: turn.number });
        self.nodes[node].turns.push(turn);
    }

    fn code_finished(&mut self, node: usize, mut turn: Turn) {
        let row = &mut self.rows[turn.key];
        row.running -= 1;
        if std::mem::take(&mut turn.is_activating) {
            return self.run_code(node, turn);
        }
        let (Some(call), Some(actor)) = (turn.call, &mut turn.actor) else {
            return self.reject(node, turn);
        };
        if actor.version != row.version {
            // The actor's version is stale, so it deactivates itself.
            self.outcome.refused_writes += 1;
            return self.reject(node, turn);
        }
        actor.version += 1;
        row.version = actor.version;
        self.outcome.calls += 1;
        self.reply(node, call, true);
        // Some calls are aborted just before they complete, which deactivates the actor.
        let actor = turn.actor.take().filter(|_| !self.rng.random_ratio(1, 30));
        let id = turn.id;
        drop(turn);
        self.finish(node, id, actor);
    }

    /// Finishes a `Turn` by rejecting its call, if any, and dropping its actor.
    fn reject(&mut self, node: usize, turn: Turn) {
        let Turn { id, call, .. } = { turn };
        call.inspect(|call| self.reply(node, *call, false));
        self.finish(node, id, None);
    }

    fn finish(&mut self, node: usize, id: u32, actor: Option<Actor>) {
        if let Some((Queued(call), actor)) = self.nodes[node].table().finish(id, actor) {
            self.nodes[node].queued.retain(|queued| !Arc::ptr_eq(queued, &call));
            self.take_turn(node, id, call.key, Some(*call), actor);
        }
    }
}
