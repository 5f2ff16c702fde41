//! Detects congestion collapse of a method that has no limit, by observation alone.
//!
//! Lost calls are no evidence, because long polls and dead endpoints lose calls too. A queue that
//! all calls share leaves a distinct trace: latency climbs until callers give up, goodput then
//! falls below its level during the climb, and hardly any call is prompt. If calls pile up and are
//! lost without that climb, the method may also have stalled, which a [pause](super::pause) tests.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use super::capacity::Capacity;
use super::tally::Tally;
use super::{MAX_VARIATION, Outcome, Ticket};

/// A method with fewer calls in flight is never limited.
const MIN_CONCURRENCY: usize = 5;
/// A method is not limited if more than this share of its calls bypass the hidden queue, because a
/// limit cannot tell them from the others.
const MAX_BYPASS: f64 = 0.1;
/// A window lasts a sixth of its calls' run time, and has at least this many calls and this span.
const WINDOW_CALLS: u32 = 4;
const MIN_WINDOW: Duration = Duration::from_millis(5);
/// Enough windows for the slow climb at 5 % above the capacity.
const MAX_WINDOWS: usize = 192;
/// The smallest sample from which the share of prompt calls is estimated.
const BASELINE_CALLS: u32 = 24;
/// The number of calls in a sample of the best latency, and of slow calls that make a method slow.
const BATCH: u32 = 8;
/// For how long after its last slow call a method counts as slow.
const SLOWNESS_TTL: Duration = Duration::from_secs(10);

/// What is known about a method that loses its calls.
#[derive(Clone, Copy, Debug)]
pub(super) struct Collapse {
    /// The latest calls, including those that completed inline.
    pub(super) baseline: Tally,
    /// The calls since the queue became full, if it was seen to.
    pub(super) plateau: Tally,
    /// The goodput while the queue grew. `None` if no queue was seen.
    pub(super) capacity: Option<Capacity>,
    pub(super) best_latency: Duration,
}

impl Collapse {
    /// Whether a limit could save enough calls to measure, and far more than bypass the queue.
    pub(super) fn is_worth_limiting(&self, capacity: Capacity) -> bool {
        capacity.rate * self.baseline.patience().as_secs_f64() > 7.0
            && capacity.rate > 3.0 * self.baseline.rate(self.baseline.prompt)
    }
}

#[derive(Debug, Default)]
pub(super) struct Detector {
    /// The lowest mean latency of a batch of completed calls.
    best_latency: Option<Duration>,
    batch: Tally,
    /// The number of calls in flight when the method was last healthy.
    usual_concurrency: Option<usize>,
    window: Tally,
    window_started: Duration,
    /// The windows since the method was last healthy, newest first.
    history: VecDeque<Tally>,
    /// How many of them have counted every call. `None` unless the detector is watching.
    watched: Option<usize>,
    /// The time after which callers have lately given up.
    patience: Duration,
    cooldown_until: Duration,
    /// The number of slow calls in a row, and when the last one ended.
    slow_calls: u32,
    slow_at: Duration,
}

impl Detector {
    /// Whether the latest calls were all much slower than the method's best latency.
    pub(super) fn is_slow(&self) -> bool {
        self.slow_calls >= BATCH
    }

    /// Callers avoid a slow method, so no faster call may come to clear the signal.
    pub(super) fn expire_slowness(&mut self, now: Duration) {
        if self.is_slow() && now >= self.slow_at + SLOWNESS_TTL {
            self.slow_calls = 0;
        }
    }

    /// Whether the detector needs to see every call, including those that complete inline.
    pub(super) fn is_watching(&self) -> bool {
        self.watched.is_some()
    }

    /// Resumes after a limit, and reports nothing during the cooldown.
    pub(super) fn resume(&mut self, now: Duration, cooldown: Duration) {
        self.window = Tally::default();
        self.window_started = now;
        self.watched = None;
        self.slow_calls = 0;
        self.cooldown_until = now + cooldown;
    }

    /// Forgets the climb of a queue that has since been drained.
    pub(super) fn forget_climb(&mut self) {
        self.history.clear();
    }

    pub(super) fn started(&mut self) {
        self.window.started = self.window.started.saturating_add(1);
    }

    /// Records the end of one of `in_flight` calls.
    pub(super) fn ended(
        &mut self,
        now: Duration,
        ticket: Ticket,
        outcome: Outcome,
        in_flight: usize,
    ) -> Option<Collapse> {
        let took = now.saturating_sub(ticket.started);
        if outcome != Outcome::Cancelled {
            let is_slow = self.exceeds_best(took, 4) && took > ticket.timeout / 10;
            self.slow_calls = if is_slow { self.slow_calls.saturating_add(1) } else { 0 };
            self.slow_at = now;
        }
        if outcome == Outcome::Completed {
            self.batch.add(outcome, took, Duration::ZERO);
            if self.batch.completed == BATCH {
                let mean = std::mem::take(&mut self.batch).latency();
                self.best_latency = Some(self.best_latency.map_or(mean, |best| best.min(mean)));
            }
        } else if self.best_latency.is_some_and(|best| took < best * 3 / 2) {
            // No limit could have saved this call.
            return None;
        } else if self.best_latency.is_some() {
            // The calls that still complete are not typical.
            self.batch = Tally::default();
        }

        if self.window.count() == 0 {
            // Idle time says nothing about goodput.
            self.window_started = self.window_started.max(ticket.started.saturating_sub(took));
        }
        self.window.add(outcome, took, self.patience);
        self.window.span = now.saturating_sub(self.window_started);
        let run_time = self.window.latency().max(self.window.patience());
        if self.window.count() < WINDOW_CALLS || self.window.span < MIN_WINDOW.max(run_time / 6) {
            return None;
        }
        self.close_window(now, in_flight);
        self.diagnose(now, in_flight)
    }

    fn exceeds_best(&self, took: Duration, factor: u32) -> bool {
        self.best_latency.is_some_and(|best| took > best * factor)
    }

    fn close_window(&mut self, now: Duration, in_flight: usize) {
        let window = std::mem::take(&mut self.window);
        self.window_started = now;
        // By Little's law. Any further calls in flight are stuck.
        let progressing = window.goodput() * window.latency().as_secs_f64();
        if window.lost > 0 {
            self.patience = window.patience();
            self.usual_concurrency.get_or_insert(in_flight);
        } else if !self.exceeds_best(window.latency(), 3)
            && in_flight < MIN_CONCURRENCY + (2.0 * progressing) as usize
        {
            self.usual_concurrency = Some(in_flight);
            if !self.exceeds_best(window.latency() * 2, 3) {
                self.history.clear();
                self.watched = None;
            }
        }
        self.history.truncate(MAX_WINDOWS - 1);
        self.history.push_front(window);
        let is_suspect = window.share(window.lost) > 0.1 && now >= self.cooldown_until;
        self.watched = self.watched.map(|windows| windows + 1).or(is_suspect.then_some(0));
    }

    /// The totals of the newest window, of the two newest windows, and so on.
    fn totals(&self) -> impl Iterator<Item = Tally> {
        self.history.iter().scan(Tally::default(), |total, window| {
            *total += *window;
            Some(*total)
        })
    }

    fn diagnose(&mut self, now: Duration, in_flight: usize) -> Option<Collapse> {
        let baseline = self.totals().take(self.watched?).find(|it| it.count() >= BASELINE_CALLS)?;
        if baseline.share(baseline.prompt) > MAX_BYPASS {
            self.cooldown_until = now + self.patience;
        }
        if now < self.cooldown_until || baseline.lost == 0 || in_flight < MIN_CONCURRENCY {
            self.watched = None;
            return None;
        }
        let best_latency = self.best_latency.unwrap_or_default();
        let collapse =
            Collapse { baseline, plateau: Tally::default(), capacity: None, best_latency };
        if self.history.iter().take_while(|it| it.share(it.starved) > 0.5).count() >= 3 {
            // CPU-bound handlers share the cores instead of queueing, so they all fail together.
            let guess = Capacity::new(8.0 / baseline.patience().as_secs_f64(), 8);
            return Some(Collapse { capacity: Some(guess), ..collapse });
        }
        if let Some((capacity, plateau)) = self.climb(&baseline) {
            // A method that has never been healthy has no other measure for a pile-up.
            let half_full = (capacity.rate * baseline.patience().as_secs_f64() / 2.0) as usize;
            self.usual_concurrency = self.usual_concurrency.min(Some(half_full));
            // Callers eject a node that loses all calls, but return. So the recent load counts too.
            let is_ejected = baseline.share(baseline.started) < 0.1 || baseline.completed == 0;
            let load = baseline.started.max(if is_ejected { baseline.lost } else { 0 });
            let is_overloaded =
                baseline.rate(load) > capacity.rate && baseline.share(baseline.lost) > 0.2;
            let collapse = Collapse { capacity: Some(capacity), plateau, ..collapse };
            return (is_overloaded && capacity.exceeds(&plateau, 3.5)).then_some(collapse);
        }
        let usual = self.usual_concurrency?;
        let has_piled_up = in_flight >= usual * 3 / 2 + 3 * usual.isqrt() + MIN_CONCURRENCY;
        (has_piled_up && baseline.share(baseline.lost) > 0.75).then_some(collapse)
    }

    /// If latency has climbed to the patience, returns the goodput on the way, and the calls since.
    fn climb(&self, baseline: &Tally) -> Option<(Capacity, Tally)> {
        let patience = baseline.patience();
        let top = self.totals().find(|it| it.late() >= BATCH)?;
        let latency = top.latency().mul_f64(f64::from(top.completed) / f64::from(top.late()));
        // Behind a full queue, a call completes within about one service time of being given up.
        // If the queue grew fast, the last calls to complete were still part of the climb.
        let slack = if baseline.late() < 2 { patience } else { self.best_latency? * 3 };
        let slack = slack.clamp(patience / 8, patience / 3);
        if !(patience - slack..patience * 4 / 3).contains(&latency) || top.span > patience * 3 {
            return None;
        }
        let is_calm = |it: &Tally| it.lost == 0 && it.latency() < patience / 8;
        let windows = || self.history.iter().take_while(|it| !is_calm(it)).copied();
        // Calls with a much shorter timeout are lost long before the queue is full.
        let loss = |it: &Tally| if it.patience() > patience / 2 { it.share(it.lost) } else { 0.0 };
        let stage = |latencies: Range<Duration>| {
            let is_within = |it: &Tally| loss(it) < 0.5 && latencies.contains(&it.latency());
            let windows = Vec::from_iter(windows().filter(is_within));
            let total: Tally = windows.iter().copied().sum();
            // While a queue is not full, it loses no calls and delays them all alike.
            let is_queue = loss(&total) < 0.15 && total.variation() < MAX_VARIATION;
            (is_queue && total.span >= patience / 8).then_some(windows)
        };
        let climb = [stage(patience / 4..patience / 2)?, stage(patience / 2..patience * 7 / 8)?];
        // A full queue that has kept delivering does not suddenly stop, unless something stalls.
        let delivering: Tally = windows().filter(|it| loss(it) > 0.0 && it.late() > 0).sum();
        if baseline.late() == 0 && delivering.span > patience {
            return None;
        }
        let lossy = windows().enumerate().filter(|(_, it)| loss(it) > 0.15);
        let plateau = windows().take(lossy.last()?.0.min(MAX_WINDOWS / 4)).sum();
        Some((Capacity::from_windows(&climb.concat()), plateau))
    }
}
