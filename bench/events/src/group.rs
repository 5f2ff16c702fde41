//! The processes of one round: a publisher and its subscribers.

use std::time::{Duration, Instant};

use harness::Failure;
use harness::meter::Meter;
use harness::process::Process;

use crate::candidates::Candidate;
use crate::workload::Workload;

/// Timeout for all processes to discover each other.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle time after which missing events count as lost.
const LOSS_TIMEOUT: Duration = Duration::from_secs(1);
/// Polling interval for the counts.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A publisher and its subscribers, all connected.
#[derive(Debug)]
pub struct Group {
    /// The publisher process.
    pub publisher: Process,
    subscribers: Vec<Process>,
    /// Measures all processes, including a broker.
    pub meter: Meter,
}

/// A snapshot of one subscriber's event counters.
#[derive(Clone, Copy, Debug)]
pub struct Count {
    /// The sequence number of the first event.
    pub first: f64,
    /// Events received in order.
    pub in_order: f64,
    /// Events received out of order.
    pub out_of_order: f64,
    /// Timestamp in seconds, on the subscriber's clock.
    pub at: f64,
}

impl Count {
    /// The total number of events received.
    pub fn all(&self) -> f64 {
        self.in_order + self.out_of_order
    }
}

impl Group {
    /// Starts the processes, and waits until each subscriber receives what the publisher publishes.
    ///
    /// # Errors
    /// A process exits, or discovery times out.
    pub fn start(candidate: &Candidate, workload: &Workload) -> Result<Self, Failure> {
        let (traffic, bytes) = (workload.traffic().word(), workload.bytes.to_string());
        let mut publisher = Process::start(&["publish", candidate.id, traffic, &bytes])?;
        let line = publisher.line()?;
        let mut words = line.split_whitespace();
        let addr = words.next().ok_or("the publisher did not report its address")?;
        let mut processes = words.map(str::parse).collect::<Result<Vec<u32>, _>>()?;
        processes.push(publisher.id());
        let mut subscribers = Vec::new();
        for _ in 0..workload.subscribers {
            let mut subscriber =
                Process::start(&["subscribe", candidate.id, traffic, &bytes, addr])?;
            subscriber.line()?;
            processes.push(subscriber.id());
            subscribers.push(subscriber);
        }
        let mut group = Self { publisher, subscribers, meter: Meter::with(&processes) };
        group.wait_for_discovery()?;
        Ok(group)
    }

    fn wait_for_discovery(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        while began.elapsed() < DISCOVERY_TIMEOUT {
            let [_] = self.publisher.order("one")?;
            std::thread::sleep(POLL_INTERVAL);
            if self.counts()?.iter().all(|count| count.in_order > 0.0) {
                return Ok(());
            }
        }
        Err("timed out waiting for all subscribers to receive an event".into())
    }

    /// The number of events that each subscriber has received so far.
    ///
    /// # Errors
    /// A subscriber has failed.
    pub fn counts(&mut self) -> Result<Vec<Count>, Failure> {
        let counts = self.subscribers.iter_mut().map(|subscriber| {
            let [first, in_order, out_of_order, at] = subscriber.order("count")?;
            Ok(Count { first, in_order, out_of_order, at })
        });
        counts.collect()
    }

    /// Waits until each subscriber has received all events up to `published`, or events stop
    /// arriving.
    ///
    /// # Errors
    /// A subscriber has failed.
    pub fn receive_rest(&mut self, published: f64) -> Result<Vec<Count>, Failure> {
        let (mut last, mut changed) = (0.0, Instant::now());
        loop {
            let counts = self.counts()?;
            let all = counts.iter().map(Count::all).sum();
            if all != last {
                (last, changed) = (all, Instant::now());
            }
            let complete = counts.iter().all(|count| count.first + count.all() >= published);
            if complete || changed.elapsed() > LOSS_TIMEOUT {
                return Ok(counts);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
