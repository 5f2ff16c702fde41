//! Sizes the limit as BBR sizes its window: capacity times a target latency.
//!
//! A limit that is too high costs only latency, while a limit that is too low costs goodput. So the
//! target starts high, and the controller sheds load and lowers the target only with credit from
//! its [budget](super::budget).
//!
//! Invariants:
//! - Calls start at a minimum rate, however many are in flight.
//! - The limit is removed as soon as its budget is exhausted, or its [lease](super::lease) ends.
//! - A limit rejects calls whether or not the hidden queue still exists, so its rejections prove
//!   nothing. It is raised every few timeouts, and stays low only if that does not raise goodput.
//!   Where the latency is too high for that, the limit must pass a [check](super::queue_check).
//!
//! Replicas may share the hidden queue, and one that removes its limit fills that queue for all. So
//! a small share of the capacity ends only a trial.

use std::time::Duration;

use super::budget::{Budget, Round};
use super::capacity::Capacity;
use super::detector::Collapse;
use super::lease::Lease;
use super::limit::Limit;
use super::queue_check::QueueCheck;
use super::stats::CallStats;
use super::window::Window;
use super::{Outcome, Ticket, is_exempt};

/// The highest target latency, as a share of the timeout.
pub(super) const MAX_TARGET: f64 = 0.6;
/// The limit grows with each call that is faster than this share of the timeout.
const SLOW_START_BELOW: f64 = 0.4;
/// A call has not queued if it takes at most this multiple of the latency without a queue.
const UNQUEUED_LATENCY: f64 = 1.2;
/// The lowest target latency, as a multiple of the latency without a queue.
pub(super) const CRUISE_GAIN: f64 = 2.5;
/// A headroom probe multiplies the limit by this gain for one round, after so many timeouts. It has
/// found headroom if goodput rises by the given factor.
const HEADROOM_GAIN: f64 = 2.0;
const HEADROOM_INTERVAL: u32 = 3;
const MIN_HEADROOM: f64 = 1.35;
/// Slower methods do not cruise, because a headroom probe could hardly raise their limit.
const MAX_CRUISE_LATENCY: f64 = 1.0 / 6.0;
/// The credit that load shedding and a latency probe require, in full queues.
const SHEDDING_CREDIT: f64 = 0.3;
const PROBE_CREDIT: f64 = 1.5;
/// The lifetime of the estimates, as a multiple of the timeout.
const MAX_CRUISE: u32 = 64;
/// The number of calls in a round and in a latency probe, unless the method is too slow for that.
const ROUND_CALLS: f64 = 32.0;
const PROBE_CALLS: u32 = 6;
/// With fewer calls per timeout, a gain cannot be measured. Also the lowest capacity estimate.
const MIN_ROUND_CALLS: f64 = 5.0;

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Waits for the `backlog` of calls that started without the limit.
    Drain { backlog: usize, control_group: CallStats },
    /// Keeps the hidden queue long, so that goodput equals the capacity.
    ProbeCapacity,
    /// Briefly empties the hidden queue, and measures the latency without it.
    ProbeLatency { drained_at: Option<Duration>, sample: CallStats },
    /// Keeps the hidden queue short.
    Cruise { until: Duration, probe_at: Duration },
    /// Interrupts the cruise, whose last round had this `goodput`, with a higher limit.
    ProbeHeadroom { until: Duration, goodput: f64 },
}

impl Phase {
    fn probe_latency() -> Self {
        Self::ProbeLatency { drained_at: None, sample: CallStats::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    /// No gain has been measured yet.
    Trial,
    /// Excess calls stay queued, so they succeed if the overload ends in time.
    Queueing,
    /// Excess calls are rejected early.
    Shedding,
}

#[derive(Debug)]
pub(super) struct Controller {
    phase: Phase,
    mode: Mode,
    round: Round,
    window: Window,
    budget: Budget,
    lease: Lease,
    queue_check: QueueCheck,
    /// The effective timeout.
    timeout: Duration,
    capacity: Capacity,
    min_latency: Duration,
    /// A moving average.
    latency: Duration,
    unlimited_goodput: f64,
    /// When a call may start even if the window is full.
    next_paced_start: Duration,
    last_completion: Duration,
    is_retry: bool,
}

impl Controller {
    pub(super) fn new(
        now: Duration,
        collapse: Collapse,
        capacity: Capacity,
        backlog: usize,
        is_retry: bool,
    ) -> Self {
        let recent = collapse.recent;
        let timeout = recent.effective_timeout();
        Self {
            phase: Phase::Drain { backlog, control_group: CallStats::default() },
            mode: Mode::Trial,
            round: Round { started_at: now, ..Round::default() },
            window: Window::default(),
            budget: Budget::default(),
            lease: Lease::new(now, timeout, recent.rate(recent.started) / capacity.rate),
            queue_check: QueueCheck::default(),
            timeout,
            capacity,
            min_latency: collapse.min_latency,
            latency: timeout / 2,
            unlimited_goodput: recent.goodput(),
            next_paced_start: now,
            last_completion: now,
            is_retry,
        }
    }

    fn is_stalled(&self, now: Duration) -> bool {
        now > self.last_completion + self.timeout * 3 / 2
    }

    /// The inverse of the minimum rate. That rate follows the goodput without the limit, so the
    /// more a method has to lose, the more gently its queue is drained.
    fn pacing_interval(&self, now: Duration) -> Duration {
        let capacity = self.capacity.rate;
        let rate = if self.is_stalled(now) || matches!(self.phase, Phase::ProbeLatency { .. }) {
            capacity / 4.0
        } else {
            self.unlimited_goodput.clamp(0.5 * capacity, 0.8 * capacity)
        };
        Duration::from_secs_f64(1.0 / rate)
    }

    /// Raises the limit after a call that met no long queue, because then the full window is itself
    /// the bottleneck.
    fn slow_start(&mut self, elapsed: Duration) {
        let share = elapsed.div_duration_f64(self.timeout);
        let has_queued = elapsed > self.min_latency.mul_f64(UNQUEUED_LATENCY);
        if share < if has_queued { SLOW_START_BELOW } else { MAX_TARGET } {
            // Slower calls add less than a slot, so that a queue would still fit into the timeout.
            let slots = (2.0 * SLOW_START_BELOW / share - 1.0).min(1.0);
            self.capacity.rate += slots / (MAX_TARGET * self.timeout.as_secs_f64());
        }
    }

    fn sample_latency(&mut self, now: Duration, completed: Ticket) {
        let is_drained = self.window.len() < self.limit()
            || self.window.oldest_age(now) < now - self.round.started_at;
        let Phase::ProbeLatency { drained_at, sample } = &mut self.phase else { return };
        match *drained_at {
            None if is_drained => *drained_at = Some(now),
            // Paced calls would keep the window from emptying.
            None => self.next_paced_start = now + self.pacing_interval(now),
            Some(at) if completed.started >= at => {
                sample.add(Outcome::Completed, now - completed.started, self.timeout);
                sample.span = now - at;
            }
            Some(_) => {}
        }
    }

    fn is_round_over(&self) -> bool {
        let span = self.round.calls.span;
        match self.phase {
            Phase::Drain { backlog, .. } => span >= self.timeout || backlog == 0,
            // The first calls to complete are the fastest, so a short sample is biased.
            Phase::ProbeLatency { sample, .. } => {
                span >= self.timeout * 3 / 2
                    || (sample.completed >= PROBE_CALLS && sample.span >= sample.latency() * 3)
            }
            // Goodput follows the limit only after one latency.
            Phase::ProbeHeadroom { .. } if span < (self.latency * 4).min(self.timeout * 3 / 2) => {
                false
            }
            Phase::ProbeCapacity | Phase::Cruise { .. } | Phase::ProbeHeadroom { .. } => {
                span >= self.timeout
                    || (span >= self.timeout / 2 && self.capacity.calls_in(span) >= ROUND_CALLS)
            }
        }
    }

    /// Returns false if a trial's capacity is no higher than the baseline, or too low to measure.
    fn advance_phase(&mut self, now: Duration, round: &Round) -> bool {
        let is_steady = (0.7..1.4).contains(&(round.calls.goodput() / self.capacity.rate));
        match self.phase {
            Phase::Drain { mut control_group, .. } => {
                control_group.span = round.calls.span;
                self.budget.baseline = control_group;
                self.unlimited_goodput = control_group.goodput();
                self.phase = Phase::ProbeCapacity;
                // A collapse that recurs after a failed trial needs less further evidence.
                return self
                    .capacity
                    .exceeds(&control_group, if self.is_retry { 1.0 } else { 2.0 });
            }
            Phase::ProbeCapacity => {
                if round.calls.completed > 0 {
                    self.lease.has_recovered = true;
                    self.update_capacity(round);
                }
                if !self.is_trial() {
                    self.spend_credit(round, is_steady);
                } else if self.capacity.rate < self.unlimited_goodput {
                    return false;
                }
            }
            // The latency did not fall, perhaps because other nodes fill the same queue.
            Phase::ProbeLatency { sample, .. } if sample.completed == 0 => {
                self.min_latency = self.latency;
                self.phase = Phase::ProbeCapacity;
            }
            Phase::ProbeLatency { sample, .. } => {
                let may_fall = sample.latency() < self.min_latency * 2 / 3 && self.limit() > 1;
                self.min_latency = sample.latency();
                self.phase = if may_fall {
                    Phase::probe_latency()
                } else if self.min_latency > self.timeout.mul_f64(MAX_CRUISE_LATENCY) {
                    Phase::ProbeCapacity
                } else {
                    self.cruise(now, now + self.timeout * MAX_CRUISE)
                };
            }
            Phase::Cruise { until, probe_at }
                if !round.is_saturated() || (is_steady && now < until) =>
            {
                self.mode = Mode::Shedding;
                if now >= probe_at && round.dropped > 0 {
                    self.phase = Phase::ProbeHeadroom { until, goodput: round.calls.goodput() };
                }
            }
            Phase::ProbeHeadroom { until, goodput }
                if round.is_saturated() && round.calls.goodput() < MIN_HEADROOM * goodput =>
            {
                self.phase = self.cruise(now, until);
            }
            // The estimates are out of date, and so is most of the credit.
            Phase::Cruise { .. } | Phase::ProbeHeadroom { .. } => {
                self.capacity.update(round.calls.goodput());
                self.budget.credit /= 4.0;
                self.mode = Mode::Queueing;
                self.phase = Phase::ProbeCapacity;
            }
        }
        let min_rate = MIN_ROUND_CALLS / self.timeout.as_secs_f64();
        let is_measurable = self.capacity.rate >= min_rate;
        self.capacity.rate = self.capacity.rate.max(min_rate);
        is_measurable || !self.is_trial()
    }

    fn cruise(&self, now: Duration, until: Duration) -> Phase {
        Phase::Cruise { until, probe_at: now + self.timeout * HEADROOM_INTERVAL }
    }

    fn update_capacity(&mut self, round: &Round) {
        let goodput = round.calls.goodput();
        if round.is_saturated() || goodput > self.capacity.rate {
            self.capacity.update(goodput.max(self.capacity.rate / 2.0));
        }
    }

    /// Sheds load or probes the latency, if the credit covers the calls that this puts at risk.
    fn spend_credit(&mut self, round: &Round, is_steady: bool) {
        let credit = self.budget.credit / self.capacity.calls_in(self.timeout);
        let may_shed = is_steady && round.load() > self.capacity.rate && credit > SHEDDING_CREDIT;
        let is_probe_useful =
            round.dropped > 0 && self.min_latency < self.timeout.mul_f64(MAX_CRUISE_LATENCY);
        // A probe causes a backlog, and rejecting those calls would start a retry storm.
        self.mode = Mode::Queueing;
        if may_shed && is_probe_useful && round.is_healthy() && credit > PROBE_CREDIT {
            self.phase = Phase::probe_latency();
        } else if may_shed {
            self.mode = Mode::Shedding;
        }
    }
}

impl Limit for Controller {
    fn limit(&self) -> usize {
        let share = if self.queue_check.lowers_limit { MAX_TARGET / 2.0 } else { MAX_TARGET };
        let max_target = self.timeout.mul_f64(share);
        let (target, min_limit) = match self.phase {
            Phase::Drain { .. } | Phase::ProbeCapacity => (max_target, 3),
            Phase::ProbeLatency { .. } => (self.min_latency / 2, 1),
            Phase::Cruise { .. } => (self.min_latency.mul_f64(CRUISE_GAIN).min(max_target), 3),
            Phase::ProbeHeadroom { .. } => {
                (self.min_latency.mul_f64(CRUISE_GAIN * HEADROOM_GAIN).min(max_target * 5 / 4), 6)
            }
        };
        (self.capacity.calls_in(target).round() as usize).max(min_limit)
    }

    fn effective_timeout(&self) -> Duration {
        self.timeout
    }

    fn latency(&self) -> Duration {
        self.latency
    }

    fn baseline(&self) -> &CallStats {
        &self.budget.baseline
    }

    fn is_trial(&self) -> bool {
        self.mode == Mode::Trial
    }

    fn is_shedding(&self) -> bool {
        self.mode == Mode::Shedding
    }

    fn may_start(&self, now: Duration) -> bool {
        let backlog = if let Phase::Drain { backlog, .. } = self.phase { backlog } else { 0 };
        let has_slot = !self.is_stalled(now) && backlog + self.window.len() < self.limit();
        has_slot || now >= self.next_paced_start
    }

    fn exempts(&self, timeout: Duration) -> bool {
        self.is_trial() && is_exempt(timeout, self.timeout)
    }

    fn on_arrival(&mut self, must_wait: bool) {
        self.round.add_arrival(must_wait);
    }

    fn on_drop(&mut self) {
        self.round.dropped = self.round.dropped.saturating_add(1);
    }

    fn on_start(&mut self, ticket: Ticket) {
        let now = ticket.started;
        self.round.calls.started = self.round.calls.started.saturating_add(1);
        if self.may_start(now) {
            self.window.insert(ticket);
            // A small burst makes up for gaps between arrivals.
            let due = self.next_paced_start.clamp(now.saturating_sub(self.timeout / 16), now);
            self.next_paced_start = due + self.pacing_interval(now);
        }
    }

    fn on_end(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        let elapsed = now.saturating_sub(ticket.started);
        let has_bypassed = match &mut self.phase {
            Phase::Drain { backlog, control_group } if ticket.started <= self.round.started_at => {
                *backlog = backlog.saturating_sub(1);
                control_group.add(outcome, elapsed, self.timeout);
                return self.window.remove(ticket);
            }
            _ if elapsed > self.timeout * 6 / 5 => true,
            Phase::Drain { .. } => elapsed < self.timeout / 2,
            _ => self.window.oldest_age(now) > (elapsed * 4).max(self.timeout / 4),
        };
        self.window.remove(ticket);
        self.round.add_end(outcome, elapsed, self.timeout);
        if outcome != Outcome::Completed {
            return;
        }
        self.window.release_overtaken(ticket);
        self.last_completion = now;
        self.latency = (self.latency * 7 + elapsed) / 8;
        self.round.bypassed = self.round.bypassed.saturating_add(has_bypassed.into());
        if matches!(self.phase, Phase::ProbeCapacity)
            && self.round.is_saturated()
            && !self.queue_check.has_shortened_queue(now)
        {
            self.slow_start(elapsed);
        }
        self.sample_latency(now, ticket);
    }

    fn tick(&mut self, now: Duration) -> bool {
        let parked_after = (self.latency * 4).clamp(self.timeout / 8, self.timeout);
        self.window.release_older_than(now, parked_after);
        self.round.calls.span = now.saturating_sub(self.round.started_at);
        let full_queue = self.capacity.calls_in(self.timeout);
        if self.lease.has_ended(now, &self.round, self.is_trial())
            || self.budget.is_exhausted(&self.round, full_queue)
        {
            return false;
        }
        if self.is_trial() && self.budget.has_significant_gain(&self.round, self.capacity) {
            self.mode = Mode::Queueing;
        }
        if !self.is_round_over() {
            return true;
        }
        let round = std::mem::take(&mut self.round);
        self.round.started_at = now;
        self.budget.settle(&round, full_queue);
        self.lease.update(now, &round, self.is_trial());
        // Goodput under a lowered limit says nothing about the capacity.
        let is_paused = self.queue_check.lowers_limit && matches!(self.phase, Phase::ProbeCapacity);
        self.queue_check.update(now, &round, self.timeout, self.is_trial());
        self.lease.controls_queue(&round)
            && !self.queue_check.has_failed()
            && (is_paused || self.advance_phase(now, &round))
    }
}
