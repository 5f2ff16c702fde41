//! The workloads of the benchmark: the size of events, the number of subscribers and the traffic.

use std::str::FromStr;

use harness::Failure;

/// The pattern in which a publisher sends events.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Traffic {
    /// As fast as possible, without replies.
    Stream,
    /// One at a time: the next event is sent after the reply to the previous event.
    RoundTrips,
}

impl Traffic {
    /// The command-line argument that selects this pattern.
    pub fn word(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::RoundTrips => "round-trips",
        }
    }
}

impl FromStr for Traffic {
    type Err = Failure;

    fn from_str(word: &str) -> Result<Self, Failure> {
        let all = [Self::Stream, Self::RoundTrips];
        let found = all.into_iter().find(|one| one.word() == word);
        found.ok_or_else(|| format!("unknown traffic pattern `{word}`").into())
    }
}

/// The metric that a workload measures in each round.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Measure {
    /// Throughput, with events published as fast as possible.
    Throughput,
    /// The latency of one delivery.
    Latency,
    /// Calls to the subscriber, with and without a concurrent stream of events to it.
    Calls,
}

/// A workload for all candidates.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The heading of the workload's table.
    pub title: &'static str,
    /// The quantity that this workload measures.
    pub measure: Measure,
    /// The size of an event in bytes.
    pub bytes: usize,
    /// The number of subscriber processes.
    pub subscribers: usize,
    /// The target for nebula.
    pub limit: TargetLimit,
}

/// The target of a workload.
#[derive(Clone, Copy, Debug)]
pub enum TargetLimit {
    /// Minimum events per second for each subscriber.
    PerSecond(f64),
    /// Maximum latency in microseconds, at p50 and p99.
    Micros([f64; 2]),
    /// Maximum ratio of call p99 with concurrent events to call p99 without events.
    Times(f64),
}

/// All workloads.
pub const WORKLOADS: &[Workload] = &[
    workload("128 B, 1 subscriber", Measure::Throughput, 128, 1, TargetLimit::PerSecond(1e6)),
    workload("128 B, 4 subscribers", Measure::Throughput, 128, 4, TargetLimit::PerSecond(4e5)),
    workload("4 KiB, 1 subscriber", Measure::Throughput, 4 << 10, 1, TargetLimit::PerSecond(8e4)),
    workload("64 B, one at a time", Measure::Latency, 64, 1, TargetLimit::Micros([60.0, 150.0])),
    workload(
        "64 B calls during a stream of 128 B events",
        Measure::Calls,
        128,
        1,
        TargetLimit::Times(3.0),
    ),
];

const fn workload(
    title: &'static str,
    measure: Measure,
    bytes: usize,
    subscribers: usize,
    limit: TargetLimit,
) -> Workload {
    Workload { title, measure, bytes, subscribers, limit }
}

impl Workload {
    /// The pattern in which the publisher of this workload sends events.
    pub fn traffic(&self) -> Traffic {
        match self.measure {
            Measure::Latency => Traffic::RoundTrips,
            Measure::Throughput | Measure::Calls => Traffic::Stream,
        }
    }
}
