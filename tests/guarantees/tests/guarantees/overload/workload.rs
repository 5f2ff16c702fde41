//! Generates workloads from parts. A workload fixes every call in advance, so that two runs differ
//! only in what the nodes do.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The length of a generated workload, in timeouts.
const LENGTH: f64 = 24.0;
/// The time in which protection must stop costing calls after an overload, in timeouts.
const RECOVERY_TIME: f64 = 10.0;

/// What a handler does.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Part {
    /// Returns without awaiting, like a cache hit.
    Inline,
    Sleep,
    /// Holds a connection of the pool.
    Pool,
    /// Holds the lock of one hot key.
    Lock,
    /// Waits for a worker behind a channel, which also does the work of cancelled calls.
    Worker,
    Hang,
    /// Waits until this many calls have met.
    Rendezvous(usize),
    /// Waits for the next of the broadcasts, which are `time` apart.
    LongPoll,
}

/// A distribution with a mean of one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Spread {
    Fixed,
    Uniform,
    Exponential,
}

impl Spread {
    fn draw(self, rng: &mut StdRng) -> f64 {
        match self {
            Self::Fixed => 1.0,
            Self::Uniform => rng.random_range(0.5..1.5),
            Self::Exponential => -(1.0 - rng.random::<f64>()).ln(),
        }
    }
}

/// Similar calls with Poisson arrivals. Times are in seconds.
#[derive(Clone, Debug)]
pub(super) struct Class {
    pub(super) part: Part,
    pub(super) time: f64,
    pub(super) spread: Spread,
    pub(super) rate: f64,
    pub(super) active: Range<f64>,
    pub(super) timeout: f64,
    /// Whether the caller drops the call after `timeout`, instead of setting a deadline.
    pub(super) cancels: bool,
    /// Which of two methods is called.
    pub(super) method: usize,
    /// The number of nested calls that lead to the part. They alternate between the methods.
    pub(super) depth: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) seed: u64,
    /// The number of providers, which share all resources.
    pub(super) replicas: usize,
    /// Whether the caller has its own node. Local calls cost a fraction of the CPU time.
    pub(super) is_remote: bool,
    pub(super) pool: usize,
    /// Handlers that start during this time wait for its end.
    pub(super) stall: Range<f64>,
    pub(super) classes: Vec<Class>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) class: usize,
    /// The position among the calls of its class.
    pub(super) number: usize,
    pub(super) at: Duration,
    pub(super) time: Duration,
}

impl Workload {
    pub(super) fn generate(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let timeout = pick(rng, &[1.0, 2.0, 5.0]);
        let pool = pick(rng, &[2, 4, 8]);
        let stall_at = timeout * rng.random_range(3.0..16.0);
        let stall = stall_at..stall_at + timeout * pick(rng, &[0.0, 0.0, 0.0, 0.5, 1.2, 3.0]);
        let mut classes = Vec::new();
        for _ in 0..rng.random_range(1..=3) {
            let class = Class::generate(rng, timeout, pool);
            // A class is calm, except for a period with more calls or slower handlers.
            let from = timeout * pick(rng, &[0.0, 3.0, 4.0, 6.0, 12.0]);
            let to = (from + timeout * pick(rng, &[2.0, 6.0, 12.0, LENGTH])).min(timeout * LENGTH);
            let mut peak = Class { active: from..to, ..class.clone() };
            match class.part {
                Part::Sleep | Part::LongPoll => peak.time = timeout * rng.random_range(0.1..1.5),
                _ if rng.random_ratio(1, 3) => peak.time *= rng.random_range(1.0..6.0),
                _ => peak.rate *= pick(rng, &[1.0, 2.2, 3.0, 4.0, 8.0]),
            }
            classes.push(peak);
            if classes.len() == 1 || rng.random_ratio(2, 3) {
                let calm = [0.0..from, to..timeout * LENGTH];
                classes.extend(calm.map(|active| Class { active, ..class.clone() }));
            }
        }
        classes.retain(|class| !class.active.is_empty());
        let replicas = pick(rng, &[1, 1, 1, 2]);
        let is_remote = replicas > 1 || rng.random_ratio(1, 8);
        Self { seed, replicas, is_remote, pool, stall, classes }
    }

    /// A resource is overloaded, and then the load or the handler changes so that nothing is.
    /// Returns the workload, and the time from which its service must have recovered.
    pub(super) fn generate_recovery(seed: u64) -> (Self, Duration) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let timeout = pick(rng, &[1.0, 2.0, 5.0]);
        let pool = pick(rng, &[2, 4, 8]);
        let mut classes = std::iter::repeat_with(|| Class::generate(rng, timeout, pool));
        let calm = classes.find(|it| matches!(it.part, Part::Pool | Part::Lock | Part::Worker));
        let calm = Class { timeout, ..calm.unwrap() };
        let end = timeout * pick(rng, &[8.0, 12.0]);
        let rate = calm.rate * pick(rng, &[3.0, 4.0, 6.0]);
        let overload = Class { active: 0.0..end, rate, ..calm.clone() };
        let sleep =
            |share: f64| Class { part: Part::Sleep, time: timeout * share, rate, ..calm.clone() };
        let afterwards = if rng.random() {
            // Calls this slow resemble the queue that a limit aims for.
            if rng.random() { sleep(rng.random_range(0.4..0.8)) } else { calm }
        } else {
            sleep(rng.random_range(0.02..0.4))
        };
        let active = end..end + 2.0 * RECOVERY_TIME * timeout;
        let classes = vec![overload, Class { active, ..afterwards }];
        let workload = Self { seed, replicas: 1, is_remote: false, pool, stall: 0.0..0.0, classes };
        (workload, Duration::from_secs_f64(end + RECOVERY_TIME * timeout))
    }

    /// All calls, in the order of their arrival.
    pub(super) fn calls(&self) -> Vec<Call> {
        let rng = &mut StdRng::seed_from_u64(self.seed);
        let mut calls = Vec::new();
        for (index, class) in self.classes.iter().enumerate() {
            let mut at = class.active.start;
            for number in 0.. {
                at += Spread::Exponential.draw(rng) / class.rate;
                if at >= class.active.end {
                    break;
                }
                let time = Duration::from_secs_f64(class.time * class.spread.draw(rng));
                calls.push(Call { class: index, number, at: Duration::from_secs_f64(at), time });
            }
        }
        calls.sort_by_key(|call| call.at);
        calls
    }

    /// Whether the part is a resource that is at some time offered 90 % of its capacity.
    pub(super) fn is_saturated(&self, part: Part) -> bool {
        let capacity = match part {
            Part::Pool => self.pool as f64,
            Part::Lock | Part::Worker => 1.0,
            _ => return false,
        };
        let users = || self.classes.iter().filter(|class| class.part == part);
        users().any(|class| {
            let concurrent = users().filter(|other| other.active.contains(&class.active.start));
            concurrent.map(|it| it.rate * it.time).sum::<f64>() >= 0.9 * capacity
        })
    }
}

impl Class {
    /// A class that uses half of its resource, if it has one.
    fn generate(rng: &mut StdRng, timeout: f64, pool: usize) -> Self {
        use Part::*;
        let meeting = Rendezvous(pick(rng, &[2, 8]));
        let parts = [Inline, Sleep, Sleep, Pool, Pool, Pool, Lock, Worker, Hang, meeting, LongPoll];
        let part = pick(rng, &parts);
        let rate = rng.random_range(12.0..36.0) / timeout;
        let (rate, time) = match part {
            Pool => (rate, pool as f64 / rate / 2.0),
            Lock | Worker => (rate, 1.0 / rate / 2.0),
            _ => (rate * pick(rng, &[0.2, 1.0, 1.0]), timeout * rng.random_range(0.01..0.2)),
        };
        Self {
            part,
            time,
            spread: pick(rng, &[Spread::Fixed, Spread::Uniform, Spread::Exponential]),
            rate,
            active: 0.0..0.0,
            timeout: timeout * pick(rng, &[1.0, 1.0, 1.0, 1.0, 0.3, 3.0]),
            cancels: rng.random_ratio(1, 4),
            method: pick(rng, &[0, 0, 0, 0, 1]),
            depth: pick(rng, &[0, 0, 0, 0, 0, 0, 1, 2]),
        }
    }
}

fn pick<T: Copy>(rng: &mut StdRng, values: &[T]) -> T {
    *values.choose(rng).unwrap()
}
