//! Adaptive concurrency limit of one method, as a sans-I/O state machine.
//!
//! A call is *lost* if it misses its deadline or its caller gives up, and *patience* is the time
//! after which that happens. The method has no limit until the [`detector`] or a [`pause`] shows
//! that calls are lost behind a queue inside the handlers, such as the wait list of a connection
//! pool. The [`controller`] then sets a limit, which moves that queue here.
//!
//! Guarantee: a limit stays only while goodput is higher than it was without the limit, and rejects
//! no call before that is measured, unless the queue overflows. It starts by pacing calls, however
//! many are parked. While any call completes, pacing delays none by half of its timeout.
//!
//! The queue serves the newest call first (adaptive LIFO), within the highest priority and the
//! lightest flow, because the newest call has the most time left.
//!
//! All times are durations since an arbitrary origin.

// Netflix's concurrency-limits, Envoy and brpc always limit, and infer a queue from rising latency.
// That would throttle long polls and methods whose latency varies, and so fail programs that work.
// nebula waits until goodput has fallen, when a wrong limit has little left to harm. The cost is a
// slower reaction. Each method has its own limit, because one latency signal cannot describe a mix
// of cheap and expensive methods.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod capacity;
mod controller;
mod detector;
mod pause;
#[cfg(test)]
mod sim;
mod tally;
#[cfg(test)]
mod tests;

use std::time::Duration;

use self::controller::Controller;
use self::detector::{Collapse, Detector};
use self::pause::Pause;
use self::tally::Tally;
use super::fair_queue::{EvictionScope, FairQueue};
use super::flow::Flow;

/// The highest coefficient of variation of the latencies of calls that share a long queue.
const MAX_VARIATION: f64 = 0.45;

/// The longest cooldown after a pause or a limit that was in vain, as a multiple of the patience.
const MAX_COOLDOWN: u32 = 64;

/// A call is starved if it overruns its deadline by more than this, and by more than a tenth of its
/// timeout.
const MIN_STARVATION: Duration = Duration::from_millis(100);

/// Timeouts are capped at this value, so that no arithmetic overflows.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The record of a running call, which must be passed to [`Limiter::end`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    started: Duration,
    /// The time that the call had left when it arrived.
    timeout: Duration,
    deadline: Duration,
    /// Calls are numbered in the order in which they start.
    number: u64,
}

impl Ticket {
    /// Classifies a call that ends now. Returns `outcome`, unless the call has reached its
    /// deadline, which may have been `extended`. A cancellation just before the deadline also
    /// counts as a miss, because the caller's timer can fire slightly early.
    pub(super) fn outcome(
        &self,
        now: Duration,
        extended: Option<Duration>,
        outcome: Outcome,
    ) -> Outcome {
        let deadline = extended.unwrap_or(self.deadline);
        let margin = if outcome == Outcome::Cancelled { self.timeout / 50 } else { Duration::ZERO };
        if now.saturating_sub(deadline) > MIN_STARVATION.max(self.timeout / 10) {
            Outcome::Starved
        } else if now.saturating_add(margin) >= deadline {
            Outcome::Missed
        } else {
            outcome
        }
    }
}

/// How a running call ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    /// The handler returned in time, with any result.
    Completed,
    /// The call ran until its deadline.
    Missed,
    /// The call ended long after its deadline, because the CPU is saturated.
    Starved,
    /// The caller gave up or disconnected, or the call ended without a result.
    Cancelled,
}

/// The decision for a call that arrives.
pub(super) enum Arrival {
    Start(Ticket),
    /// The call is queued with this sequence number until [`Limiter::decided`] returns its waiter.
    Queued(u64),
    Rejected {
        retry_after: Duration,
    },
}

struct Waiting<T> {
    arrived: Duration,
    timeout: Duration,
    waiter: T,
}

enum State {
    Unlimited,
    Testing(Box<Pause>),
    Limited(Box<Controller>),
}

/// The limit and the queue of a method. `T` wakes a queued call.
pub(super) struct Limiter<T> {
    in_flight: usize,
    started: u64,
    detector: Detector,
    state: State,
    /// The number of pauses since the method was last free of suspicion, and the earliest time for
    /// the next one.
    pauses: u32,
    next_pause: Duration,
    /// The number of limits in a row that showed no gain.
    failures: u32,
    queue: FairQueue<Waiting<T>>,
    /// The queue's capacity while no load is shed.
    max_queued: usize,
    evicted: Vec<T>,
}

impl<T> Limiter<T> {
    pub(super) fn new(max_queued: usize) -> Self {
        Self {
            in_flight: 0,
            started: 0,
            detector: Detector::default(),
            state: State::Unlimited,
            pauses: 0,
            failures: 0,
            next_pause: Duration::ZERO,
            queue: FairQueue::new(),
            max_queued,
            evicted: Vec::new(),
        }
    }

    fn controller(&self) -> Option<&Controller> {
        if let State::Limited(controller) = &self.state { Some(controller) } else { None }
    }

    /// The current limit, if there is one.
    pub(super) fn limit(&self) -> Option<usize> {
        self.controller().map(Controller::limit)
    }

    /// Whether every call must go through [`arrive`](Self::arrive).
    pub(super) fn is_engaged(&self) -> bool {
        !matches!(self.state, State::Unlimited) || self.detector.is_watching()
    }

    /// Whether calls are limited, or much slower than usual.
    pub(super) fn is_congested(&self) -> bool {
        self.controller().is_some() || self.detector.is_slow()
    }

    pub(super) fn expire_slowness(&mut self, now: Duration) {
        self.detector.expire_slowness(now);
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// When to call [`decided`](Self::decided) for a queued call, if nothing else happens.
    pub(super) fn next_tick(&self, now: Duration, number: u64) -> Duration {
        match (&self.state, self.queue.get(number)) {
            (State::Testing(pause), Some(call)) => pause.release_time(call.arrived),
            (State::Limited(controller), Some(call)) => {
                let due = controller.max_delay(call.timeout).map(|delay| call.arrived + delay);
                let tick = now + controller.patience() / 8;
                due.filter(|due| *due > now).map_or(tick, |due| due.min(tick))
            }
            // The decision is on its way.
            _ => now + MAX_TIMEOUT,
        }
    }

    /// Records a call that starts regardless of the limit.
    pub(super) fn start(&mut self, now: Duration, timeout: Duration) -> Ticket {
        self.in_flight += 1;
        self.started += 1;
        self.detector.started();
        let timeout = timeout.min(MAX_TIMEOUT);
        let ticket =
            Ticket { started: now, timeout, deadline: now + timeout, number: self.started };
        match &mut self.state {
            State::Unlimited => {}
            State::Testing(pause) => pause.started(ticket),
            State::Limited(controller) => controller.started(ticket),
        }
        ticket
    }

    /// Starts, queues or rejects a call that has `timeout` left. Call [`decided`](Self::decided)
    /// afterwards.
    pub(super) fn arrive(
        &mut self,
        now: Duration,
        flow: Flow,
        timeout: Duration,
        waiter: impl FnOnce() -> T,
    ) -> Arrival {
        self.tick(now);
        let must_wait = match &mut self.state {
            State::Unlimited => false,
            State::Testing(pause) => {
                let delay = pause.release_time(now) - now;
                !delay.is_zero()
                    && delay <= max_delay(timeout, pause.collapse.baseline.patience())
                    && self.queue.len() < self.max_queued
            }
            State::Limited(controller) => {
                let must_wait = (!controller.may_start(now) || self.queue.len() > 0)
                    && controller.max_delay(timeout) != Some(Duration::ZERO);
                controller.arrived(now, must_wait);
                must_wait
            }
        };
        if !must_wait {
            return Arrival::Start(self.start(now, timeout));
        }
        if !self.make_space(flow) {
            return Arrival::Rejected { retry_after: self.retry_after() };
        }
        let waiting = Waiting { arrived: now, timeout, waiter: waiter() };
        Arrival::Queued(self.queue.push(Some(flow), waiting))
    }

    /// Evicts a call if the queue is full. Returns whether a call of `flow` may queue.
    fn make_space(&mut self, flow: Flow) -> bool {
        let State::Limited(controller) = &mut self.state else { return true };
        let (capacity, _) = controller.queue_bounds();
        if self.queue.len() < capacity.min(self.max_queued) {
            return true;
        }
        controller.note_shed();
        let rival = self.queue.victims(flow, 1, EvictionScope::Any).and_then(|mut all| all.pop());
        let victim = rival.or_else(|| self.queue.oldest_in(flow));
        let Some(victim) = victim.and_then(|victim| self.leave(victim)) else { return false };
        self.evicted.push(victim);
        true
    }

    /// Removes a queued call that no longer waits.
    pub(super) fn leave(&mut self, number: u64) -> Option<T> {
        self.queue.remove(number).map(|waiting| waiting.waiter)
    }

    /// Records the end of a running call. Call [`decided`](Self::decided) afterwards.
    pub(super) fn end(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        self.in_flight -= 1;
        match &mut self.state {
            State::Unlimited => {}
            State::Testing(pause) => pause.ended(now, ticket, outcome),
            State::Limited(controller) => return controller.ended(now, ticket, outcome),
        }
        let Some(collapse) = self.detector.ended(now, ticket, outcome, self.in_flight) else {
            return;
        };
        let (collapse, capacity) = match &self.state {
            State::Testing(pause) if pause.capacity().is_some() => {
                (pause.collapse, pause.capacity())
            }
            _ => (collapse, collapse.capacity),
        };
        if let Some(capacity) = capacity {
            if !collapse.is_worth_limiting(capacity) {
                return;
            }
            self.state = State::Limited(Box::new(Controller::new(now, collapse, capacity)));
        } else if matches!(self.state, State::Unlimited) && now >= self.next_pause {
            self.pause(now, collapse);
        }
    }

    fn pause(&mut self, now: Duration, collapse: Collapse) {
        let patience = collapse.baseline.patience();
        let is_new_stall = now > self.next_pause + patience * 4;
        self.pauses = if is_new_stall { 0 } else { self.pauses.saturating_add(1) };
        // Long polls may stay idle for ever, so pauses become rarer.
        let backoff = patience * self.pauses.saturating_sub(7).saturating_pow(2).min(MAX_COOLDOWN);
        self.next_pause = now + backoff.max(cooldown(&collapse.baseline) / 2);
        self.state = State::Testing(Box::new(Pause::new(now, collapse)));
    }

    /// Ends a test or a limit whose time has come.
    fn tick(&mut self, now: Duration) {
        match &mut self.state {
            State::Testing(pause) if pause.has_expired(now) => {
                if pause.has_bystanders {
                    let cooldown = pause.collapse.baseline.patience() * MAX_COOLDOWN / 4;
                    self.next_pause = self.next_pause.max(now + cooldown);
                }
                self.state = State::Unlimited;
            }
            State::Limited(controller) => {
                if controller.tick(now) {
                    return;
                }
                self.failures =
                    if controller.is_confirmed() { 0 } else { (self.failures + 1).min(3) };
                let cooldown = cooldown(controller.baseline()) * self.failures.pow(3) / 27;
                // Under a slight overload, a trial can fail by chance and is worth repeating.
                let baseline = controller.baseline();
                if self.failures == 0 || baseline.share(baseline.completed) < 0.3 {
                    self.detector.forget_climb();
                }
                self.detector.resume(now, cooldown);
                self.state = State::Unlimited;
            }
            _ => {}
        }
    }

    /// Returns the next queued call that may start, or that is rejected with a `retry_after`.
    pub(super) fn decided(&mut self, now: Duration) -> Option<(T, Result<Ticket, Duration>)> {
        self.tick(now);
        if let Some(waiter) = self.evicted.pop().or_else(|| self.pop_stale(now)) {
            return Some((waiter, Err(self.retry_after())));
        }
        let next = match &self.state {
            State::Testing(pause) if now < pause.release_time(self.queue.newest()?.arrived) => {
                return None;
            }
            State::Limited(controller) if controller.may_start(now) => self.queue.pop_fair()?,
            State::Limited(controller) => {
                let oldest = self.queue.oldest()?;
                if now < oldest.arrived + controller.max_delay(oldest.timeout)? {
                    return None;
                }
                self.queue.pop_oldest()?
            }
            _ => self.queue.pop_newest()?,
        };
        let mut ticket = self.start(now, next.timeout);
        ticket.deadline = next.arrived + ticket.timeout;
        Some((next.waiter, Ok(ticket)))
    }

    /// Removes the oldest call if load is shed and that call has waited too long.
    fn pop_stale(&mut self, now: Duration) -> Option<T> {
        let State::Limited(controller) = &mut self.state else { return None };
        let oldest = self.queue.oldest().filter(|_| controller.is_confirmed())?;
        let latency = controller.latency();
        let (_, max_wait) = controller.queue_bounds();
        let waited = now.saturating_sub(oldest.arrived);
        // A light flow has not caused the backlog, so it may use half of its spare time.
        if waited <= oldest.timeout.min(controller.patience()).saturating_sub(latency) / 2
            && (waited <= max_wait || self.queue.oldest_has_rival())
        {
            return None;
        }
        controller.note_shed();
        self.queue.pop_oldest().map(|waiting| waiting.waiter)
    }

    /// Estimates the time until the running calls have finished.
    fn retry_after(&self) -> Duration {
        self.controller().map_or(Duration::ZERO, Controller::latency)
    }
}

/// How long an experiment may delay a call. A call with a short timeout is not delayed, because it
/// either bypasses the hidden queue or expires there without using the bottleneck. All others get
/// the same delay, so they become due in the order of their arrival.
fn max_delay(timeout: Duration, patience: Duration) -> Duration {
    if timeout < patience * 3 / 4 { Duration::ZERO } else { patience / 3 }
}

/// The time between experiments. The more calls complete, the more an experiment can cost.
fn cooldown(baseline: &Tally) -> Duration {
    (baseline.patience() * MAX_COOLDOWN).mul_f64(baseline.share(baseline.completed))
}
