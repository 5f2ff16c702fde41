//! Load and health of the instances of one service, as one calling node sees them.
//!
//! The table adjusts the candidates of a call before its policy orders them:
//!
//! - **Load** is this caller's calls in flight, plus the load of other callers that the instance
//!   last reported.
//! - An instance that **rejected** a call is deferred until its `retry_after`.
//! - An instance that is **congested** is deferred while another has clearly less load. Policies that
//!   compare loads anyway do not need this.
//! - A **new** instance is deferred with a probability that falls to zero (slow start).
//!
//! It also compares the instances' rates of method errors: see [`InstanceTable::is_error_prone`].
//!
//! Limits: there is an entry for each instance that was ranked or called, until
//! [`retain`](InstanceTable::retain) removes it.

mod error_rate;

use std::collections::BTreeMap;
use std::time::Duration;

use macula::identity::NodeId;
use rand::{Rng, RngExt};
use tokio::time::Instant;

use self::error_rate::ErrorRate;
use super::order::Candidate;
use crate::contract::policy::Policy;

/// An instance is asked for its load at most this often, and its report expires after the TTL.
/// Without the TTL, a stale report of high load would keep callers away, so no reply would ever
/// refresh it.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_TTL: Duration = Duration::from_secs(2);
/// How long the load at which an instance became congested is remembered. Reports lag, so without
/// this callers would overload a preferred instance again each time that it recovers.
const CAPACITY_TTL: Duration = Duration::from_secs(60);
/// The longest time for which a rejection defers an instance.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The slack, in calls, added to a preferred instance's load bound.
const LOAD_MARGIN: u32 = 2;
/// The duration of the slow start, and a new instance's initial fraction of its normal traffic.
const SLOW_START: Duration = Duration::from_secs(10);
const INITIAL_SHARE: f64 = 0.1;
/// The maximum number of calls per interval that are diverted from a failing preferred instance to
/// sample its peers.
const MAX_EXPLORED: u32 = 16;
const EXPLORATION_INTERVAL: Duration = Duration::from_secs(30);
/// The number of peers with which an instance's error rate is compared.
const MAX_PEERS: usize = 16;

/// The load of an instance: its running and queued calls, and whether it falls behind.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct LoadReport {
    pub(crate) calls: u32,
    pub(crate) is_congested: bool,
}

/// What the ranking needs to know about a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RankedCall {
    pub(crate) policy: Policy,
    /// Keep the candidates' load, which covers all services, because this call gets no reports.
    pub(crate) uses_node_load: bool,
    pub(crate) is_local_congested: bool,
}

#[derive(Debug, Default)]
pub(crate) struct InstanceTable {
    instances: BTreeMap<NodeId, Instance>,
    /// The start of the current exploration interval, and its calls so far.
    explored: Option<(Instant, u32)>,
}

#[derive(Debug)]
struct Instance {
    first_seen: Instant,
    in_flight: u32,
    /// When a request last asked for the load.
    asked: Option<Instant>,
    /// The last report, without this caller's calls, and its time.
    report: Option<(LoadReport, Instant)>,
    /// Half the load at which it last became congested, and when that was.
    capacity: Option<(u32, Instant)>,
    /// The node runs a release that reports no load per service.
    lacks_reports: bool,
    busy_until: Option<Instant>,
    errors: ErrorRate,
}

impl Instance {
    fn report(&self, now: Instant) -> Option<LoadReport> {
        self.report.filter(|(_, at)| now < *at + REPORT_TTL).map(|(report, _)| report)
    }

    fn is_congested(&self, load: u32, now: Instant) -> bool {
        self.report(now).is_some_and(|report| report.is_congested)
            || self.capacity.is_some_and(|(calls, at)| load >= calls && now < at + CAPACITY_TTL)
    }
}

impl InstanceTable {
    fn entry(&mut self, node: &NodeId, now: Instant) -> &mut Instance {
        self.instances.entry(*node).or_insert_with(|| Instance {
            first_seen: now,
            in_flight: 0,
            asked: None,
            report: None,
            capacity: None,
            lacks_reports: false,
            busy_until: None,
            errors: ErrorRate::default(),
        })
    }

    /// Records the start of an attempt. Returns whether it should ask for the load, if it `may_ask`.
    pub(crate) fn begin(&mut self, node: &NodeId, now: Instant, may_ask: bool) -> bool {
        let instance = self.entry(node, now);
        instance.in_flight += 1;
        let asks = may_ask && instance.asked.is_none_or(|at| now >= at + REPORT_INTERVAL);
        if asks {
            instance.asked = Some(now);
        }
        asks
    }

    /// Records the end of an attempt that started at `began`. `is_error` is `None` if the attempt
    /// does not count towards the error rate.
    pub(crate) fn end(&mut self, node: &NodeId, began: Instant, is_error: Option<bool>) {
        let Some(instance) = self.instances.get_mut(node) else { return };
        instance.in_flight = instance.in_flight.saturating_sub(1);
        if let Some(is_error) = is_error {
            instance.errors.add(began, is_error);
        }
    }

    /// Records successes that were counted elsewhere.
    pub(crate) fn add_successes(&mut self, node: &NodeId, now: Instant, count: u32) {
        self.entry(node, now).errors.add_successes(now, count);
    }

    /// Stores the load report that an attempt requested. Call this before the attempt
    /// [ends](Self::end). `None` means that the reply had no report.
    pub(crate) fn set_report(&mut self, node: &NodeId, now: Instant, report: Option<LoadReport>) {
        let instance = self.entry(node, now);
        let was_congested = instance.report(now).is_some_and(|last| last.is_congested);
        if let Some(report) = report.filter(|report| report.is_congested && !was_congested) {
            instance.capacity = Some((report.calls.div_ceil(2), now));
        }
        let foreign = |report: LoadReport| report.calls.saturating_sub(instance.in_flight);
        instance.report = report.map(|it| (LoadReport { calls: foreign(it), ..it }, now));
        instance.lacks_reports = report.is_none();
    }

    /// Records that the instance rejected a call as overloaded.
    pub(crate) fn set_busy(&mut self, node: &NodeId, now: Instant, retry_after: Duration) {
        self.entry(node, now).busy_until = Some(now + retry_after.min(MAX_BACKOFF));
    }

    pub(crate) fn is_busy(&self, node: &NodeId, now: Instant) -> bool {
        self.instances.get(node).and_then(|it| it.busy_until).is_some_and(|until| now < until)
    }

    pub(crate) fn in_flight(&self, node: &NodeId) -> u32 {
        self.instances.get(node).map_or(0, |instance| instance.in_flight)
    }

    /// Whether the instance's method error rate exceeds its peers' by a large and statistically
    /// significant margin.
    pub(crate) fn is_error_prone(&self, node: &NodeId, now: Instant) -> bool {
        let own = self.errors(node, now);
        own.may_be_outlier() && own.is_far_above(self.peer_errors(node, now))
    }

    /// Whether most calls of the instance fail, and too little is known of its peers to compare.
    pub(crate) fn needs_exploration(&self, node: &NodeId, now: Instant) -> bool {
        self.errors(node, now).is_mostly_errors()
            && self.exploration(now).1 < MAX_EXPLORED
            && !self.peer_errors(node, now).is_significant()
    }

    fn exploration(&self, now: Instant) -> (Instant, u32) {
        self.explored.filter(|(since, _)| now < *since + EXPLORATION_INTERVAL).unwrap_or((now, 0))
    }

    fn errors(&self, node: &NodeId, now: Instant) -> ErrorRate {
        self.instances.get(node).and_then(|it| it.errors.recent(now)).unwrap_or_default()
    }

    fn peer_errors(&self, node: &NodeId, now: Instant) -> ErrorRate {
        let peers = self.instances.iter().filter(|(peer, _)| *peer != node);
        peers.filter_map(|(_, peer)| peer.errors.recent(now)).take(MAX_PEERS).sum()
    }

    /// Sets the load of the remote candidates, and marks the candidates that are to be deferred.
    pub(crate) fn adjust(
        &mut self,
        candidates: &mut [Candidate],
        call: RankedCall,
        now: Instant,
        rng: &mut impl Rng,
    ) {
        if matches!(call.policy, Policy::Sticky(_) | Policy::Keyed(_)) {
            return;
        }
        let mut congested = Vec::new();
        for (at, candidate) in candidates.iter_mut().enumerate() {
            let instance = self.entry(&candidate.node, now);
            let report = instance.report(now);
            if !candidate.itself && !call.uses_node_load && !instance.lacks_reports {
                candidate.load = instance.in_flight.saturating_add(report.map_or(0, |it| it.calls));
            }
            candidate.deferred = instance.busy_until.is_some_and(|until| now < until);
            let is_congested = instance.is_congested(candidate.load, now);
            if is_congested || (candidate.itself && call.is_local_congested) {
                congested.push(at);
            }
        }
        if let Policy::StickyBounded(_) = call.policy {
            return bound_load(candidates);
        }
        let ignores_load = matches!(call.policy, Policy::RoundRobin | Policy::Random);
        if congested.is_empty() && !ignores_load {
            self.slow_start(candidates, now, rng);
        }
        let last_fallback = candidates.iter().map(|it| it.fallback).max().unwrap_or_default();
        let is_preferred = |candidate: &Candidate| match call.policy {
            _ if candidate.fallback < last_fallback || candidate.score.is_some() => true,
            Policy::LocalFirst => candidate.itself,
            policy => policy == Policy::Closest,
        };
        let least = candidates.iter().filter(|it| it.is_available()).map(|it| it.load).min();
        let bound = least.map_or(u32::MAX, |least| least.saturating_add(LOAD_MARGIN));
        for (at, candidate) in candidates.iter_mut().enumerate() {
            let falls_behind = candidate.load > bound && congested.contains(&at);
            if is_preferred(candidate) && candidate.is_available() {
                candidate.deferred = falls_behind || self.explore(&candidate.node, now);
            } else if ignores_load {
                candidate.deferred |= falls_behind;
            }
        }
    }

    /// Returns whether this call should sample a peer of the node, and counts it if so.
    pub(crate) fn explore(&mut self, node: &NodeId, now: Instant) -> bool {
        let explores = self.needs_exploration(node, now);
        if explores {
            let (since, calls) = self.exploration(now);
            self.explored = Some((since, calls + 1));
        }
        explores
    }

    /// Slow start: defers each remote candidate with a probability proportional to how much newer
    /// it is than the oldest candidate.
    fn slow_start(&self, candidates: &mut [Candidate], now: Instant, rng: &mut impl Rng) {
        let age = |candidate: &Candidate| {
            let since = self.instances.get(&candidate.node).map_or(now, |it| it.first_seen);
            now.saturating_duration_since(since).min(SLOW_START)
        };
        // Only the preferred candidates compete, so that slow start never diverts a call to a
        // fallback.
        let best = candidates.iter().filter(|it| it.is_available()).map(|it| it.fallback).min();
        let competes = |it: &Candidate| it.is_available() && Some(it.fallback) == best;
        let oldest = candidates.iter().filter(|it| competes(it)).map(age).max();
        for candidate in candidates.iter_mut().filter(|it| !it.itself && competes(it)) {
            let lag = oldest.unwrap_or_default().saturating_sub(age(candidate));
            let probability = lag.div_duration_f64(SLOW_START) * (1.0 - INITIAL_SHARE);
            candidate.deferred = !lag.is_zero() && rng.random_bool(probability);
        }
    }

    /// Removes the nodes that have left the cluster.
    pub(crate) fn retain(&mut self, alive: impl Fn(&NodeId) -> bool) {
        self.instances.retain(|node, _| alive(node));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }
}

/// Defers the candidates with over 1.25 times the mean load, as in "Consistent hashing with bounded
/// loads" (V. Mirrokni, M. Thorup and M. Zadimoghaddam, 2018).
fn bound_load(candidates: &mut [Candidate]) {
    let loads = candidates.iter().filter(|it| !it.suspect).map(|it| u64::from(it.load));
    let (total, count) = loads.fold((0, 0), |(total, count), load| (total + load, count + 1));
    let bound = (total * 5).div_ceil(4 * u64::max(count, 1)) + u64::from(LOAD_MARGIN);
    for candidate in candidates {
        candidate.deferred |= u64::from(candidate.load) >= bound;
    }
}

#[cfg(test)]
mod tests;
