//! A node's calls in the last 30 to 60 s: those that it made, by calling service, method and target
//! node, and those that it served.
//!
//! Guarantee: every call of an application's service is counted once, on the node where it ended.
//! A successful local call costs one atomic increment. The first 32 in each second are sampled for
//! their caller and latency, and the rest are spread over those samples.
//!
//! Limits: at most 4,096 edges, and 1,024 more for calls that fail. Further calls are counted
//! without their caller and node. Calls by name add at most 2,048 methods.

// Control flow: `call/plan/recorder.rs` records each outcome in an edge (`edge.rs`) of its method.
// Once a second, `diagnostics/monitor.rs` flushes the local calls into the served calls (`served.rs`).
// The CLI decides what is failing, in `rows/edges.rs`.

pub(crate) mod edge;
pub(crate) mod report;
mod served;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use macula::MethodCalls;
use macula::identity::NodeId;
use macula::rpc::CallCounts;
use nebula_util::fnv::method_id;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use self::edge::{CallEdge, Describe, FinishedCalls};
use self::report::{FailedCall, FailureCause, OutgoingCalls};
use self::served::CountsByMethod;
use super::logic::outcome::WorkOutcome;
use super::truncated;
use crate::contract::info::is_internal_service;

const MAX_EDGES: usize = 4096;
const MAX_FAILING_EDGES: usize = MAX_EDGES + 1024;
const MAX_METHODS: usize = 2048;
const MAX_REPORTED_EDGES: usize = 512;
const MAX_NAME_BYTES: usize = 128;
/// A report covers the current and the previous window.
const WINDOW: Duration = Duration::from_secs(30);
/// The number of local calls per method that are sampled between two flushes.
const LOCAL_SAMPLES: u64 = 32;
const MAX_FAILED_CALLS: usize = 64;
const MAX_ERROR_BYTES: usize = 1024;
/// Formatting an error takes microseconds, so at most one failed call per interval is logged.
const MIN_LOG_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(crate) struct CallTable {
    methods: Mutex<BTreeMap<u64, Arc<MethodStatistics>>>,
    edge_count: Arc<AtomicUsize>,
    /// What the mesh does not count of the served calls: local calls, and method errors.
    served: Mutex<CountsByMethod>,
    /// The starts of the current and the previous window, with the served calls until then.
    windows: Mutex<VecDeque<(Instant, CountsByMethod)>>,
    /// Newest first.
    failed: Mutex<VecDeque<(Instant, FailedCall)>>,
}

/// The statistics of the calls of one method.
#[derive(Debug)]
pub(crate) struct MethodStatistics {
    service: Box<str>,
    method: Box<str>,
    local_node: (NodeId, Arc<str>),
    edge_count: Arc<AtomicUsize>,
    /// Successful local calls since the last flush.
    local_successes: AtomicU64,
    state: Mutex<MethodState>,
}

/// The calling service.
pub(crate) type CallingService = Option<&'static str>;
pub(crate) type Target<'a> = Option<(NodeId, &'a Arc<str>)>;

#[derive(Debug, Default)]
struct MethodState {
    edges: BTreeMap<(Option<NodeId>, CallingService), CallEdge>,
    local_samples: Vec<(CallingService, Duration)>,
    unflushed: FlushedCalls,
}

/// The calls of one method since the last flush.
#[derive(Debug, Default)]
pub(crate) struct FlushedCalls {
    /// The attempts on this node itself, which the mesh does not see.
    pub(crate) local: CallCounts,
    /// All finished calls: the successes, the method errors and the failures.
    pub(crate) outcomes: [u64; 3],
}

impl CallTable {
    /// Returns the statistics of a method, or `None` if its calls are not counted. The methods of
    /// typed clients are always counted, because the program bounds their number.
    pub(crate) fn get(
        &self,
        service: &str,
        method: &str,
        is_typed: bool,
        local_node: &(NodeId, Arc<str>),
    ) -> Option<Arc<MethodStatistics>> {
        let id = method_id(service, method);
        let mut methods = self.methods.lock();
        let has_capacity = is_typed || methods.len() < MAX_METHODS || methods.contains_key(&id);
        if is_internal_service(service) || !has_capacity {
            return None;
        }
        let new = || MethodStatistics {
            service: truncated(service, MAX_NAME_BYTES).into(),
            method: truncated(method, MAX_NAME_BYTES).into(),
            local_node: local_node.clone(),
            edge_count: Arc::clone(&self.edge_count),
            local_successes: AtomicU64::new(0),
            state: Mutex::default(),
        };
        Some(Arc::clone(methods.entry(id).or_insert_with(|| Arc::new(new()))))
    }

    /// Call once a second. Passes each method's calls since the last flush to `consume`.
    pub(crate) fn flush(&self, now: Instant, mut consume: impl FnMut(&str, &str, FlushedCalls)) {
        for method in self.all() {
            let mut state = method.state.lock();
            method.flush_local(&mut state, now);
            let calls = std::mem::take(&mut state.unflushed);
            drop(state);
            self.add_served(&method.service, &method.method, &calls.local);
            if calls.local.ended > 0 || calls.outcomes != [0; 3] {
                consume(&method.service, &method.method, calls);
            }
        }
    }

    /// Starts a new window if it is due. `remote` returns the counts of the mesh.
    pub(crate) fn rotate(&self, now: Instant, remote: impl FnOnce() -> Vec<MethodCalls>) {
        let mut windows = self.windows.lock();
        if windows.front().is_some_and(|(start, _)| now < *start + WINDOW) {
            return;
        }
        if !windows.is_empty() {
            self.methods.lock().retain(|_, method| {
                let is_in_use = Arc::strong_count(method) > 1;
                let edges = &mut method.state.lock().edges;
                let before = edges.len();
                edges.retain(|_, edge| edge.rotate(now));
                self.edge_count.fetch_sub(before - edges.len(), Relaxed);
                is_in_use || !edges.is_empty()
            });
        }
        windows.truncate(1);
        windows.push_front((now, served::by_method(self.served_totals(remote()))));
    }

    pub(crate) fn log_failure(
        &self,
        service: &str,
        method: &str,
        cause: &str,
        error: &dyn Display,
    ) {
        let now = Instant::now();
        if self.failed.lock().front().is_some_and(|(last, _)| now < *last + MIN_LOG_INTERVAL) {
            return;
        }
        let error = truncated(&error.to_string(), MAX_ERROR_BYTES).to_owned();
        let [service, method, cause] = [service, method, cause].map(str::to_owned);
        let mut failed = self.failed.lock();
        failed.truncate(MAX_FAILED_CALLS - 1);
        failed.push_front((now, FailedCall { age: Duration::ZERO, service, method, error, cause }));
    }

    pub(crate) fn failed_calls(&self) -> Vec<FailedCall> {
        let failed = self.failed.lock();
        failed.iter().map(|(at, call)| FailedCall { age: at.elapsed(), ..call.clone() }).collect()
    }

    /// Returns the length of the window, and up to 512 edges: failing ones first, then the busiest.
    pub(crate) fn report(&self, now: Instant) -> (Duration, Vec<OutgoingCalls>) {
        let mut edges = Vec::new();
        for method in self.all() {
            let mut state = method.state.lock();
            method.flush_local(&mut state, now);
            edges.extend(state.edges.iter().map(|((node_id, caller), edge)| {
                let calls = OutgoingCalls {
                    caller: caller.map(str::to_owned),
                    service: method.service.to_string(),
                    method: method.method.to_string(),
                    node_id: *node_id,
                    ..edge.report(now)
                };
                (Reverse(edge.report_rank()), calls)
            }));
        }
        edges.sort_by_key(|(rank, _)| *rank);
        let edges = edges.into_iter().take(MAX_REPORTED_EDGES).map(|(_, calls)| calls);
        let start = self.windows.lock().back().map_or(now, |(start, _)| *start);
        (now.saturating_duration_since(start), edges.collect())
    }

    fn all(&self) -> Vec<Arc<MethodStatistics>> {
        self.methods.lock().values().cloned().collect()
    }
}

impl MethodStatistics {
    pub(crate) fn local_target(&self) -> Target<'_> {
        Some((self.local_node.0, &self.local_node.1))
    }

    #[inline]
    pub(crate) fn record(
        &self,
        origin: CallingService,
        target: Target<'_>,
        calls: FinishedCalls,
        describe: Describe<'_>,
    ) {
        self.record_in(&mut self.state.lock(), origin, target, calls, describe);
    }

    /// Counts a successful local call that began at `began`.
    #[inline(always)]
    pub(crate) fn count_local(&self, began: Instant, origin: impl FnOnce() -> CallingService) {
        if self.local_successes.fetch_add(1, Relaxed) < LOCAL_SAMPLES {
            self.sample_local(began, origin());
        }
    }

    #[cold]
    #[inline(never)]
    fn sample_local(&self, began: Instant, origin: CallingService) {
        let sample = (origin, began.elapsed());
        self.state.lock().local_samples.push(sample);
    }

    fn flush_local(&self, state: &mut MethodState, at: Instant) {
        if state.local_samples.is_empty() {
            return;
        }
        let samples = std::mem::take(&mut state.local_samples);
        let mut unassigned = self.local_successes.swap(0, Relaxed);
        let describe = &mut || (FailureCause::Other, String::new());
        for (remaining, (origin, elapsed)) in (1..=samples.len() as u64).rev().zip(samples) {
            let count = unassigned / remaining;
            unassigned -= count;
            let calls = FinishedCalls { outcome: WorkOutcome::Succeeded, count, elapsed, at };
            self.record_in(state, origin, self.local_target(), calls, describe);
        }
    }

    #[inline]
    fn record_in(
        &self,
        state: &mut MethodState,
        origin: CallingService,
        target: Target<'_>,
        calls: FinishedCalls,
        describe: Describe<'_>,
    ) {
        let (node, name) = target.unzip();
        // As for remote callers, an early cancellation is not a failure of the method.
        if node == Some(self.local_node.0) && !matches!(calls.outcome, WorkOutcome::Cancelled) {
            calls.add_to(&mut state.unflushed.local);
        }
        let [succeeded, errors, failed] = &mut state.unflushed.outcomes;
        match calls.outcome {
            WorkOutcome::Succeeded => *succeeded += calls.count,
            WorkOutcome::Error => *errors += calls.count,
            WorkOutcome::Failed(_) => *failed += calls.count,
            _ => {}
        }
        match state.edges.get_mut(&(node, origin)) {
            Some(edge) => edge.record(calls, describe),
            None => {
                self.add_edge(state, (node, origin), name, calls.outcome).record(calls, describe)
            }
        }
    }

    #[cold]
    fn add_edge<'s>(
        &self,
        state: &'s mut MethodState,
        key: (Option<NodeId>, CallingService),
        name: Option<&Arc<str>>,
        outcome: WorkOutcome,
    ) -> &'s mut CallEdge {
        let has_reply = matches!(outcome, WorkOutcome::Succeeded | WorkOutcome::Error);
        let limit = if has_reply { MAX_EDGES } else { MAX_FAILING_EDGES };
        let has_capacity = self.edge_count.load(Relaxed) < limit;
        let (key, name) = if has_capacity { (key, name) } else { ((None, None), None) };
        state.edges.entry(key).or_insert_with(|| {
            self.edge_count.fetch_add(1, Relaxed);
            CallEdge::new(name.cloned())
        })
    }
}

#[cfg(test)]
mod tests;
