//! Discrete-event model: callers, a limiter for each replica, and handlers that wait for a FIFO pool.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::super::flow::Flow;
use super::super::{Arrival, Limiter, Outcome, Ticket};

/// A distribution of service times, with a mean of one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Fixed,
    Uniform,
    Exponential,
    /// Nine calls in ten are fast, and the others take ten times as long.
    Bimodal,
}

impl Shape {
    pub(super) const ALL: [Self; 4] =
        [Self::Fixed, Self::Uniform, Self::Exponential, Self::Bimodal];

    pub(super) fn draw(self, rng: &mut StdRng) -> f64 {
        match self {
            Self::Fixed => 1.0,
            Self::Uniform => rng.random_range(0.5..1.5),
            Self::Exponential => -(1.0 - rng.random::<f64>()).ln(),
            Self::Bimodal => (if rng.random_ratio(9, 10) { 1.0 } else { 10.0 }) / 1.9,
        }
    }

    pub(super) fn median(self) -> f64 {
        match self {
            Self::Fixed | Self::Uniform => 1.0,
            Self::Exponential => std::f64::consts::LN_2,
            Self::Bimodal => 1.0 / 1.9,
        }
    }
}

/// Draws the service time of a call that gets a connection at this time. `None` is a cache hit,
/// which needs no connection.
pub(super) type Work<'a> = &'a dyn Fn(f64, &mut StdRng) -> Option<f64>;

/// One run. Times are in seconds.
#[derive(Clone)]
pub(super) struct Scenario<'a> {
    pub(super) seed: u64,
    pub(super) duration: f64,
    pub(super) timeout: f64,
    pub(super) pool: usize,
    /// The number of nodes that share the pool. They get the calls in turn.
    pub(super) replicas: usize,
    /// From this time on, the pool has no limit.
    pub(super) bottleneck_until: f64,
    /// The flows, each with its request rate (per second) as a function of time.
    pub(super) load: &'a [(Flow, &'a dyn Fn(f64) -> f64)],
    pub(super) work: Work<'a>,
    /// Maximum number of attempts per request.
    pub(super) attempts: u32,
    /// The pool makes no progress during this time.
    pub(super) stall: Range<f64>,
    pub(super) has_limiter: bool,
}

/// The result of one request, with all its attempts.
pub(super) struct Request {
    pub(super) flow: Flow,
    pub(super) arrived: f64,
    /// `None` if all attempts failed.
    pub(super) latency: Option<f64>,
    pub(super) was_rejected: bool,
    attempts: u32,
}

enum Event {
    Attempt { request: usize },
    Done { call: usize },
    Deadline { call: usize },
}

enum State {
    Queued(u64),
    Running { ticket: Ticket, has_connection: bool },
    Ended,
}

struct Call {
    request: usize,
    work: Option<f64>,
    state: State,
}

struct Model<'a> {
    scenario: &'a Scenario<'a>,
    rng: StdRng,
    now: Duration,
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    limiters: Vec<Limiter<usize>>,
    requests: Vec<Request>,
    calls: Vec<Call>,
    /// The wait list of the pool: calls by their start order.
    waiting: BTreeSet<(Duration, usize)>,
    busy: usize,
}

impl Scenario<'_> {
    pub(super) fn run(&self) -> Vec<Request> {
        let mut model = Model {
            scenario: self,
            rng: StdRng::seed_from_u64(self.seed),
            now: Duration::ZERO,
            events: BTreeMap::new(),
            scheduled: 0,
            limiters: Vec::from_iter((0..self.replicas).map(|_| Limiter::new(usize::MAX))),
            requests: Vec::new(),
            calls: Vec::new(),
            waiting: BTreeSet::new(),
            busy: 0,
        };
        for &(flow, rate) in self.load {
            let mut arrived = 0.0;
            while arrived < self.duration {
                model.schedule(arrived, Event::Attempt { request: model.requests.len() });
                let request =
                    Request { flow, arrived, latency: None, was_rejected: false, attempts: 0 };
                model.requests.push(request);
                arrived += Shape::Exponential.draw(&mut model.rng) / rate(arrived);
            }
        }
        while let Some(((now, _), event)) = model.events.pop_first() {
            model.now = now;
            model.handle(event);
            model.dispatch();
        }
        model.requests
    }
}

impl Model<'_> {
    fn schedule(&mut self, after: f64, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now + Duration::from_secs_f64(after), self.scheduled), event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Attempt { request } => self.arrive(request),
            Event::Done { call } => self.end(call, Outcome::Completed),
            Event::Deadline { call } => self.end(call, Outcome::Missed),
        }
    }

    fn arrive(&mut self, request: usize) {
        let call = self.calls.len();
        let timeout = Duration::from_secs_f64(self.scenario.timeout);
        let work = (self.scenario.work)(self.now.as_secs_f64(), &mut self.rng);
        self.calls.push(Call { request, work, state: State::Ended });
        self.requests[request].attempts += 1;
        let limiter = &mut self.limiters[call % self.scenario.replicas];
        let arrival = if self.scenario.has_limiter {
            limiter.arrive(self.now, self.requests[request].flow, timeout, || call)
        } else {
            Arrival::Start(limiter.start(self.now, timeout))
        };
        match arrival {
            Arrival::Start(ticket) => self.start(call, ticket),
            Arrival::Queued(number) => self.calls[call].state = State::Queued(number),
            Arrival::Rejected { .. } => return self.fail(call, true),
        }
        self.schedule(self.scenario.timeout, Event::Deadline { call });
    }

    fn start(&mut self, call: usize, ticket: Ticket) {
        self.calls[call].state = State::Running { ticket, has_connection: false };
        match self.calls[call].work {
            Some(_) => drop(self.waiting.insert((self.now, call))),
            None => self.schedule(0.001, Event::Done { call }),
        }
    }

    fn end(&mut self, call: usize, outcome: Outcome) {
        let limiter = &mut self.limiters[call % self.scenario.replicas];
        match std::mem::replace(&mut self.calls[call].state, State::Ended) {
            State::Ended => return,
            State::Queued(number) => drop(limiter.leave(number)),
            State::Running { ticket, has_connection } => {
                self.busy -= usize::from(has_connection);
                self.waiting.remove(&(ticket.started, call));
                limiter.end(self.now, ticket, outcome);
            }
        }
        if outcome == Outcome::Completed {
            let request = &mut self.requests[self.calls[call].request];
            request.latency = Some(self.now.as_secs_f64() - request.arrived);
        } else {
            self.fail(call, false);
        }
    }

    fn fail(&mut self, call: usize, is_rejected: bool) {
        self.calls[call].state = State::Ended;
        let request = self.calls[call].request;
        self.requests[request].was_rejected |= is_rejected;
        if self.requests[request].attempts < self.scenario.attempts {
            self.schedule(0.1, Event::Attempt { request });
        }
    }

    /// Starts the calls that the limiter admits, and hands out free connections.
    fn dispatch(&mut self) {
        while let Some((call, decision)) =
            self.limiters.iter_mut().find_map(|it| it.next_decision(self.now))
        {
            match decision {
                Ok(ticket) => self.start(call, ticket),
                Err(_) => self.fail(call, true),
            }
        }
        let is_unbounded = self.now.as_secs_f64() >= self.scenario.bottleneck_until;
        while (is_unbounded || self.busy < self.scenario.pool)
            && let Some((_, call)) = self.waiting.pop_first()
        {
            let Call { work: Some(work), state: State::Running { has_connection, .. }, .. } =
                &mut self.calls[call]
            else {
                panic!("only running calls wait for the pool");
            };
            *has_connection = true;
            self.busy += 1;
            let now = self.now.as_secs_f64();
            let stall = &self.scenario.stall;
            let elapsed = *work + if stall.contains(&now) { stall.end - now } else { 0.0 };
            self.schedule(elapsed, Event::Done { call });
        }
    }
}

/// Statistics of the requests that arrived in one time range.
#[derive(Debug)]
pub(super) struct Summary {
    /// Successes per second.
    pub(super) goodput: f64,
    /// The share of requests that succeeded.
    pub(super) success: f64,
    pub(super) median_latency: f64,
    pub(super) rejected: usize,
}

impl Summary {
    pub(super) fn new<'r>(all: impl IntoIterator<Item = &'r Request>, range: Range<f64>) -> Self {
        let requests = Vec::from_iter(all.into_iter().filter(|it| range.contains(&it.arrived)));
        let mut latencies = Vec::from_iter(requests.iter().filter_map(|it| it.latency));
        latencies.sort_by(f64::total_cmp);
        Self {
            goodput: latencies.len() as f64 / (range.end - range.start),
            success: latencies.len() as f64 / requests.len() as f64,
            median_latency: latencies.get(latencies.len() / 2).copied().unwrap_or(f64::INFINITY),
            rejected: requests.iter().filter(|it| it.was_rejected).count(),
        }
    }
}
