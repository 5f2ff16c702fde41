//! Defers the instances that work, but should not get the next call.
//!
//! A deferred candidate is ranked behind the healthy ones, for this call only. The reasons are:
//!
//! - **Shedding:** it has rejected a call as overloaded, and its `retry_after` has not passed.
//! - **Bounded load:** under `StickyBounded`, its load is far above the mean. That policy skips the
//!   remaining rules.
//! - **Exploration:** most of its calls fail, so a few calls test whether its peers do better.
//! - **Spillover:** it is congested, and a peer has clearly less load.
//! - **Slow start:** it has started recently. This is suspended while any candidate is congested.

use std::time::Duration;

use macula::identity::NodeId;
use rand::{Rng, RngExt};
use tokio::time::Instant;

use super::HealthTable;
use crate::call::routing::candidate::{Candidate, Providers};
use crate::contract::info::policy::Policy;

/// The slack, in calls, of a bound on an instance's load.
const LOAD_MARGIN: u32 = 2;
/// The duration of the slow start, and a new instance's initial fraction of its normal traffic.
const SLOW_START: Duration = Duration::from_secs(10);
const INITIAL_SHARE: f64 = 0.1;
/// The maximum number of calls per interval that are diverted to sample the peers of an instance.
const MAX_EXPLORATION_CALLS: u32 = 16;
const EXPLORATION_INTERVAL: Duration = Duration::from_secs(30);

impl HealthTable {
    /// Sets the load of the remote candidates, and marks the candidates that are deferred.
    pub(in crate::call::routing) fn defer(
        &mut self,
        candidates: &mut [Candidate],
        providers: &impl Providers,
        (method, policy): (u64, Policy),
        now: Instant,
        rng: &mut impl Rng,
    ) {
        let mut has_errors = false;
        let mut has_new = false;
        // The instances that are ranked for the first time, with the times at which they started.
        let mut unranked = Vec::new();
        for candidate in &mut *candidates {
            let instance = self.instance(&candidate.node);
            has_new |= instance.started_at.is_none_or(|started_at| now < started_at + SLOW_START);
            if instance.started_at.is_none() {
                unranked.push((
                    candidate.node,
                    providers.serving_since(candidate.index).unwrap_or(now),
                ));
            }

            let state = instance.find(method);
            if !candidate.is_local {
                (candidate.load, candidate.is_congested) =
                    state.map_or((0, false), |state| state.load(now));
            }
            candidate.defer_if(state.is_some_and(|state| state.is_shedding(now)));
            has_errors |= instance.errors.warrants_exploration();
        }
        self.begin_slow_starts(&unranked);

        if let Policy::StickyBounded(_) = policy {
            return bound_load(candidates);
        }
        if has_errors {
            self.explore(candidates, now);
        }
        if candidates.iter().any(|candidate| candidate.is_congested) {
            spill_over(candidates, policy);
        } else if has_new && !matches!(policy, Policy::RoundRobin | Policy::Random) {
            self.slow_start(candidates, now, rng);
        }
    }

    /// Records when the instances started that are ranked for the first time. Those that started
    /// together count as equally old, because none of them is warm enough to take the others' calls.
    fn begin_slow_starts(&mut self, unranked: &[(NodeId, Instant)]) {
        let Some(earliest) = unranked.iter().map(|(_, started_at)| *started_at).min() else {
            return;
        };
        for &(node, started_at) in unranked {
            let is_later = started_at >= earliest + SLOW_START;
            self.instance(&node).started_at = Some(if is_later { started_at } else { earliest });
        }
    }

    /// Whether most calls of the instance fail, and its peers are not known to do better.
    pub(super) fn needs_exploration(&self, node: &NodeId, now: Instant) -> bool {
        let diverted_calls = || self.current_exploration_window(now).1;
        self.errors(node, now).warrants_exploration()
            && diverted_calls() < MAX_EXPLORATION_CALLS
            && !self.is_error_outlier(node, now)
    }

    /// The start of the current exploration interval, and the calls diverted in it so far.
    fn current_exploration_window(&self, now: Instant) -> (Instant, u32) {
        self.exploration_window
            .filter(|(since, _)| now < *since + EXPLORATION_INTERVAL)
            .unwrap_or((now, 0))
    }

    /// Diverts this call from all candidates with many errors, if one of them needs a comparison.
    /// A preferred zone gets all calls, so nothing else would show that other nodes do better.
    pub(in crate::call::routing) fn explore(&mut self, candidates: &mut [Candidate], now: Instant) {
        let mut available = candidates.iter().filter(|candidate| candidate.is_available());
        if available.any(|candidate| self.needs_exploration(&candidate.node, now)) {
            let (since, calls) = self.current_exploration_window(now);
            self.exploration_window = Some((since, calls + 1));
            for candidate in candidates {
                candidate.defer_if(self.errors(&candidate.node, now).is_at_least_half_errors());
            }
        }
    }

    /// Defers each remote candidate with a probability proportional to how much newer it is than
    /// the oldest. Only the best level competes, so that no call is diverted to a fallback.
    fn slow_start(&self, candidates: &mut [Candidate], now: Instant, rng: &mut impl Rng) {
        let age = |candidate: &Candidate| {
            let since =
                self.instances.get(&candidate.node).and_then(|instance| instance.started_at);
            now.saturating_duration_since(since.unwrap_or(now)).min(SLOW_START)
        };

        let best = candidates.iter().map(Candidate::level).min();
        let competes = |candidate: &Candidate| Some(candidate.level()) == best;
        let oldest = candidates.iter().filter(|candidate| competes(candidate)).map(age).max();

        let remote = candidates.iter_mut().filter(|candidate| !candidate.is_local);
        for candidate in remote.filter(|candidate| competes(candidate)) {
            let lag = oldest.unwrap_or_default().saturating_sub(age(candidate));
            let probability = lag.div_duration_f64(SLOW_START) * (1.0 - INITIAL_SHARE);
            candidate.defer_if(!lag.is_zero() && rng.random_bool(probability));
        }
    }
}

/// Defers the congested candidates that have clearly more load than another.
///
/// A candidate is exempt if the balancing stage orders it by load anyway. That stage compares
/// random pairs, so callers are less likely to herd onto the same node.
fn spill_over(candidates: &mut [Candidate], policy: Policy) {
    let available = candidates.iter().filter(|candidate| candidate.is_available());
    let min_load = available.map(|candidate| candidate.load).min();
    let bound = min_load.map_or(u32::MAX, |min_load| min_load.saturating_add(LOAD_MARGIN));
    let worst_preference =
        candidates.iter().map(|candidate| candidate.preference).max().unwrap_or_default();

    for candidate in candidates {
        let is_balanced_by_load = candidate.preference == worst_preference
            && candidate.score.is_none()
            && (policy == Policy::LeastLoaded
                || (policy == Policy::LocalFirst && !candidate.is_local));
        let is_overloaded = candidate.is_congested && candidate.load > bound;
        candidate.defer_if(is_overloaded && !is_balanced_by_load);
    }
}

/// Defers the candidates with over 1.25 times the mean load, as in "Consistent hashing with bounded
/// loads" (V. Mirrokni, M. Thorup and M. Zadimoghaddam, 2018).
fn bound_load(candidates: &mut [Candidate]) {
    let working = candidates.iter().filter(|candidate| !candidate.is_failing());
    let loads = working.map(|candidate| u64::from(candidate.load));
    let (total, count) = loads.fold((0, 0), |(total, count), load| (total + load, count + 1));
    let bound = (total * 5).div_ceil(4 * u64::max(count, 1)) + u64::from(LOAD_MARGIN);

    for candidate in candidates {
        candidate.defer_if(u64::from(candidate.load) >= bound);
    }
}
