//! A round: one measurement of one system under test.

use std::time::Duration;

use harness::Failure;

use crate::candidates::Candidate;
use crate::group::{Count, Group};
use crate::sample::Sample;
use crate::workload::{Measure, Workload};

/// The durations of a round's phases.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// The warm-up time before the measurement.
    pub warm_up: Duration,
    /// The duration of the measurement.
    pub slice: Duration,
}

/// Starts the processes of a system under test, measures the workload, and stops them.
///
/// # Errors
/// A process fails.
pub fn run(candidate: &Candidate, workload: &Workload, times: Times) -> Result<Sample, Failure> {
    let group = Group::start(candidate, workload)?;
    match workload.measure {
        Measure::Throughput => throughput(group, times),
        Measure::Latency => latency(group, times),
        Measure::Calls => calls(group, times),
    }
}

fn throughput(mut group: Group, times: Times) -> Result<Sample, Failure> {
    let mark = group.meter.mark()?;
    let before = group.counts()?;
    let [] = group.publisher.order("start")?;
    std::thread::sleep(times.warm_up);
    let (from, [published_from, at_from]) = (group.counts()?, group.publisher.order("count")?);
    std::thread::sleep(times.slice);
    let (to, [published_to, at_to]) = (group.counts()?, group.publisher.order("count")?);
    let [published] = group.publisher.order("stop")?;
    let end = group.receive_rest(published)?;
    let used = group.meter.since(mark)?;

    let expected = end.iter().map(|count| published - count.first).sum();
    let received: f64 = end.iter().map(Count::all).sum();
    let earlier: f64 = before.iter().map(Count::all).sum();
    Ok(Sample {
        published: (published_to - published_from) / (at_to - at_from),
        delivered: rate(&from, &to),
        cpu: used.cpu.as_secs_f64() * 1e6 / (received - earlier),
        expected,
        lost: expected - received,
        out_of_order: end.iter().map(|count| count.out_of_order).sum(),
        others: used.others,
        ..Sample::default()
    })
}

fn latency(mut group: Group, times: Times) -> Result<Sample, Failure> {
    let mark = group.meter.mark()?;
    let [count, per_second, p50, p99] = group.publisher.order(&order("round-trips", times))?;
    let used = group.meter.since(mark)?;
    // A round trip is two deliveries.
    Ok(Sample {
        delivered: per_second * 2.0,
        p50: p50 / 2.0,
        p99: p99 / 2.0,
        cpu: used.cpu.as_secs_f64() * 1e6 / (count * 2.0),
        others: used.others,
        ..Sample::default()
    })
}

fn calls(mut group: Group, times: Times) -> Result<Sample, Failure> {
    let mark = group.meter.mark()?;
    let [_, _, p50, p99] = group.publisher.order(&order("calls", times))?;
    let [] = group.publisher.order("start")?;
    let from = group.counts()?;
    let [_, _, _, p99_beside] = group.publisher.order(&order("calls", times))?;
    let to = group.counts()?;
    let [_] = group.publisher.order("stop")?;
    let delivered = rate(&from, &to);
    let others = group.meter.since(mark)?.others;
    Ok(Sample { delivered, p50, p99, p99_beside, others, ..Sample::default() })
}

/// Events received per second between two snapshots, summed over all subscribers.
fn rate(from: &[Count], to: &[Count]) -> f64 {
    from.iter().zip(to).map(|(from, to)| (to.all() - from.all()) / (to.at - from.at)).sum()
}

fn order(name: &str, times: Times) -> String {
    format!("{name} {} {}", times.warm_up.as_millis(), times.slice.as_millis())
}
