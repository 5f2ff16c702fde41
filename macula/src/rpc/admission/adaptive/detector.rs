//! Detects congestion collapse of a method that has no limit, by observation alone.
//!
//! Lost calls are no evidence, because long polls and dead endpoints lose calls too. A queue that
//! all calls share leaves a distinct trace: latency ramps up until callers give up, goodput then
//! falls below its level during the ramp, and hardly any call is fast. If calls pile up and are
//! lost without that ramp, the method may also have stalled, which a
//! [probe](super::stall_probe) tests.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use super::capacity::Capacity;
use super::stats::CallStats;
use super::{MAX_BYPASS, Outcome, Ticket};

/// A method with fewer calls in flight is never limited.
const MIN_CONCURRENCY: usize = 5;
/// Nor is a method whose goodput is still this share of its capacity.
const MAX_GOODPUT: f64 = 2.0 / 3.0;
/// The highest coefficient of variation of the latencies of calls that share a long queue.
const MAX_VARIATION: f64 = 0.45;
/// A window lasts a sixth of its calls' run time, and has at least this many calls and this span.
const WINDOW_CALLS: u32 = 4;
const MIN_WINDOW: Duration = Duration::from_millis(5);
/// Enough windows for the slow ramp at 5 % above the capacity.
const MAX_WINDOWS: usize = 192;
/// The smallest sample from which the share of fast calls is estimated.
const RECENT_CALLS: u32 = 24;
/// The size of a sample of the minimum latency, and the number of slow calls that make a method
/// slow.
const BATCH: u32 = 8;
/// For how long after its last slow call a method counts as slow.
const SLOWNESS_TTL: Duration = Duration::from_secs(10);

/// What is known about a method that loses its calls.
#[derive(Clone, Copy, Debug)]
pub(super) struct Collapse {
    /// The latest calls, including those that completed inline.
    pub(super) recent: CallStats,
    /// The goodput while the queue grew. `None` if no queue was seen.
    pub(super) capacity: Option<Capacity>,
    pub(super) min_latency: Duration,
}

impl Collapse {
    /// Whether a limit could save enough calls to measure, and to outweigh the risk of a trial.
    pub(super) fn is_worth_limiting(&self, capacity: Capacity) -> bool {
        capacity.calls_in(self.recent.effective_timeout()) > 7.0
            && self.recent.goodput() < MAX_GOODPUT * capacity.rate
    }
}

#[derive(Debug, Default)]
pub(super) struct Detector {
    /// The lowest mean latency of a batch of completed calls.
    min_latency: Option<Duration>,
    batch: CallStats,
    /// The number of calls in flight when the method was last healthy.
    usual_concurrency: Option<usize>,
    window: CallStats,
    window_started: Duration,
    /// The windows since the method was last healthy, newest first.
    history: VecDeque<CallStats>,
    /// The run time in the newest of them, which is too costly to compute for each call.
    usual_run_time: Duration,
    /// How many of them have counted every call. `None` unless the detector is watching.
    watched_windows: Option<usize>,
    /// The time after which callers have lately given up.
    effective_timeout: Duration,
    cooldown_until: Duration,
    /// The number of slow calls in a row, and when the last one ended.
    slow_calls: u32,
    slow_at: Duration,
}

impl Detector {
    /// Whether the latest calls were all much slower than the method's minimum latency.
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
        self.watched_windows.is_some()
    }

    /// Resumes after a limit.
    pub(super) fn resume(&mut self, now: Duration) {
        self.window = CallStats::default();
        self.window_started = now;
        self.watched_windows = None;
        self.slow_calls = 0;
    }

    /// Forgets the ramp of a queue that has since been drained.
    pub(super) fn forget_ramp(&mut self) {
        self.history.clear();
        self.usual_run_time = Duration::ZERO;
    }

    pub(super) fn on_start(&mut self) {
        self.window.started = self.window.started.saturating_add(1);
    }

    /// Records the end of one of `in_flight` calls.
    pub(super) fn on_end(
        &mut self,
        now: Duration,
        ticket: Ticket,
        outcome: Outcome,
        in_flight: usize,
    ) -> Option<Collapse> {
        // The caller of a starved call gave up long before this node noticed.
        let ended = if outcome == Outcome::Starved { ticket.deadline } else { now };
        let elapsed = ended.saturating_sub(ticket.started);
        if outcome != Outcome::Cancelled {
            let is_slow = self.exceeds_min_latency(elapsed, 4) && elapsed > ticket.timeout / 10;
            self.slow_calls = if is_slow { self.slow_calls.saturating_add(1) } else { 0 };
            self.slow_at = now;
        }
        if outcome == Outcome::Completed {
            let has_overtaken = elapsed * 4 < self.usual_run_time;
            self.window.overtaking = self.window.overtaking.saturating_add(has_overtaken.into());
            self.batch.add(outcome, elapsed, Duration::ZERO);
            if self.batch.completed == BATCH {
                let mean = std::mem::take(&mut self.batch).latency();
                self.min_latency = Some(self.min_latency.map_or(mean, |min| mean.min(min)));
            }
        } else if outcome != Outcome::Starved
            && self.min_latency.is_some_and(|min| elapsed < min * 3 / 2)
        {
            // No limit could have saved this call.
            return None;
        } else if self.min_latency.is_some() {
            // The calls that still complete are not typical.
            self.batch = CallStats::default();
        }

        if self.window.count() == 0 {
            // Idle time says nothing about goodput.
            self.window_started = self.window_started.max(ticket.started.saturating_sub(elapsed));
        }
        self.window.add(outcome, elapsed, self.effective_timeout);
        self.window.span = now.saturating_sub(self.window_started);
        let window = &self.window;
        if window.count() < WINDOW_CALLS
            || window.span < MIN_WINDOW
            || window.span < window.run_time() / 6
        {
            return None;
        }
        self.close_window(now, in_flight);
        self.diagnose(now, in_flight)
    }

    fn exceeds_min_latency(&self, elapsed: Duration, factor: u32) -> bool {
        self.min_latency.is_some_and(|min| elapsed > min * factor)
    }

    #[inline(never)]
    fn close_window(&mut self, now: Duration, in_flight: usize) {
        let window = std::mem::take(&mut self.window);
        self.window_started = now;
        // By Little's law. Any further calls in flight are stuck.
        let progressing = window.goodput() * window.latency().as_secs_f64();
        if window.lost > 0 {
            self.effective_timeout = window.effective_timeout();
            self.usual_concurrency.get_or_insert(in_flight);
        } else if !self.exceeds_min_latency(window.latency(), 3)
            && in_flight < MIN_CONCURRENCY + (2.0 * progressing) as usize
        {
            self.usual_concurrency = Some(in_flight);
            if !self.exceeds_min_latency(window.latency() * 2, 3) {
                self.history.clear();
                self.watched_windows = None;
            }
        }
        self.history.truncate(MAX_WINDOWS - 1);
        self.history.push_front(window);
        self.usual_run_time = window.run_time();
        let is_suspect = window.share(window.lost) > 0.1 && now >= self.cooldown_until;
        self.watched_windows =
            self.watched_windows.map(|windows| windows + 1).or(is_suspect.then_some(0));
    }

    /// The totals of the newest window, of the two newest windows, and so on.
    fn totals(&self) -> impl Iterator<Item = CallStats> {
        self.history.iter().scan(CallStats::default(), |total, window| {
            *total += *window;
            Some(*total)
        })
    }

    #[inline(never)]
    fn diagnose(&mut self, now: Duration, in_flight: usize) -> Option<Collapse> {
        let recent = self
            .totals()
            .take(self.watched_windows?)
            .find(|total| total.count() >= RECENT_CALLS)?;
        let timeout = recent.effective_timeout();
        // The recent calls are too few to reveal a rare bypass.
        let last =
            self.totals().take_while(|total| total.span <= timeout).last().unwrap_or_default();
        if recent.share(recent.fast).max(last.share(last.overtaking)) > MAX_BYPASS {
            self.cooldown_until = now + self.effective_timeout;
        }
        if now < self.cooldown_until || recent.lost == 0 || in_flight < MIN_CONCURRENCY {
            self.watched_windows = None;
            return None;
        }
        let min_latency = self.min_latency.unwrap_or_default();
        let collapse = Collapse { recent, capacity: None, min_latency };
        if self.history.iter().take_while(|window| window.share(window.starved) > 0.5).count() >= 3
        {
            // CPU-bound handlers share the cores instead of queueing, so they all fail together.
            let guess = Capacity::new(8.0 / timeout.as_secs_f64(), 8);
            return Some(Collapse { capacity: Some(guess), ..collapse });
        }
        if let Some((capacity, plateau)) = self.ramp(&recent) {
            // A method that has never been healthy has no other measure for a pile-up.
            let half_full = capacity.calls_in(timeout / 2) as usize;
            self.usual_concurrency = self.usual_concurrency.min(Some(half_full));
            // Callers eject a node that loses all calls, but return. So the recent load counts too.
            let is_ejected = recent.share(recent.started) < 0.1 || recent.completed == 0;
            let load = recent.started.max(if is_ejected { recent.lost } else { 0 });
            let is_overloaded =
                recent.rate(load) > capacity.rate && recent.share(recent.lost) > 0.2;
            let collapse = Collapse { capacity: Some(capacity), ..collapse };
            return (is_overloaded && capacity.exceeds(&plateau, 3.5)).then_some(collapse);
        }
        let usual = self.usual_concurrency?;
        let has_piled_up = in_flight >= usual * 3 / 2 + 3 * usual.isqrt() + MIN_CONCURRENCY;
        (has_piled_up && recent.share(recent.lost) > 0.75).then_some(collapse)
    }

    /// If latency has ramped up to the timeout, returns the goodput meanwhile, and the calls since.
    fn ramp(&self, recent: &CallStats) -> Option<(Capacity, CallStats)> {
        let timeout = recent.effective_timeout();
        let ramp_top = self.totals().find(|total| total.late() >= BATCH)?;
        let latency =
            ramp_top.latency().mul_f64(f64::from(ramp_top.completed) / f64::from(ramp_top.late()));
        // Behind a full queue, a call completes within about one service time of being given up.
        // If the queue grew fast, the last calls to complete were still part of the ramp.
        let slack = if recent.late() < 2 { timeout } else { self.min_latency? * 3 };
        let slack = slack.clamp(timeout / 8, timeout / 3);
        if !(timeout - slack..timeout * 4 / 3).contains(&latency) || ramp_top.span > timeout * 3 {
            return None;
        }
        let is_calm = |window: &CallStats| window.lost == 0 && window.latency() < timeout / 8;
        let windows = || self.history.iter().take_while(|window| !is_calm(window)).copied();
        // Calls with a much shorter timeout are lost long before the queue is full.
        let loss = |window: &CallStats| {
            if window.effective_timeout() > timeout / 2 { window.share(window.lost) } else { 0.0 }
        };
        let stage = |latencies: Range<Duration>| {
            let is_within =
                |window: &CallStats| loss(window) < 0.5 && latencies.contains(&window.latency());
            let windows = Vec::from_iter(windows().filter(is_within));
            let total: CallStats = windows.iter().copied().sum();
            // While a queue is not full, it loses no calls and delays them all alike.
            let is_queue = loss(&total) < 0.15 && total.variation() < MAX_VARIATION;
            (is_queue && total.span >= timeout / 8).then_some(windows)
        };
        let ramp = [stage(timeout / 4..timeout / 2)?, stage(timeout / 2..timeout * 7 / 8)?];
        // A full queue that has kept delivering does not suddenly stop, unless something stalls.
        let delivering: CallStats =
            windows().filter(|window| loss(window) > 0.0 && window.late() > 0).sum();
        if recent.late() == 0 && delivering.span > timeout {
            return None;
        }
        let lossy = windows().enumerate().filter(|(_, window)| loss(window) > 0.15);
        let plateau = windows().take(lossy.last()?.0.min(MAX_WINDOWS / 4)).sum();
        Some((Capacity::from_windows(&ramp.concat()), plateau))
    }
}
