//! Samples this node's served-call counters.

use std::collections::VecDeque;
use std::time::Duration;

use macula::rpc::CallCounts;
use macula::sync::Mutex;
use macula::{Mesh, MethodCalls};
use tokio::time;

use super::logic::runtime::Runtime;
use crate::contract::is_internal_service;

/// The interval between snapshots of the per-method call counts.
const STORE_INTERVAL: Duration = Duration::from_secs(30);

/// Snapshots of the per-method call counts, oldest first. At most two are kept, so the oldest is 30
/// to 60 s old.
#[derive(Debug, Default)]
pub(crate) struct ServedCallHistory(Mutex<VecDeque<(time::Instant, Vec<MethodCalls>)>>);

impl ServedCallHistory {
    /// Returns the calls of the last 30 to 60 s by method, and the length of that window.
    pub(crate) fn recent(&self, mesh: &Mesh) -> (Duration, Vec<MethodCalls>) {
        let mut calls = mesh.served_calls();
        let stored = self.0.lock();
        let Some((since, before)) = stored.front() else { return (Duration::ZERO, calls) };
        // Both lists are in registration order, and mostly contain the same methods.
        let mut before = before.iter().peekable();
        for method in &mut calls {
            let is_same =
                |one: &&MethodCalls| one.service == method.service && one.method == method.method;
            let known = before.next_if(is_same).or_else(|| before.clone().find(is_same));
            if let Some(known) = known {
                method.counts = method.counts.since(&known.counts);
            }
        }
        (since.elapsed(), calls)
    }

    fn store(&self, mesh: &Mesh, now: time::Instant) {
        let mut stored = self.0.lock();
        let is_due = |(last, _): &(time::Instant, _)| now.duration_since(*last) >= STORE_INTERVAL;
        if stored.back().is_none_or(is_due) {
            stored.push_back((now, mesh.served_calls()));
            if stored.len() > 2 {
                stored.pop_front();
            }
        }
    }
}

/// Computes the call metrics in this node's samples.
#[derive(Debug)]
pub(super) struct CallMetricsSampler {
    before: CallCounts,
    at: time::Instant,
}

impl CallMetricsSampler {
    pub(super) fn new() -> Self {
        Self { before: CallCounts::default(), at: time::Instant::now() }
    }

    /// Adds the metrics of the calls since the last sample.
    pub(super) fn add_to(
        &mut self,
        sample: &mut Runtime,
        mesh: &Mesh,
        history: &ServedCallHistory,
    ) {
        let (counts, now) =
            (mesh.all_served_calls(|service| !is_internal_service(service)), time::Instant::now());
        let calls = match counts.ended < self.before.ended {
            // A service was removed, and its calls are no longer counted.
            true => CallCounts::default(),
            false => counts.since(&self.before),
        };
        let seconds = now.duration_since(self.at).as_secs_f64().max(0.1);
        // The cast saturates.
        let per_second = |count: u64| (count as f64 / seconds).ceil() as u32;
        sample.calls_per_second = per_second(calls.ended);
        sample.failed_per_second = per_second(calls.failed);
        (sample.latency_p50, sample.latency_p99) = (calls.percentile(50), calls.percentile(99));
        (self.before, self.at) = (counts, now);
        history.store(mesh, now);
    }
}
