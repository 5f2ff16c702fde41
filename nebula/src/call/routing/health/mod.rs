//! The health of the instances of one service, as one calling node sees it.
//!
//! An *instance* is the service on one node. An unhealthy instance is never removed, but ranked
//! later: a *deferred* one behind the healthy ones, and an *ejected* one, whose circuit breaker is
//! open, behind those.
//!
//! Being broken concerns the whole instance, whereas being slow concerns one method, because a long
//! poll says nothing about the other methods. Every signal expires.
//!
//! | signal | concerns | effect |
//! |---|---|---|
//! | lost connections, panics, an [`error_rate`] far above the peers' | the instance | ejected by its [`breaker`] |
//! | timeouts | the method | the same |
//! | mostly errors, and no verdict yet | the instance | deferred for a few calls, which sample its peers |
//! | a rejection | the method | deferred until its `retry_after` |
//! | congestion | the method | deferred while a peer has clearly less load |
//! | having started recently | the instance | deferred with a probability that falls to zero (slow start) |

mod breaker;
mod deferral;
mod error_rate;
mod instance;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::Instant;

pub(crate) use self::breaker::Cause;
use self::error_rate::ErrorRate;
use self::instance::Instance;
pub(crate) use self::instance::Ticket;
use super::candidate::{Candidate, Health};
use super::outcome::Outcome;
use super::random::CallRandomSource;

/// The longest time for which a rejection defers an instance.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The number of peers with which an instance's error rate is compared.
const MAX_PEERS: usize = 16;
/// An instance is stable once it has not been ejected for this long.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How long an ejection for timeouts is remembered, even if the instance recovers.
const TIMEOUTS_TTL: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum HealthChange {
    /// The instance was ejected for this long.
    Ejected(Cause, Duration),
    Recovered,
}

/// An instance, as it concerns the calls of one method.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InstanceStatus {
    /// This node's calls of all methods.
    pub(crate) in_flight: u32,
    pub(crate) has_failed: bool,
    /// Whether the instance was ejected, and no probe has succeeded since.
    pub(crate) is_ejected: bool,
    pub(crate) is_shedding: bool,
}

/// Has an entry for each member that was ranked or called.
#[derive(Debug, Default)]
pub(super) struct HealthTable {
    instances: BTreeMap<NodeId, Instance>,
    /// The start of the current exploration interval, and its calls so far.
    exploration_window: Option<(Instant, u32)>,
    /// When the timeouts of each method last ejected an instance.
    timeout_ejections: BTreeMap<u64, Instant>,
}

impl HealthTable {
    pub(super) fn instance(&mut self, node: &NodeId) -> &mut Instance {
        self.instances.entry(*node).or_default()
    }

    /// Records the end of an attempt, and returns whether it has ejected or restored the instance.
    pub(super) fn record_outcome(
        &mut self,
        node: &NodeId,
        method: u64,
        ticket: Ticket,
        outcome: Outcome,
        clock: impl FnOnce() -> Instant,
        random: &CallRandomSource,
    ) -> Option<HealthChange> {
        let began = ticket.began;
        let is_error = ticket.counts_for_error_rate
            && matches!(outcome, Outcome::MethodError | Outcome::Panicked);
        if is_error {
            self.instance(node).errors.add(began, true);
        }
        let is_outlier = is_error && self.is_error_outlier(node, began);

        // A failure selects the breaker that it counts against. All other outcomes return early.
        let instance = self.instance(node);
        instance.release(method, ticket);
        let (breaker, cause) = match outcome {
            _ if is_outlier => (&mut instance.breaker, Cause::ErrorRate),
            Outcome::Panicked | Outcome::Lost => (&mut instance.breaker, Cause::Failures),
            Outcome::TimedOut => (&mut instance.method(method).timeout_breaker, Cause::Timeouts),
            Outcome::Rejected(retry_after) => {
                instance.method(method).shedding_until =
                    Some(clock() + retry_after.min(MAX_BACKOFF));
                return None;
            }
            Outcome::Dropped | Outcome::Inconclusive => return None,
            Outcome::Succeeded | Outcome::MethodError | Outcome::Completed => {
                if outcome == Outcome::Succeeded {
                    instance.errors.add(began, false);
                }
                let had_timeouts = instance.method(method).timeout_breaker.record_success(began);
                let was_broken = instance.breaker.record_success(began);
                if !was_broken && !had_timeouts {
                    return None;
                }

                if was_broken {
                    instance.repaired_at = Some(began);
                }
                instance.recovered_at = Some(began);
                return Some(HealthChange::Recovered);
            }
        };

        let now = clock();
        let ejection_duration =
            breaker.record_failure(cause, began, now, &mut random.ejection_rng())?;
        if cause == Cause::Timeouts {
            self.timeout_ejections.insert(method, now);
        }
        Some(HealthChange::Ejected(cause, ejection_duration))
    }

    pub(super) fn has_recent_timeouts(&self, method: u64) -> bool {
        self.timeout_ejections.contains_key(&method)
    }

    fn errors(&self, node: &NodeId, now: Instant) -> ErrorRate {
        self.instances
            .get(node)
            .and_then(|instance| instance.errors.recent(now))
            .unwrap_or_default()
    }

    /// Whether the instance's error rate exceeds its peers' by a large and significant margin. Peers
    /// that mostly fail are no standard, or the nodes of a broken zone would excuse each other.
    fn is_error_outlier(&self, node: &NodeId, now: Instant) -> bool {
        let rate = self.errors(node, now);
        let peers = self.instances.iter().filter(|(peer, _)| *peer != node);
        let peers = peers.filter_map(|(_, peer)| peer.errors.recent(now));
        let peers = peers.filter(|peer| !peer.is_mostly_errors()).take(MAX_PEERS);
        rate.may_be_outlier() && rate.is_significantly_above(peers.sum())
    }

    pub(super) fn status(&self, node: &NodeId, method: u64, now: Instant) -> InstanceStatus {
        let Some(instance) = self.instances.get(node) else { return InstanceStatus::default() };
        let state = instance.find(method);
        InstanceStatus {
            in_flight: instance.methods.iter().map(|method| method.in_flight).sum(),
            has_failed: instance.breaker.has_failed()
                || state.is_some_and(|state| state.timeout_breaker.has_failed()),
            is_ejected: instance.ejections(method).next().is_some(),
            is_shedding: state.is_some_and(|state| state.is_shedding(now)),
        }
    }

    /// Whether the outcomes of calls may make the instance less than good.
    pub(super) fn is_suspect(&self, node: &NodeId, method: u64, now: Instant) -> bool {
        let status = self.status(node, method, now);
        status.has_failed || status.is_shedding || self.needs_exploration(node, now)
    }

    /// Marks the ejected candidates. Ejections for a high error rate count only if
    /// `includes_error_rate` is set.
    ///
    /// If most candidates are ejected and none is stable, the cause is probably overload or the
    /// caller's timeout, and the last node to recover would get all calls. As in Envoy's panic
    /// mode, the calls are then spread: only the worse half stays ejected, and the others merely
    /// lose their preference. A broken instance fails fast and so would attract calls. It therefore
    /// stays ejected as long as another instance is only slow.
    pub(super) fn eject(
        &self,
        candidates: &mut [Candidate],
        method: u64,
        includes_error_rate: bool,
        now: Instant,
    ) {
        // The ejected candidates that could otherwise take the call, each with a key that sorts the
        // worst first: broken before slow, then by the number of ejections, then by their end.
        let mut ejected = Vec::new();
        for (index, candidate) in candidates.iter_mut().enumerate() {
            let Some(instance) = self.instances.get(&candidate.node) else { continue };
            let active = instance.ejections(method).filter(|ejection| {
                ejection.is_active(now)
                    && (includes_error_rate || ejection.cause != Cause::ErrorRate)
            });
            let severities = active.map(|ejection| (ejection.prior_ejections, ejection.until));
            if let Some(severity) = severities.max() {
                candidate.health = Health::Ejected;
                let is_broken = instance.breaker.ejection.is_some();
                if candidate.is_reachable_within_share() {
                    ejected.push((Reverse((is_broken, severity)), index));
                }
            }
        }

        let is_old = |at: Option<Instant>| at.is_none_or(|at| now >= at + STABLE_AFTER);
        let is_stable = |instance: &Instance| {
            instance.ejections(method).next().is_none() && is_old(instance.recovered_at)
        };
        let is_only_slow = |instance: &Instance| {
            instance.breaker.ejection.is_none() && is_old(instance.repaired_at)
        };
        let eligible = candidates.iter().filter(|candidate| candidate.is_reachable_within_share());
        let half = eligible.clone().count() / 2;
        let mut instances = eligible.map(|candidate| self.instances.get(&candidate.node));

        // Panic mode. The worst instances sort first, and stay ejected.
        if ejected.len() > half && !instances.clone().any(|known| known.is_none_or(is_stable)) {
            let has_slow = instances.any(|known| known.is_some_and(is_only_slow));
            let worst_preference =
                candidates.iter().map(|candidate| candidate.preference).max().unwrap_or_default();
            ejected.sort_unstable();
            for (Reverse((is_broken, _)), index) in ejected.drain(half..) {
                if is_broken && has_slow {
                    continue;
                }
                candidates[index].health = Health::Good;
                candidates[index].preference = worst_preference;
            }
        }
    }

    /// Forgets old failures and departed nodes. Returns whether any failure remains.
    pub(super) fn expire(&mut self, now: Instant, is_member: impl Fn(&NodeId) -> bool) -> bool {
        self.instances.retain(|node, _| is_member(node));
        self.timeout_ejections.retain(|_, at| now < *at + TIMEOUTS_TTL);

        let breakers = self.instances.values_mut().flat_map(|instance| {
            let timeouts = instance.methods.iter_mut().map(|method| &mut method.timeout_breaker);
            timeouts.chain([&mut instance.breaker])
        });
        // Unlike `any`, this visits every breaker.
        breakers.fold(false, |any, breaker| breaker.expire(now) | any)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }
}
