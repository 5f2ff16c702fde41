//! The workloads of the benchmark: the size of events, the number of subscribers and the traffic.

use std::str::FromStr;

use harness::Failure;

/// The pattern in which a publisher sends events.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Traffic {
    /// As fast as possible, without answers.
    Stream,
    /// One at a time; the next one is sent when the last one is answered.
    RoundTrips,
}

impl Traffic {
    /// The word for it in the arguments of a process.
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
        found.ok_or_else(|| format!("no traffic is called `{word}`").into())
    }
}

/// The quantity that one turn of a workload measures.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Measure {
    /// Events that are published as fast as possible.
    Throughput,
    /// The time of one delivery.
    Latency,
    /// Calls to the subscriber, alone and beside a stream of events to it.
    Calls,
}

/// A workload for all candidates.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The heading of its table.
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
    /// At least so many events per second for each subscriber.
    PerSecond(f64),
    /// At most so many microseconds at the median, and at the 99th percentile.
    Micros([f64; 2]),
    /// Calls beside events take at most so many times as long as alone, at the 99th percentile.
    Times(f64),
}

/// All workloads.
pub const WORKLOADS: &[Workload] = &[
    workload("128 B, 1 subscriber", Measure::Throughput, 128, 1, TargetLimit::PerSecond(1e6)),
    workload("128 B, 4 subscribers", Measure::Throughput, 128, 4, TargetLimit::PerSecond(4e5)),
    workload("4 KiB, 1 subscriber", Measure::Throughput, 4 << 10, 1, TargetLimit::PerSecond(8e4)),
    workload("64 B, one at a time", Measure::Latency, 64, 1, TargetLimit::Micros([60.0, 150.0])),
    workload(
        "Calls of 64 B beside events of 128 B",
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
