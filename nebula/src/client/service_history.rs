//! What a calling node has learned about each service: its retry budget, and the load and health of
//! its instances.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use macula::directory::View;
use macula::identity::NodeId;
use macula::sync::Mutex;
use nebula_util::fnv::method_id;
use rand::Rng;
use tokio::time::Instant;

use crate::client::calling_node::CallingNode;
use crate::client::reply::NodeRef;
use crate::client::strategy::retry::RetryBudget;
use crate::cluster::logic::instances::{InstanceTable, LoadReport, RankedCall};
use crate::cluster::logic::order::Candidate;
use crate::cluster::outlier_detector::{AttemptVerdict, EndedAttempt, OutlierDetector};
use crate::contract::is_internal_service;
use crate::contract::policy::Policy;

/// The retry budget: retries per thousand calls, and the burst allowance for an outage.
const RETRY_PERMILLE: u32 = 200;
const RETRY_RESERVE: u32 = 1000;

/// The histories of the services that a node calls.
#[derive(Debug)]
pub(crate) struct ServiceHistories {
    /// Keyed by the hash of the service name, since a call by name may use any string.
    by_service: Mutex<BTreeMap<u64, Arc<ServiceHistory>>>,
    /// Without overload protection, all services share this history.
    shared: Option<Arc<ServiceHistory>>,
}

impl ServiceHistories {
    pub(crate) fn new(has_overload_protection: bool) -> Arc<Self> {
        let shared = (!has_overload_protection).then(|| ServiceHistory::new(None, false));
        Arc::new(Self { by_service: Mutex::default(), shared })
    }

    pub(crate) fn get(&self, service: &str) -> Arc<ServiceHistory> {
        self.shared.clone().unwrap_or_else(|| {
            let new = || ServiceHistory::new(Some(service), !is_internal_service(service));
            Arc::clone(self.by_service.lock().entry(method_id(service, "")).or_insert_with(new))
        })
    }

    /// Removes the nodes that are not in the view, and the services with neither a client nor a
    /// known instance.
    pub(crate) fn prune(&self, view: &View) {
        let alive = |node: &NodeId| view.node(node).is_some();
        self.shared.iter().for_each(|history| history.outliers.retain(alive));
        self.by_service.lock().retain(|_, history| {
            history.outliers.retain(alive);
            let mut instances = history.instances.lock();
            instances.retain(alive);
            Arc::strong_count(history) > 1 || !instances.is_empty()
        });
    }
}

/// The state that a node's calls of one service share.
#[derive(Debug)]
pub(crate) struct ServiceHistory {
    pub(crate) retries: RetryBudget,
    outliers: OutlierDetector,
    instances: Mutex<InstanceTable>,
    /// Whether load, rejections, panics and method errors affect the ranking.
    is_adaptive: bool,
    /// Local calls skip the ranking and the locks above, unless this is set.
    is_local_in_doubt: AtomicBool,
    /// Local successes that are not yet in `instances`. Concurrent calls may lose increments.
    local_successes: AtomicU32,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AttemptOutcome {
    Succeeded,
    /// The method returned `Err`.
    MethodError,
    Panicked,
    /// The instance rejected the call as overloaded, with this `retry_after`.
    Rejected(Duration),
    /// Anything else, which only concerns outlier detection.
    Other(AttemptVerdict),
}

/// An attempt in flight, which must be passed to [`ServiceHistory::end`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct AttemptTicket {
    began: Instant,
    is_probe: bool,
    /// Whether the result counts towards the error rate. It does not if the caller chose the node
    /// for its data, because the arguments then differ between nodes.
    is_comparable: bool,
    /// Whether the request should ask for the load of the instance.
    pub(crate) asks_for_load: bool,
}

impl ServiceHistory {
    fn new(service: Option<&str>, is_adaptive: bool) -> Arc<Self> {
        Arc::new(Self {
            retries: RetryBudget::new(RETRY_PERMILLE, RETRY_RESERVE),
            outliers: OutlierDetector::new(service),
            instances: Mutex::default(),
            is_adaptive,
            is_local_in_doubt: AtomicBool::new(false),
            local_successes: AtomicU32::new(0),
        })
    }

    pub(crate) fn is_adaptive(&self) -> bool {
        self.is_adaptive
    }

    /// Records the start of an attempt.
    #[inline]
    pub(crate) fn begin(
        &self,
        node: &NodeId,
        began: Instant,
        is_comparable: bool,
        may_ask_for_load: bool,
    ) -> AttemptTicket {
        let is_probe = self.outliers.begins(node, began);
        let asks_for_load =
            self.is_adaptive && self.instances.lock().begin(node, began, may_ask_for_load);
        AttemptTicket { began, is_probe, is_comparable, asks_for_load }
    }

    /// Records the end of an attempt with this deadline. `outcome` is `None` if it was dropped.
    #[inline]
    pub(crate) fn end(
        &self,
        own_node: &CallingNode,
        node: &NodeRef,
        (ticket, deadline): (AttemptTicket, Instant),
        outcome: Option<AttemptOutcome>,
    ) {
        let AttemptTicket { began, is_probe, .. } = ticket;
        let attempt = EndedAttempt { node: node.id, began, deadline, is_probe };
        match self.classify(&node.id, ticket, outcome) {
            Some(verdict) => self.outliers.ended(&own_node.choices, &node.name, attempt, verdict),
            None => self.outliers.dropped(&own_node.choices, &node.name, attempt),
        }
    }

    /// Updates the instance, and returns the verdict for outlier detection.
    fn classify(
        &self,
        node: &NodeId,
        ticket: AttemptTicket,
        outcome: Option<AttemptOutcome>,
    ) -> Option<AttemptVerdict> {
        use AttemptOutcome::{MethodError, Other, Panicked, Rejected, Succeeded};

        if !self.is_adaptive {
            return outcome.map(|outcome| match outcome {
                Succeeded | MethodError | Panicked => AttemptVerdict::Answered,
                Rejected(_) => AttemptVerdict::Neither,
                Other(verdict) => verdict,
            });
        }
        let is_error = match outcome.filter(|_| ticket.is_comparable) {
            Some(Succeeded) => Some(false),
            Some(MethodError | Panicked) => Some(true),
            _ => None,
        };
        let mut instances = self.instances.lock();
        instances.end(node, ticket.began, is_error);
        let is_error_prone = is_error == Some(true) && instances.is_error_prone(node, ticket.began);
        outcome.map(|outcome| match outcome {
            Panicked if !is_error_prone => AttemptVerdict::Failed,
            Panicked | MethodError if is_error_prone => AttemptVerdict::ErrorProne,
            Rejected(retry_after) => {
                instances.set_busy(node, Instant::now(), retry_after);
                AttemptVerdict::Neither
            }
            Other(verdict) => verdict,
            Succeeded | MethodError | Panicked => AttemptVerdict::Answered,
        })
    }

    /// Stores the load report that an attempt requested. Call this before the attempt
    /// [ends](Self::end).
    pub(crate) fn set_report(&self, node: &NodeId, report: Option<LoadReport>) {
        self.instances.lock().set_report(node, Instant::now(), report);
    }

    /// Whether the last call to this node has failed.
    pub(crate) fn has_failed(&self, node: &NodeId) -> bool {
        self.outliers.has_failed(node)
    }

    /// Whether the node was ejected, and no probe has succeeded since.
    pub(crate) fn is_ejected(&self, node: &NodeId) -> bool {
        self.outliers.is_ejected(node)
    }

    /// Whether the instance has rejected a call, and its `retry_after` has not passed.
    pub(crate) fn is_shedding(&self, node: &NodeId) -> bool {
        self.instances.lock().is_busy(node, Instant::now())
    }

    /// This node's calls in flight to the instance, including those that wait for a connection.
    pub(crate) fn in_flight(&self, node: &NodeId) -> u32 {
        self.instances.lock().in_flight(node)
    }

    /// Sets `suspect` on the candidates that a `pick` closure should avoid: ejected instances, and
    /// a failing instance whose peers must be sampled for comparison.
    pub(crate) fn mark_failing(&self, candidates: &mut [Candidate], now: Instant) {
        self.outliers.mark_ejected(candidates, now, true);
        let mut instances = self.instances.lock();
        for candidate in candidates {
            candidate.suspect = candidate.suspect || instances.explore(&candidate.node, now);
        }
    }

    /// Marks the candidates that are ejected or deferred, and sets their load.
    pub(crate) fn rank(&self, candidates: &mut [Candidate], call: RankedCall, rng: &mut impl Rng) {
        let now = Instant::now();
        let is_sticky = matches!(call.policy, Policy::Sticky(_));
        self.outliers.mark_ejected(candidates, now, !is_sticky);
        if !self.is_adaptive {
            return;
        }
        self.instances.lock().adjust(candidates, call, now, rng);
        if call.policy.prefers_local()
            && let Some(local) = candidates.iter().find(|candidate| candidate.itself)
            && local.is_available()
            && !call.is_local_congested
            && !self.has_failed(&local.node)
        {
            self.set_local_in_doubt(false);
        }
    }

    /// Whether local-first calls must skip the fast path and rank the local instance with the
    /// others.
    #[inline]
    pub(crate) fn is_local_in_doubt(&self) -> bool {
        self.is_local_in_doubt.load(Relaxed)
    }

    pub(crate) fn set_local_in_doubt(&self, is_in_doubt: bool) {
        self.is_local_in_doubt.store(is_in_doubt && self.is_adaptive, Relaxed);
    }

    /// Counts a successful local call that had no ticket.
    #[inline]
    pub(crate) fn count_local_success(&self) {
        self.local_successes.store(self.local_successes.load(Relaxed).wrapping_add(1), Relaxed);
    }

    /// Starts tracking an attempt on the local instance.
    pub(crate) fn begin_local(
        &self,
        own: &NodeId,
        began: Instant,
        is_comparable: bool,
    ) -> AttemptTicket {
        let successes = self.local_successes.swap(0, Relaxed);
        if successes > 0 {
            self.instances.lock().add_successes(own, began, successes);
        }
        self.begin(own, began, is_comparable, false)
    }

    /// Whether the local instance is failing, so that calls should rank it with the other
    /// instances.
    pub(crate) fn is_local_failing(&self, own: &NodeId, now: Instant) -> bool {
        self.has_failed(own) || self.instances.lock().needs_exploration(own, now)
    }
}
