//! Detects overload of a method that has no limit.
//!
//! Missed deadlines alone are no evidence, because long polls miss theirs all the time. One of
//! these three signals is also required:
//!
//! - **A standing queue**, as in `CoDel`: for a while, even the fastest successes took most of
//!   their timeout, and much longer than the method's best latency.
//! - **A pile-up**: a method that normally meets its deadlines wastes most of its time on calls
//!   that miss them, and has many more calls in flight than usual. This catches a stalled
//!   dependency, after which no call succeeds at all.
//! - **Starvation**: no call succeeds, and even their deadline timers keep firing late. CPU-bound
//!   handlers share the cores instead of queueing, so they all miss their deadlines at once.

use std::time::Duration;

use super::{Outcome, Tally, Ticket};

/// Fewer misses than this are noise.
const MIN_MISSES: u32 = 3;
/// The lowest limit of a trial. A method with fewer calls in flight is never limited.
pub(super) const MIN_TRIAL_LIMIT: usize = 4;
/// The number of successful calls that are averaged into one sample of the best latency.
const BATCH: u32 = 8;
/// A period lasts one timeout, and at least this many calls.
const MIN_PERIOD_CALLS: u32 = 16;
/// The number of slow successes in a row that show a standing queue. A method that routinely misses
/// deadlines needs three times as many, because its latencies are spread over the whole timeout.
const STANDING_QUEUE: u32 = 8;
/// Starvation is detected once calls were starved at this many distinct instants, with at least
/// `MIN_STARVED_CONCURRENCY` calls in flight.
const STARVED_INSTANTS: u32 = 3;
const MIN_STARVED_CONCURRENCY: usize = 16;
/// For how long after its last slow call a method counts as slow.
const SLOWNESS_TTL: Duration = Duration::from_secs(10);
/// Cooldown after the first refuted trial, in multiples of the timeout.
const COOLDOWN_TIMEOUTS: u32 = 24;
/// After this many refuted trials in a row, the cooldown stops doubling.
const MAX_BACKOFF_STEPS: u32 = 4;

/// The parameters of a trial limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    pub(super) limit: usize,
    /// A concurrency that the method has probably handled without a queue.
    pub(super) safe_limit: usize,
    /// Successes per second at saturation, or zero if that is unknown.
    pub(super) throughput: f64,
    /// The latency that the trial must beat.
    pub(super) latency: Duration,
    pub(super) timeout: Duration,
    /// The number of earlier trials in a row that failed.
    pub(super) failures: u32,
    /// Whether the CPU is saturated, so that calls stay slow until its backlog has drained.
    pub(super) is_starved: bool,
}

#[derive(Debug, Default)]
pub(super) struct Detector {
    /// The lowest mean latency of a batch of successes.
    best_latency: Option<Duration>,
    batch: Tally,
    period: Period,
    /// The usual peak concurrency. `None` if it is unknown, or if misses are routine.
    usual_concurrency: Option<usize>,
    misses_are_routine: bool,
    /// The latest successes that took most of their timeout.
    late: Streak,
    /// The number of calls in a row that took much longer than the best latency.
    slow_calls: u32,
    /// When the last of them ended.
    slow_at: Duration,
    /// How often calls were starved since the last success, and when that last happened.
    starved: (u32, Duration),
    failures: u32,
    cooldown_until: Duration,
}

#[derive(Debug, Default)]
struct Period {
    /// `None` until a call starts.
    started: Option<Duration>,
    peak: usize,
    calls: Tally,
}

/// Consecutive successes that were all slow.
#[derive(Debug, Default)]
struct Streak {
    first: Duration,
    last: Duration,
    calls: Tally,
    /// The number of distinct completion times. Simultaneous successes count once, because one
    /// event can complete many long polls.
    instants: u32,
}

impl Streak {
    fn add(&mut self, now: Duration, ticket: Ticket, is_slow: bool) {
        if !is_slow || now.saturating_sub(self.last) > ticket.timeout {
            *self = Self::default();
        }
        if !is_slow {
            return;
        }
        if self.instants == 0 {
            self.first = now;
        }
        if self.instants == 0 || now.saturating_sub(self.last) >= ticket.timeout / 100 {
            self.instants = self.instants.saturating_add(1);
            self.last = now;
        }
        self.calls.add(Outcome::Completed, now.saturating_sub(ticket.started));
    }

    /// Successes per second. The streak must have several instants.
    fn throughput(&self) -> f64 {
        f64::from(self.calls.completed) / self.last.saturating_sub(self.first).as_secs_f64()
    }

    /// The concurrency that sustains the streak's throughput at this latency (Little's law).
    fn concurrency_at(&self, latency: Duration) -> usize {
        (self.throughput() * latency.as_secs_f64()) as usize
    }
}

impl Detector {
    /// Whether the latest calls were all much slower than the method's best latency.
    pub(super) fn is_slow(&self) -> bool {
        self.slow_calls >= STANDING_QUEUE
    }

    /// Callers avoid a slow method, so no faster call may come to clear the signal.
    pub(super) fn expire_slowness(&mut self, now: Duration) {
        if self.is_slow() && now >= self.slow_at + SLOWNESS_TTL {
            self.slow_calls = 0;
        }
    }

    pub(super) fn started(&mut self, now: Duration, in_flight: usize) {
        self.period.started.get_or_insert(now);
        self.period.peak = self.period.peak.max(in_flight);
    }

    /// Records the end of one of `in_flight` calls. Returns a trial if the method seems overloaded.
    pub(super) fn ended(
        &mut self,
        now: Duration,
        ticket: Ticket,
        outcome: Outcome,
        in_flight: usize,
    ) -> Option<Trial> {
        let took = now.saturating_sub(ticket.started);
        let elapsed = now.saturating_sub(self.period.started.unwrap_or(now));
        if elapsed >= ticket.timeout && self.period.calls.count() >= MIN_PERIOD_CALLS {
            self.end_period(now, in_flight);
        }
        self.period.calls.add(outcome, took);
        if outcome != Outcome::Cancelled {
            let is_slow = self.exceeds_best(took, 4) && took > ticket.timeout / 10;
            self.slow_calls = if is_slow { self.slow_calls.saturating_add(1) } else { 0 };
            self.slow_at = now;
        }
        match outcome {
            Outcome::Completed => self.completed(now, ticket, took),
            Outcome::Missed => return self.missed(now, ticket, in_flight),
            Outcome::Starved => {
                // A paused process ends all its calls at one instant.
                let (instants, last) = self.starved;
                let is_new = now.saturating_sub(last) >= ticket.timeout / 20;
                self.starved = (instants.saturating_add(is_new.into()), now);
                return self.missed(now, ticket, in_flight);
            }
            Outcome::Cancelled => {}
        }
        None
    }

    fn exceeds_best(&self, took: Duration, factor: u32) -> bool {
        self.best_latency.is_some_and(|best| took > best * factor)
    }

    fn completed(&mut self, now: Duration, ticket: Ticket, took: Duration) {
        self.late.add(now, ticket, self.exceeds_best(took, 2) && took > ticket.timeout * 3 / 5);
        self.starved.0 = 0;
        self.batch.add(Outcome::Completed, took);
        if self.batch.completed == BATCH {
            let mean = std::mem::take(&mut self.batch).mean_latency();
            self.best_latency = Some(self.best_latency.map_or(mean, |best| best.min(mean)));
        }
    }

    fn missed(&mut self, now: Duration, ticket: Ticket, in_flight: usize) -> Option<Trial> {
        if self.best_latency.is_none() && self.batch.completed == 0 && !self.misses_are_routine {
            // No call has ever succeeded, so use the current concurrency as the baseline. Retries
            // will push the concurrency above it.
            self.usual_concurrency.get_or_insert(in_flight);
        }
        let calls = self.period.calls;
        let is_starved = self.starved.0 >= STARVED_INSTANTS && in_flight >= MIN_STARVED_CONCURRENCY;
        let is_cooling_down = now < self.cooldown_until && !is_starved;
        if calls.missed < MIN_MISSES || in_flight <= MIN_TRIAL_LIMIT || is_cooling_down {
            return None;
        }
        let needed = if self.misses_are_routine { 3 * STANDING_QUEUE } else { STANDING_QUEUE };
        let has_standing_queue =
            self.late.instants >= needed && now.saturating_sub(self.late.last) < ticket.timeout;
        let (limit, safe_limit, latency) = if is_starved {
            (0, 0, ticket.timeout)
        } else if has_standing_queue {
            let latency = self.late.calls.mean_latency();
            let feasible = self.late.concurrency_at(ticket.timeout);
            let mild = self.late.concurrency_at(latency).min(in_flight) * 7 / 10;
            let safe = self.late.concurrency_at(self.best_latency?).min(mild);
            // If most calls can still succeed, the method may merely have become slower, and a mild
            // reduction of the limit costs less.
            (if in_flight < feasible * 3 / 2 { mild } else { safe }, safe, latency)
        } else {
            let usual = self.usual_concurrency?;
            let noise = 3 * usual.isqrt() + MIN_TRIAL_LIMIT;
            if !calls.is_collapsed() || in_flight < usual * 3 / 2 + noise {
                return None;
            }
            let limit = if self.best_latency.is_some() { usual } else { 0 };
            (limit, limit, ticket.timeout)
        };
        Some(Trial {
            limit: limit.max(MIN_TRIAL_LIMIT),
            safe_limit: safe_limit.max(MIN_TRIAL_LIMIT),
            throughput: if has_standing_queue { self.late.throughput() } else { 0.0 },
            latency,
            timeout: ticket.timeout,
            failures: self.failures,
            is_starved,
        })
    }

    fn end_period(&mut self, now: Duration, in_flight: usize) {
        let next = Period { started: Some(now), peak: in_flight, calls: Tally::default() };
        let Period { peak, calls, .. } = std::mem::replace(&mut self.period, next);
        if calls.missed == 0 {
            // The baseline may only rise slowly, so that a growing queue does not become the norm.
            let drifted = self.usual_concurrency.map_or(peak, |usual| usual + usual / 10 + 1);
            self.usual_concurrency = Some(peak.min(drifted));
            self.misses_are_routine = false;
        } else if calls.missed >= MIN_MISSES && calls.completed >= MIN_MISSES {
            // One such period may be the onset of overload, but two are routine.
            if std::mem::replace(&mut self.misses_are_routine, true) {
                self.usual_concurrency = None;
            }
        }
    }

    /// Resumes detection after a limit is removed. `was_useful` is false if its trial failed.
    pub(super) fn restart(&mut self, now: Duration, was_useful: bool) {
        self.failures = if was_useful { 0 } else { (self.failures + 1).min(MAX_BACKOFF_STEPS) };
        self.period = Period { started: Some(now), ..Period::default() };
        (self.late, self.slow_calls, self.starved) = Default::default();
    }

    /// Resumes detection after a trial has shown that the latency does not depend on the load.
    pub(super) fn refute(&mut self, now: Duration, timeout: Duration) {
        let cooldown = timeout * (COOLDOWN_TIMEOUTS << self.failures);
        self.restart(now, false);
        (self.usual_concurrency, self.misses_are_routine) = (None, true);
        self.cooldown_until = now + cooldown;
    }
}
