//! Adaptive concurrency limit of one method, as a sans-I/O state machine.
//!
//! The method has no limit until the [`detector`] sees calls miss their deadlines behind a queue
//! that is hidden inside the handlers, such as the wait list of a connection pool. The
//! [`controller`] then sets a limit, which moves that queue here.
//!
//! Guarantee: a new limit is a trial. It delays calls but rejects none, unless the queue overflows.
//! Load is shed only after the trial has shown that less concurrency makes calls faster, and the
//! controller has found the capacity. The limit is removed when no call was shed for six timeouts.
//!
//! The queue serves the newest call first (adaptive LIFO), within the highest priority and the
//! lightest flow, because the newest call has the most time left.
//!
//! All times are durations since an arbitrary origin.

// Netflix's concurrency-limits, Envoy and brpc always limit, and infer a queue from rising latency.
// That would throttle long polls and methods whose latency varies, and so fail programs that work.
// nebula knows each call's deadline, so it waits until calls miss theirs, and then tests whether
// less concurrency makes them faster. The cost is a slower reaction. Each method has its own limit,
// because one latency signal cannot describe a mix of cheap and expensive methods.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod controller;
mod detector;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;

use std::time::Duration;

use self::controller::{Controller, Verdict};
use self::detector::Detector;
use super::fair_queue::{FairQueue, Rivals};
use super::flow::Flow;

/// While load is shed, a call of the heaviest flow waits for at most this many times the unloaded
/// latency.
const MAX_WAIT_FACTOR: u32 = 16;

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
    /// The number of calls in flight when the call started, including itself.
    concurrency: usize,
    /// The controller's round that measures this call, if any.
    round: Option<u64>,
}

impl Ticket {
    /// Classifies a call that ends now. Returns `outcome`, unless the call has reached its
    /// deadline, which may have been `extended`. Ending just before the deadline also counts as a
    /// miss, because the caller's cancellation or the timeout of a nested call can fire slightly
    /// early.
    pub(super) fn outcome(
        &self,
        now: Duration,
        extended: Option<Duration>,
        outcome: Outcome,
    ) -> Outcome {
        let deadline = extended.unwrap_or(self.deadline);
        match now.saturating_sub(deadline) > MIN_STARVATION.max(self.timeout / 10) {
            true => Outcome::Starved,
            false if now.saturating_add(self.timeout / 50) >= deadline => Outcome::Missed,
            false => outcome,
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
    /// The caller gave up earlier, which says nothing about the latency.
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

/// The limit and the queue of a method. `T` wakes a queued call.
pub(super) struct Limiter<T> {
    in_flight: usize,
    detector: Detector,
    /// `None` while the method has no limit.
    controller: Option<Controller>,
    /// Round counter shared by successive controllers, so that a ticket from an earlier controller
    /// never matches the current round.
    rounds: u64,
    queue: FairQueue<Waiting<T>>,
    /// The queue's capacity while no load is shed.
    max_queued: usize,
    evicted: Vec<T>,
}

impl<T> Limiter<T> {
    pub(super) fn new(max_queued: usize) -> Self {
        Self {
            in_flight: 0,
            detector: Detector::default(),
            controller: None,
            rounds: 0,
            queue: FairQueue::new(),
            max_queued,
            evicted: Vec::new(),
        }
    }

    /// The current limit, if there is one.
    pub(super) fn limit(&self) -> Option<usize> {
        self.controller.as_ref().map(Controller::limit)
    }

    /// Whether calls are limited, or much slower than usual.
    pub(super) fn is_congested(&self) -> bool {
        self.controller.is_some() || self.detector.is_slow()
    }

    pub(super) fn expire_slowness(&mut self, now: Duration) {
        self.detector.expire_slowness(now);
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Records a call that starts regardless of the limit.
    pub(super) fn start(&mut self, now: Duration, timeout: Duration) -> Ticket {
        self.in_flight += 1;
        let round = match &mut self.controller {
            Some(controller) => controller.sample(now),
            None => {
                self.detector.started(now, self.in_flight);
                None
            }
        };
        let timeout = timeout.min(MAX_TIMEOUT);
        Ticket {
            started: now,
            timeout,
            deadline: now + timeout,
            concurrency: self.in_flight,
            round,
        }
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
        if self.controller.as_ref().is_some_and(|controller| controller.is_obsolete(now)) {
            self.controller = None;
            self.detector.restart(now, true);
        }
        let Some(controller) = self.controller.as_mut().filter(|it| self.in_flight >= it.limit())
        else {
            return Arrival::Start(self.start(now, timeout));
        };
        let capacity = controller.queue_capacity().min(self.max_queued);
        if self.queue.len() >= capacity {
            controller.note_shed(now);
            let rival = self.queue.victims(flow, 1, Rivals::Any).and_then(|mut all| all.pop());
            let victim = rival.or_else(|| self.queue.oldest_in(flow));
            match victim.and_then(|victim| self.queue.remove(victim)) {
                Some(victim) => self.evicted.push(victim.waiter),
                None => return Arrival::Rejected { retry_after: self.retry_after() },
            }
        }
        let waiting = Waiting { arrived: now, timeout, waiter: waiter() };
        Arrival::Queued(self.queue.push(Some(flow), waiting))
    }

    /// Removes a queued call that no longer waits.
    pub(super) fn leave(&mut self, number: u64) -> Option<T> {
        self.queue.remove(number).map(|waiting| waiting.waiter)
    }

    /// Records the end of a running call. Call [`decided`](Self::decided) afterwards.
    pub(super) fn end(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        match &mut self.controller {
            None => {
                if let Some(trial) = self.detector.ended(now, ticket, outcome, self.in_flight) {
                    self.controller = Some(Controller::new(now, trial, self.rounds + 1));
                }
            }
            Some(controller) => {
                let verdict = controller.ended(now, ticket, outcome);
                self.rounds = controller.round();
                if let Some(verdict) = verdict {
                    self.controller = None;
                    match verdict {
                        Verdict::NotOverloaded => self.detector.refute(now, ticket.timeout),
                        Verdict::Inconclusive => self.detector.restart(now, false),
                    }
                }
            }
        }
        self.in_flight -= 1;
    }

    /// Returns the next queued call that may start, or that is rejected with a `retry_after`.
    pub(super) fn decided(&mut self, now: Duration) -> Option<(T, Result<Ticket, Duration>)> {
        if let Some(waiter) = self.evicted.pop().or_else(|| self.pop_stale(now)) {
            return Some((waiter, Err(self.retry_after())));
        }
        let next = match self.limit() {
            Some(limit) if self.in_flight >= limit => return None,
            Some(_) => self.queue.pop_fair()?,
            None => self.queue.pop_oldest()?,
        };
        let mut ticket = self.start(now, next.timeout);
        ticket.deadline = next.arrived + ticket.timeout;
        Some((next.waiter, Ok(ticket)))
    }

    /// Removes the oldest call if load is shed and that call has waited too long.
    fn pop_stale(&mut self, now: Duration) -> Option<T> {
        let (controller, oldest) = (self.controller.as_mut()?, self.queue.oldest()?);
        let waited = now.saturating_sub(oldest.arrived);
        // A light flow has not caused the backlog, so it may use half of its timeout.
        let may_wait = waited <= oldest.timeout / 2
            && (waited <= controller.unloaded_latency()? * MAX_WAIT_FACTOR
                || self.queue.oldest_has_rival());
        if may_wait || !controller.sheds_load() {
            return None;
        }
        controller.note_shed(now);
        self.queue.pop_oldest().map(|waiting| waiting.waiter)
    }

    /// Estimates the time until the running calls have finished.
    fn retry_after(&self) -> Duration {
        let latency = self.controller.as_ref().and_then(Controller::unloaded_latency);
        latency.unwrap_or(Duration::from_secs(1))
    }
}

/// Call counts and total run times, by outcome.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    completed: u32,
    missed: u32,
    /// The misses that were starved.
    starved: u32,
    useful: Duration,
    wasted: Duration,
}

impl Tally {
    fn add(&mut self, outcome: Outcome, took: Duration) {
        let (count, time) = match outcome {
            Outcome::Completed => (&mut self.completed, &mut self.useful),
            Outcome::Missed | Outcome::Starved => (&mut self.missed, &mut self.wasted),
            Outcome::Cancelled => return,
        };
        *count = count.saturating_add(1);
        *time = time.saturating_add(took);
        self.starved = self.starved.saturating_add(u32::from(outcome == Outcome::Starved));
    }

    fn count(&self) -> u32 {
        self.completed.saturating_add(self.missed)
    }

    fn mean_latency(&self) -> Duration {
        self.useful.saturating_add(self.wasted) / self.count().max(1)
    }

    /// Whether most of the time went into calls that missed their deadlines.
    fn is_collapsed(&self) -> bool {
        self.wasted > self.useful
    }
}
