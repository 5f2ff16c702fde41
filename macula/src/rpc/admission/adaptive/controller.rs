//! Gradient controller: sets the concurrency limit of an overloaded method.
//!
//! The controller works in rounds. A round samples the first calls to start under the current
//! limit, and waits for all of them to finish, because using only the first completions would bias
//! the sample towards fast calls. By Little's law, `concurrency × unloaded latency / latency` of
//! these calls were in service, and the rest were queued inside the handlers. The next limit is a
//! multiple of that number.
//!
//! Like Envoy's gradient controller and brpc's automatic limiter, it measures the unloaded latency
//! by briefly lowering the limit. Unlike them, it starts with a trial limit, and removes that limit
//! if lower concurrency does not make calls faster.

use std::time::Duration;

use super::detector::Trial;
use super::{Outcome, Tally, Ticket};

/// Ratio of the limit to the number of calls in service. The excess keeps the bottleneck busy.
/// Latency grows by the same ratio.
const GAIN: f64 = 1.75;
/// A trial succeeds if it lowers the latency below this fraction of its previous value.
const REQUIRED_SPEEDUP: f64 = 0.85;
/// Target and minimum sample size of a round. The minimum applies if calls start too slowly.
const ROUND_CALLS: u32 = 48;
const MIN_ROUND_CALLS: u32 = 4;
/// Initial and maximum number of rounds between probes. The interval grows by doubling.
const MIN_PROBE_INTERVAL: u32 = 2;
const MAX_PROBE_INTERVAL: u32 = 64;
/// A first trial is abandoned after this many rounds without a successful call. A stalled
/// dependency needs time to recover, but handlers that wait for each other stay deadlocked until
/// the limit is removed.
const STALL_ROUNDS: u32 = 6;
/// This many starved rounds count as one stalled round, because the work of cancelled calls, such
/// as a `spawn_blocking` closure, has to drain first.
const STARVED_ROUNDS_PER_STALL: u32 = 8;

/// While load is shed, the queue capacity is the limit plus this headroom.
const QUEUE_HEADROOM: usize = 16;
/// The queue capacity is multiplied by this factor during a probe, and for a few rounds after it.
const PROBE_QUEUE_FACTOR: usize = 6;
const PROBE_RECOVERY_ROUNDS: u32 = 3;

/// The limit is removed once no call has been shed for this many timeout periods.
const QUIET_TIMEOUTS: u32 = 6;

/// Why the limit is removed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    /// Calls are slow regardless of the limit.
    NotOverloaded,
    /// No call succeeded under the limit either.
    Inconclusive,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Tests whether the limit helps. `stalled_rounds` counts the rounds in which no call
    /// succeeded: a starved round adds 1, and any other adds `STARVED_ROUNDS_PER_STALL`.
    Trial { stalled_rounds: u32 },
    /// Measures the unloaded latency at a limit below the capacity.
    Probe,
    /// Tracks the capacity. Counts the rounds since the last probe.
    Steady { rounds: u32 },
}

#[derive(Debug, Default)]
struct Round {
    number: u64,
    /// The start of the first sampled call.
    started: Duration,
    sampled: u32,
    pending: u32,
    is_full: bool,
    calls: Tally,
    /// Sum, over the tallied calls, of the number of calls in flight when each started.
    concurrency: usize,
}

#[derive(Debug)]
pub(super) struct Controller {
    limit: usize,
    phase: Phase,
    round: Round,
    trial: Trial,
    /// `None` until a trial has succeeded.
    unloaded_latency: Option<Duration>,
    /// Whether `unloaded_latency` was measured at a safe limit. Until then it is an upper bound.
    is_probed: bool,
    /// When the trial succeeded.
    confirmed: Duration,
    /// Whether a round has saturated the bottleneck.
    is_saturated: bool,
    probe_interval: u32,
    /// The highest estimate of the capacity since the last probe, in concurrent calls.
    peak_capacity: f64,
    last_shed: Duration,
}

impl Controller {
    /// Starts a trial, numbering its rounds from `round`.
    pub(super) fn new(now: Duration, trial: Trial, round: u64) -> Self {
        Self {
            limit: trial.limit,
            phase: Phase::Trial { stalled_rounds: 0 },
            round: Round { number: round, ..Round::default() },
            trial,
            unloaded_latency: None,
            is_probed: false,
            confirmed: now,
            is_saturated: false,
            probe_interval: MIN_PROBE_INTERVAL,
            peak_capacity: 0.0,
            last_shed: now,
        }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn round(&self) -> u64 {
        self.round.number
    }

    /// The latency of the method without a queue. `None` during a trial.
    pub(super) fn unloaded_latency(&self) -> Option<Duration> {
        self.unloaded_latency
    }

    /// Whether the method is known to be at its capacity, so that the excess should be rejected.
    pub(super) fn sheds_load(&self) -> bool {
        self.is_saturated
    }

    /// The number of calls that may wait. A probe causes a backlog even below capacity, and
    /// rejecting those calls would start a retry storm.
    pub(super) fn queue_capacity(&self) -> usize {
        let short = self.limit + QUEUE_HEADROOM;
        match self.phase {
            _ if !self.sheds_load() => usize::MAX,
            Phase::Steady { rounds } if rounds > PROBE_RECOVERY_ROUNDS => short,
            _ => short * PROBE_QUEUE_FACTOR,
        }
    }

    pub(super) fn note_shed(&mut self, now: Duration) {
        self.last_shed = now;
    }

    /// Whether the overload is over.
    pub(super) fn is_obsolete(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_shed) > self.trial.timeout * QUIET_TIMEOUTS
    }

    /// Adds a starting call to the round's sample, and returns the round number, or `None` if the
    /// sample is full.
    pub(super) fn sample(&mut self, now: Duration) -> Option<u64> {
        let round = &mut self.round;
        if round.is_full {
            return None;
        }
        if round.sampled == 0 {
            round.started = now;
        }
        round.sampled += 1;
        round.pending += 1;
        Some(round.number).inspect(|_| self.close_if_full(now))
    }

    /// Closes the sample once it is large enough. Sampling has a minimum duration, which matters
    /// for fast methods, and a maximum duration, which matters for slow ones.
    fn close_if_full(&mut self, now: Duration) {
        let Self { round, trial, .. } = self;
        let elapsed = now.saturating_sub(round.started);
        round.is_full |= (round.sampled >= ROUND_CALLS && elapsed >= trial.timeout / 100)
            || (round.sampled >= MIN_ROUND_CALLS && elapsed >= trial.timeout / 2);
    }

    /// Records the end of a call.
    pub(super) fn ended(
        &mut self,
        now: Duration,
        ticket: Ticket,
        outcome: Outcome,
    ) -> Option<Verdict> {
        if ticket.round == Some(self.round.number) {
            self.close_if_full(now);
            let round = &mut self.round;
            round.pending -= 1;
            round.calls.add(outcome, now.saturating_sub(ticket.started));
            if outcome != Outcome::Cancelled {
                round.concurrency += ticket.concurrency;
            }
        }
        let round = &mut self.round;
        // A call that is starved, or that has extended its deadline, must not hold up the round.
        let is_overdue =
            now.saturating_sub(round.started) > 2 * self.trial.timeout.max(ticket.timeout);
        if !round.is_full || (round.pending > 0 && !is_overdue) {
            return None;
        }
        let next = Round { number: round.number + 1, ..Round::default() };
        let Round { calls, concurrency, .. } = std::mem::replace(round, next);
        if calls.count() == 0 {
            return None;
        }
        let concurrency = concurrency as f64 / f64::from(calls.count());
        self.trial.timeout = self.trial.timeout.max(ticket.timeout);
        match self.phase {
            Phase::Trial { stalled_rounds } => return self.judge(now, calls, stalled_rounds),
            _ if calls.is_collapsed() => self.restart_trial(now),
            Phase::Probe => self.probed(calls.mean_latency(), concurrency),
            Phase::Steady { rounds } => {
                self.adjust(now, calls.mean_latency(), concurrency, rounds + 1);
            }
        }
        None
    }

    fn judge(&mut self, now: Duration, calls: Tally, stalled_rounds: u32) -> Option<Verdict> {
        let latency = calls.mean_latency();
        self.last_shed = now;
        if !calls.is_collapsed() && latency < self.trial.latency.mul_f64(REQUIRED_SPEEDUP) {
            (self.unloaded_latency, self.confirmed) = (Some(latency), now);
            if self.limit > self.trial.safe_limit {
                (self.limit, self.phase) = (self.trial.safe_limit, Phase::Probe);
            } else {
                self.probed(latency, self.limit as f64);
            }
            return None;
        }
        self.trial.is_starved |= calls.starved > 0;
        let is_stalled = calls.completed == 0 || (self.trial.is_starved && calls.is_collapsed());
        let stalled_rounds = match is_stalled {
            true if stalled_rounds
                >= (STALL_ROUNDS * STARVED_ROUNDS_PER_STALL) << self.trial.failures =>
            {
                return Some(Verdict::Inconclusive);
            }
            true if self.trial.is_starved => stalled_rounds + 1,
            true => stalled_rounds + STARVED_ROUNDS_PER_STALL,
            // The round in which a stall ends is slow regardless of the load.
            _ if stalled_rounds > 0 => 0,
            _ if calls.is_collapsed() && self.limit > self.trial.safe_limit => 0,
            _ => return Some(Verdict::NotOverloaded),
        };
        (self.limit, self.phase) = (self.trial.safe_limit, Phase::Trial { stalled_rounds });
        None
    }

    /// Calls miss their deadlines despite the limit, so the method has stalled or slowed down.
    fn restart_trial(&mut self, now: Duration) {
        let limit = ((self.limit as f64 / GAIN) as usize).min(self.trial.safe_limit).max(1);
        let trial = Trial { limit, safe_limit: limit, latency: self.trial.timeout, ..self.trial };
        *self = Self::new(now, trial, self.round.number);
    }

    fn probed(&mut self, latency: Duration, concurrency: f64) {
        let known = self.unloaded_latency.filter(|_| self.is_probed);
        let is_confirmed =
            |known: &Duration| (0.6..2.0).contains(&latency.div_duration_f64(*known));
        let known = known.filter(is_confirmed);
        self.probe_interval = match known {
            Some(_) => (self.probe_interval * 2).min(MAX_PROBE_INTERVAL),
            None => MIN_PROBE_INTERVAL,
        };
        self.unloaded_latency = Some(known.map_or(latency, |known| (known + latency) / 2));
        self.is_probed = true;
        // After the first probe only, skip slow start by estimating the capacity from the
        // throughput measured before the trial.
        let expected = std::mem::take(&mut self.trial.throughput) * latency.as_secs_f64();
        let capacity = if known.is_some() { self.peak_capacity } else { concurrency.max(expected) };
        self.peak_capacity = capacity;
        self.set_capacity(capacity);
        self.phase = Phase::Steady { rounds: 0 };
    }

    fn adjust(&mut self, now: Duration, latency: Duration, concurrency: f64, rounds: u32) {
        let Some(unloaded) = self.unloaded_latency else { return };
        if latency < unloaded / 2 {
            // The unloaded latency must have been measured during a stall or behind a queue.
            (self.unloaded_latency, self.probe_interval) = (Some(latency), MIN_PROBE_INTERVAL);
        }
        let gradient = unloaded.div_duration_f64(latency).min(1.0);
        if concurrency * 1.25 < self.limit as f64 {
            // Concurrency stayed well below the limit, so the round says nothing about the
            // capacity.
            return;
        }
        let capacity = concurrency * gradient;
        if !self.is_saturated {
            self.last_shed = now;
        }
        if gradient > 0.8 {
            // The bottleneck is not saturated yet.
            self.peak_capacity = capacity;
            self.set_capacity(capacity.max(self.limit as f64 / GAIN));
            return;
        }
        (self.phase, self.is_saturated) = (Phase::Steady { rounds }, true);
        // A probe costs throughput, so it is skipped unless the overload persists.
        let is_overloaded = now.saturating_sub(self.confirmed) > 2 * self.trial.timeout
            && now.saturating_sub(self.last_shed) < self.trial.timeout;
        let smoothed = (capacity + self.limit as f64 / GAIN) / 2.0;
        if (is_overloaded && rounds >= self.probe_interval) || smoothed < self.peak_capacity / 2.0 {
            self.peak_capacity = smoothed;
            (self.limit, self.phase) = ((smoothed / 2.0).round().max(1.0) as usize, Phase::Probe);
        } else {
            self.peak_capacity = self.peak_capacity.max(smoothed);
            self.set_capacity(smoothed);
        }
    }

    fn set_capacity(&mut self, capacity: f64) {
        self.limit = ((capacity * GAIN).round() as usize).max(2);
    }
}
