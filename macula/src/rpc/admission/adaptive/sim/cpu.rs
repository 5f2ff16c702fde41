//! Handlers that compute on threads, which share the cores with the node's runtime. The more
//! threads are runnable, the later the runtime notices arrivals, results and deadlines.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::super::flow::Flow;
use super::super::{Arrival, Limiter, Outcome, Ticket};
use super::model::Shape;

const TIMEOUT: Duration = Duration::from_secs(1);
const SLICE: Duration = Duration::from_millis(2);
/// As in tokio's blocking pool.
const MAX_THREADS: usize = 512;
/// From this second on, handlers only wait.
const OVERLOAD_END: usize = 60;
/// The work of lost calls can take the longest first lease to drain.
const STEADY: Range<usize> = 40..OVERLOAD_END;

#[derive(Clone, Copy, Debug)]
struct Workload {
    seed: u64,
    cores: usize,
    shape: Shape,
    /// A handler computes for this many time slices on average, and then waits.
    slices: f64,
    wait: Duration,
    /// A multiple of the capacity.
    load: f64,
    wait_after_overload: Duration,
}

enum Thread {
    Runtime,
    /// It keeps running if its call is lost.
    Handler {
        call: usize,
        slices: u32,
    },
}

enum Call {
    Queued(u64),
    Running(Ticket),
}

struct Node {
    workload: Workload,
    has_limiter: bool,
    rng: StdRng,
    now: Duration,
    limiter: Limiter<usize>,
    run_queue: VecDeque<Thread>,
    without_thread: VecDeque<Thread>,
    arrived: usize,
    /// With their deadlines.
    calls: BTreeMap<usize, (Duration, Call)>,
    results: VecDeque<(Duration, usize)>,
    successes_per_second: Vec<f64>,
}

impl Workload {
    fn capacity(&self) -> f64 {
        self.cores as f64 / (self.slices * SLICE.as_secs_f64())
    }

    fn sent_at(&self, call: usize) -> Duration {
        Duration::from_secs_f64(call as f64 / (self.load * self.capacity()))
    }

    /// Goodput in these seconds, as a share of the capacity.
    fn goodput(self, has_limiter: bool, seconds: Range<usize>) -> f64 {
        let mut node = Node {
            workload: self,
            has_limiter,
            rng: StdRng::seed_from_u64(self.seed),
            now: Duration::ZERO,
            limiter: Limiter::new(1024),
            run_queue: VecDeque::from([Thread::Runtime]),
            without_thread: VecDeque::new(),
            arrived: 0,
            calls: BTreeMap::new(),
            results: VecDeque::new(),
            successes_per_second: vec![0.0; seconds.end + 1],
        };
        while node.second() < seconds.end {
            node.run_slice();
        }
        let possible = seconds.len() as f64 * self.capacity();
        node.successes_per_second[seconds].iter().sum::<f64>() / possible
    }
}

impl Node {
    fn second(&self) -> usize {
        self.now.as_secs() as usize
    }

    /// Schedules the threads round-robin. The runtime waits for most of a cycle, but takes no time.
    fn run_slice(&mut self) {
        self.now += SLICE;
        let mut idle_cores = self.workload.cores;
        for _ in 0..self.run_queue.len() {
            match self.run_queue.pop_front().unwrap() {
                Thread::Runtime => {
                    let threads = self.run_queue.len();
                    let position = self.rng.random_range(threads.div_ceil(2)..=threads);
                    self.run_queue.insert(position, Thread::Runtime);
                    self.poll();
                    continue;
                }
                Thread::Handler { call, slices: 0 | 1 } => {
                    self.results.push_back((self.now + self.workload.wait, call));
                }
                Thread::Handler { call, slices } => {
                    self.run_queue.push_back(Thread::Handler { call, slices: slices - 1 });
                }
            }
            idle_cores -= 1;
            if idle_cores == 0 {
                break;
            }
        }
        let free = (MAX_THREADS - self.run_queue.len()).min(self.without_thread.len());
        self.run_queue.extend(self.without_thread.drain(..free));
    }

    fn poll(&mut self) {
        let now = self.now;
        while let Some((_, call)) = self.results.pop_front_if(|(at, _)| *at <= now) {
            self.end(call, Outcome::Completed);
        }
        while let Some((&call, _)) = self.calls.first_key_value().filter(|(_, it)| it.0 <= now) {
            self.end(call, Outcome::Missed);
        }
        while self.workload.sent_at(self.arrived) <= now {
            self.arrive(self.arrived);
            self.arrived += 1;
        }
        while let Some((call, decision)) = self.limiter.next_decision(now) {
            self.calls.remove(&call);
            decision.into_iter().for_each(|ticket| self.start(call, ticket));
        }
    }

    fn arrive(&mut self, call: usize) {
        let arrival = if self.has_limiter {
            self.limiter.arrive(self.now, Flow::default(), TIMEOUT, || call)
        } else {
            Arrival::Start(self.limiter.start(self.now, TIMEOUT))
        };
        match arrival {
            Arrival::Start(ticket) => self.start(call, ticket),
            Arrival::Queued(number) => {
                self.calls.insert(call, (self.now + TIMEOUT, Call::Queued(number)));
            }
            Arrival::Rejected { .. } => {}
        }
    }

    fn start(&mut self, call: usize, ticket: Ticket) {
        self.calls.insert(call, (ticket.deadline, Call::Running(ticket)));
        if self.second() < OVERLOAD_END {
            let slices = self.workload.slices * self.workload.shape.draw(&mut self.rng);
            self.without_thread.push_back(Thread::Handler { call, slices: slices.round() as u32 });
        } else {
            self.results.push_back((self.now + self.workload.wait_after_overload, call));
        }
    }

    fn end(&mut self, call: usize, outcome: Outcome) {
        match self.calls.remove(&call) {
            Some((_, Call::Queued(number))) => drop(self.limiter.leave(number)),
            Some((_, Call::Running(ticket))) => {
                self.limiter.end(self.now, ticket, ticket.outcome(self.now, None, outcome));
                let second = self.second();
                let is_in_time = self.now < self.workload.sent_at(call) + TIMEOUT;
                self.successes_per_second[second] += f64::from(is_in_time);
            }
            None => {}
        }
    }
}

const USUAL: Workload = Workload {
    seed: 0,
    cores: 1,
    shape: Shape::Uniform,
    slices: 5.0,
    wait: Duration::ZERO,
    load: 2.0,
    wait_after_overload: Duration::ZERO,
};

fn workloads() -> impl Iterator<Item = Workload> {
    let sizes = [(1, 5.0, 0), (1, 3.0, 0), (1, 15.0, 0), (2, 5.0, 0), (4, 15.0, 0), (1, 5.0, 100)];
    let sized = sizes.into_iter().flat_map(|(cores, slices, wait)| {
        let wait = Duration::from_millis(wait);
        [1.3, 2.0, 5.0].map(|load| Workload { cores, slices, wait, load, ..USUAL })
    });
    let shaped = sized.flat_map(|it| Shape::ALL.map(|shape| Workload { shape, ..it }));
    let seeded = shaped.zip(0..).map(|(it, seed)| Workload { seed, ..it });
    seeded.step_by(test_support::by_profile(7, 7, 1))
}

#[track_caller]
fn assert_at_least(min: f64, results: impl Iterator<Item = (f64, Workload)>) {
    let missed = results.filter(|(result, _)| *result < min).map(|it| format!("{it:.2?}\n"));
    let missed = String::from_iter(missed);
    assert!(missed.is_empty(), "below {min}:\n{missed}");
}

#[test]
fn goodput_of_handlers_that_compute_recovers() {
    assert!(USUAL.goodput(false, STEADY) < 0.1);
    assert_at_least(0.8, workloads().map(|it| (it.goodput(true, STEADY), it)));
}

#[test]
fn limit_does_not_outlive_the_saturation_of_the_cpu() {
    let waits = [1, 25, 100, 300, 450, 600, 800].map(Duration::from_millis).into_iter().cycle();
    let workloads =
        workloads().zip(waits).map(|(it, wait)| Workload { wait_after_overload: wait, ..it });
    let later = OVERLOAD_END + 10..OVERLOAD_END + 15;
    assert_at_least(0.97, workloads.map(|it| (it.goodput(true, later.clone()) / it.load, it)));
}
