//! A concurrency limit that lasts only while it raises goodput.
//!
//! The controller approaches the capacity from above, because a limit that is too high costs only
//! latency, while one that is too low costs goodput. It first paces calls until the hidden queue is
//! half empty, and verifies there that goodput has risen and that all calls wait alike. Only then
//! does it halve the limit for as long as latency falls too. If the workload changes, it returns to
//! the generous limit and verifies again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::capacity::Capacity;
use super::detector::Collapse;
use super::tally::Tally;
use super::{MAX_VARIATION, Outcome, Ticket, max_delay};

/// The number of calls in a round, unless the method is too slow for that.
const ROUND_CALLS: u32 = 32;
/// The number of rounds in which a new limit must prove its gain.
const TRIAL_ROUNDS: u32 = 8;
/// A limit is verified again after this many rounds, even if nothing seems to have changed.
const HOLD_ROUNDS: u32 = 128;
/// The limit is removed after this many rounds in a row in which it shed no call. Rounds with less
/// load count for more, so a load far below the capacity removes it within two rounds.
const QUIET_ROUNDS: u32 = 24;
/// The queue has drained when this many calls in a row complete with time to spare.
const DRAINED_STREAK: u32 = 3;
/// The first rounds of a trial, in which goodput may still be a little lower.
const DRAIN_ROUNDS: u32 = 4;
/// The weight that earlier rounds keep after each round.
const DECAY: f64 = 0.9;
/// While load is shed, a call of the heaviest flow waits for at most this many times the latency,
/// and the queue's capacity is the limit plus the headroom.
const MAX_WAIT_FACTOR: u32 = 9;
const QUEUE_HEADROOM: usize = 16;
/// The longest wait for the work of lost calls to drain, as a multiple of the patience.
const MAX_DRAIN: f64 = 32.0;

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Paces calls below the capacity until some get through with time to spare, as in BBR.
    Drain { until: Duration, next_start: Duration, streak: u32 },
    /// Keeps the latency at about half of the patience.
    Verify,
    /// Tests whether half the limit lowers this latency.
    Descend { latency: Duration },
    /// Keeps the limit at about twice the number of calls in service.
    Hold { rounds: u32 },
}

#[derive(Clone, Copy, Debug, Default)]
struct Round {
    started: Duration,
    arrived: u32,
    queued: u32,
    /// When the first call had to queue.
    full_since: Option<Duration>,
    /// The calls that ended in the round, and those of them that started at its full limit.
    ended: Tally,
    sample: Tally,
}

#[derive(Debug)]
pub(super) struct Controller {
    limit: f64,
    /// The start times of the calls that count against the limit, by number.
    slots: BTreeMap<u64, Duration>,
    phase: Phase,
    round: Round,
    /// Zero while the baseline is measured, and then the age of the trial.
    rounds: u32,
    quiet_rounds: u32,
    patience: Duration,
    capacity: Capacity,
    /// The latency of the last round.
    latency: Duration,
    /// The last calls that started without the limit.
    baseline: Tally,
    /// Earlier such calls.
    plateau: Tally,
    /// The share of calls that bypass the hidden queue.
    bypass: f64,
    /// Decaying sums of the calls that completed, and that would have without the limit.
    completed: f64,
    expected: f64,
    is_confirmed: bool,
    /// Whether no call has completed for a whole round of draining, so there is nothing to lose.
    is_stuck: bool,
}

impl Controller {
    pub(super) fn new(now: Duration, collapse: Collapse, capacity: Capacity) -> Self {
        let baseline = collapse.baseline;
        let patience = baseline.patience();
        // The work of lost calls may still be queued, as in a channel.
        let backlog = (3.0 * baseline.rate(baseline.started) / capacity.rate).min(MAX_DRAIN);
        let until = now + patience.mul_f64(2.0 + backlog);
        Self {
            limit: capacity.rate * patience.as_secs_f64() / 2.0,
            slots: BTreeMap::new(),
            phase: Phase::Drain { until, next_start: now, streak: 0 },
            round: Round { started: now, ..Round::default() },
            rounds: 0,
            quiet_rounds: 0,
            patience,
            capacity,
            latency: patience / 2,
            baseline: Tally::default(),
            plateau: collapse.plateau,
            bypass: baseline.share(baseline.prompt),
            completed: 0.0,
            expected: 0.0,
            is_confirmed: false,
            is_stuck: false,
        }
    }

    pub(super) fn limit(&self) -> usize {
        (self.limit.round() as usize).max(1)
    }

    pub(super) fn patience(&self) -> Duration {
        self.patience
    }

    pub(super) fn latency(&self) -> Duration {
        self.latency
    }

    pub(super) fn baseline(&self) -> &Tally {
        &self.baseline
    }

    /// Whether the limit has proven its gain, and may therefore shed load.
    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// The capacity of the queue, and how long its calls may wait. The descent causes a backlog
    /// even without overload, and rejecting those calls would start a retry storm.
    pub(super) fn queue_bounds(&self) -> (usize, Duration) {
        match self.phase {
            _ if !self.is_confirmed => (usize::MAX, Duration::MAX),
            Phase::Descend { .. } | Phase::Hold { rounds: ..2 } => (usize::MAX, self.patience),
            _ => (self.limit() + QUEUE_HEADROOM, self.latency * MAX_WAIT_FACTOR),
        }
    }

    pub(super) fn may_start(&self, now: Duration) -> bool {
        match self.phase {
            Phase::Drain { next_start, .. } => now >= next_start,
            _ => self.slots.len() < self.limit(),
        }
    }

    /// After how long a queued call starts regardless of the limit. This bounds the harm if the
    /// overload is already over. If it is not, the call expires in the hidden queue, behind newer
    /// calls.
    pub(super) fn max_delay(&self, timeout: Duration) -> Option<Duration> {
        let is_bounded = matches!(self.phase, Phase::Drain { .. }) && !self.is_stuck;
        is_bounded.then(|| max_delay(timeout, self.patience))
    }

    pub(super) fn arrived(&mut self, now: Duration, must_wait: bool) {
        self.round.full_since = self.round.full_since.or(must_wait.then_some(now));
        self.round.arrived = self.round.arrived.saturating_add(1);
        self.round.queued = self.round.queued.saturating_add(must_wait.into());
    }

    pub(super) fn note_shed(&mut self) {
        self.quiet_rounds = 0;
    }

    pub(super) fn started(&mut self, ticket: Ticket) {
        if !self.may_start(ticket.started) {
            return;
        }
        self.slots.insert(ticket.number, ticket.started);
        if let Phase::Drain { next_start, .. } = &mut self.phase {
            let rate = self.capacity.rate / if self.is_stuck { 4.0 } else { 2.0 };
            let earliest = ticket.started.saturating_sub(self.patience / 8);
            *next_start = earliest.max(*next_start) + Duration::from_secs_f64(1.0 / rate);
        }
    }

    pub(super) fn ended(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        let took = now.saturating_sub(ticket.started);
        let had_slot = self.slots.remove(&ticket.number).is_some();
        if self.rounds == 0 && ticket.started < self.round.started {
            // This call was ahead in the queue, so it shows what happens without the limit.
            self.baseline.add(outcome, took, self.patience);
        }
        self.round.ended.add(outcome, took, self.patience);
        if self.round.full_since.is_some_and(|since| ticket.started >= since) {
            self.round.sample.add(outcome, took, self.patience / 4);
        }
        if let Phase::Drain { streak, .. } = &mut self.phase {
            let has_time_left = outcome == Outcome::Completed
                && took < self.patience * 3 / 4
                && (self.round.ended.late() > 0 || self.round.ended.lost == 0);
            *streak = if has_time_left {
                *streak + 1
            } else {
                streak.saturating_sub((had_slot || self.rounds == 0).into())
            };
        }
    }

    /// Advances the time. Returns false if the limit must be removed.
    pub(super) fn tick(&mut self, now: Duration) -> bool {
        let parked_after = (self.latency * 4).clamp(self.patience / 8, self.patience);
        while self.slots.first_key_value().is_some_and(|(_, at)| now >= *at + parked_after) {
            self.slots.pop_first();
        }
        self.round.ended.span = now.saturating_sub(self.round.started);
        let was_idle = self.round.ended.span > self.patience * 4;
        if was_idle || self.is_bypassed() {
            return false;
        }
        if !self.is_confirmed && self.rounds > 0 {
            let (completed, expected) = self.totals(&self.round);
            // The margin covers the noise of both counts.
            self.is_confirmed = completed > expected + 3.0 * self.capacity.noise(expected) + 8.0;
        }
        if !self.is_round_over() {
            return true;
        }
        let round = std::mem::replace(&mut self.round, Round { started: now, ..Round::default() });
        if let Phase::Drain { until, streak, .. } = self.phase {
            return self.drain(&round, streak >= DRAINED_STREAK) && now < until;
        }
        let Tally { completed, prompt, lost, .. } = round.ended;
        if self.is_confirmed && self.rounds > 2 && lost > completed * 2 && prompt == 0 {
            // The queue is full again, perhaps with the calls of a node that has no limit yet.
            self.phase =
                Phase::Drain { until: now + self.patience * 4, next_start: now, streak: 0 };
            self.limit = self.capacity.rate * self.patience.as_secs_f64() / 2.0;
            self.latency = self.patience / 2;
            return self.has_gain(&round);
        }
        self.has_gain(&round) && self.is_needed(&round) && self.adjust(&round)
    }

    /// Whether calls are prompt, although the queue has not drained yet.
    fn is_bypassed(&self) -> bool {
        let calls = self.round.ended;
        let noise = if self.is_stuck { 0 } else { 2 + calls.count() / 12 };
        matches!(self.phase, Phase::Drain { .. })
            && calls.lost > 0
            && calls.prompt > calls.late() + noise
    }

    fn is_round_over(&self) -> bool {
        let Round { ended: Tally { span, .. }, sample, .. } = self.round;
        let is_sampled = sample.completed >= ROUND_CALLS && span >= sample.latency() * 2;
        span >= self.patience
            || match self.phase {
                Phase::Drain { streak, .. } => {
                    streak >= DRAINED_STREAK
                        || (self.rounds > 0 && !self.is_stuck && span >= self.patience / 2)
                }
                Phase::Descend { .. } => is_sampled && span >= self.patience / 32,
                Phase::Verify | Phase::Hold { .. } => is_sampled && span >= self.patience / 2,
            }
    }

    /// Ends a round of draining. Returns false if there is no collapse, or pacing does not cure it.
    fn drain(&mut self, round: &Round, is_drained: bool) -> bool {
        let calls = round.ended;
        let is_dead = calls.completed == 0 && self.bypass == 0.0;
        self.is_stuck = is_dead && calls.rate(round.arrived) > 0.75 * self.capacity.rate;
        if self.rounds == 0 {
            self.rounds = 1;
            self.baseline.span = calls.span;
            // The plateau is a biased sample if bad luck or a stall in it has led to the limit.
            let is_typical = self.plateau.goodput() * 1.4 > self.baseline.goodput();
            if is_typical && self.plateau.span > self.patience {
                self.baseline += self.plateau;
            }
            if !self.capacity.exceeds(&self.baseline, 2.0) {
                return false;
            }
        } else {
            let is_draining = self.has_gain(round) && calls.late() > 0;
            let has_nothing_to_lose = is_dead && self.expected <= self.completed + 2.0;
            if !(is_drained || is_draining || has_nothing_to_lose) {
                return false;
            }
        }
        if is_drained {
            self.phase = Phase::Verify;
            self.rounds = 2;
        }
        true
    }

    /// The calls that completed, and that would have without the limit, up to this round.
    fn totals(&self, round: &Round) -> (f64, f64) {
        let arrived = f64::from(round.arrived);
        // More load would raise the goodput of the calls that bypass the queue, but not of others.
        let late = self.baseline.rate(self.baseline.late()) * round.ended.span.as_secs_f64();
        let expected = late.min(arrived) + self.bypass * arrived;
        (
            self.completed * DECAY + f64::from(round.ended.completed),
            self.expected * DECAY + expected,
        )
    }

    /// Whether goodput is higher than without the limit, or may yet turn out to be.
    fn has_gain(&mut self, round: &Round) -> bool {
        (self.completed, self.expected) = self.totals(round);
        self.rounds = self.rounds.saturating_add(u32::from(self.completed > 0.0));
        if self.is_confirmed {
            return self.completed > self.expected;
        }
        // The calls that were delayed during the drain still waste capacity for a while.
        let tolerance = if self.rounds <= DRAIN_ROUNDS { 0.8 } else { 1.0 };
        self.completed > tolerance * self.expected && self.rounds <= TRIAL_ROUNDS
    }

    fn is_needed(&mut self, round: &Round) -> bool {
        let is_calm = round.ended.rate(round.arrived) < 0.7 * self.capacity.rate
            && round.queued <= round.arrived / 4;
        let is_unused = round.queued == 0 && self.latency < self.patience / 4;
        self.quiet_rounds += if is_calm {
            QUIET_ROUNDS / 2
        } else if is_unused {
            3
        } else {
            1
        };
        self.quiet_rounds < QUIET_ROUNDS
    }

    /// Sets the limit of the next round. Returns false if the calls do not share one queue.
    fn adjust(&mut self, round: &Round) -> bool {
        let Round { ended, sample, .. } = *round;
        self.latency = if sample.completed > 0 { sample.latency() } else { ended.latency() };
        let fill = self.latency.div_duration_f64(self.patience);
        let is_binding = round.queued > round.arrived / 2;
        let descend = Phase::Descend { latency: self.latency };
        let generous = (0.5 / fill).min(64.0);
        let (factor, phase) = match self.phase {
            _ if ended.completed == 0 || sample.lost > sample.completed * 2 + 4 => return false,
            Phase::Drain { .. } | Phase::Verify => {
                if fill > 0.25 && sample.variation() > MAX_VARIATION {
                    return false;
                }
                self.capacity.rate = self.capacity.rate.max(ended.goodput() * 0.85);
                if !is_binding || (sample.completed == 0 && fill < 0.3) {
                    return true;
                }
                if fill < 0.3 {
                    (generous, Phase::Verify)
                } else {
                    self.capacity.update(ended.goodput());
                    self.bypass = (self.bypass + sample.share(sample.prompt)) / 2.0;
                    // The descent costs some goodput, which the limit must have earned.
                    let cost = 0.7 * ended.goodput() * self.patience.as_secs_f64();
                    let can_pay = self.is_confirmed && self.completed - self.expected > cost;
                    if can_pay && ended.rate(round.arrived) > self.capacity.rate {
                        (0.5, descend)
                    } else {
                        (generous.max(0.8), Phase::Verify)
                    }
                }
            }
            Phase::Descend { latency }
                if ended.goodput() > 0.7 * self.capacity.rate
                    && self.latency < latency * 3 / 4
                    && self.limit() > 1 =>
            {
                (0.5, descend)
            }
            Phase::Descend { .. } if fill > 0.3 => (generous.powi(2) * 2.0, Phase::Verify),
            Phase::Descend { .. } => {
                let in_service = self.capacity.rate * self.latency.as_secs_f64();
                ((2.0 * in_service / self.limit).max(3.0), Phase::Hold { rounds: 0 })
            }
            Phase::Hold { rounds } => {
                let has_changed = !(0.65..1.5).contains(&(ended.goodput() / self.capacity.rate));
                if is_binding && (has_changed || fill > 0.65 || rounds >= HOLD_ROUNDS) {
                    self.capacity.update(ended.goodput());
                    (generous, Phase::Verify)
                } else {
                    (1.0, Phase::Hold { rounds: rounds.saturating_add(1) })
                }
            }
        };
        // With less than a few calls per round, the next round would measure nothing.
        self.limit = (self.limit * factor).max(1.0).max(4.0 * fill.min(1.0));
        self.phase = phase;
        true
    }
}
