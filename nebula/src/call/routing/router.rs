//! The routing state that the calls of a node share.
//!
//! A calling node has one `Router` for each method. The routers of one service share its retry
//! budget and its `HealthTable`. Each attempt is reported with `begin` and `end`, and `assess`
//! applies what was learned to the candidates of later calls.
//!
//! A local-first call normally takes a fast path to the local instance, without a ranking. Once
//! that instance fails or is congested, it is *suspect*, and calls rank it with the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::fnv::method_id;
use nebula_util::sync::Mutex;
use rand::Rng;
use tokio::time::Instant;

use super::batching::CallBatcher;
use super::candidate::{Candidate, Providers};
use super::failover::RetryBudget;
use super::health::{HealthChange, HealthTable, InstanceStatus, Ticket};
use super::outcome::Outcome;
use super::pauses::PauseDetector;
use super::random::CallRandomSource;
use super::slow_nodes::{ReplyTimes, Workload};
use crate::contract::fields::LoadReport;
use crate::contract::info::is_internal_service;
use crate::contract::info::policy::Policy;

/// The retry budget: retries per thousand calls, and the burst allowance for an outage.
const RETRY_PERMILLE: u32 = 200;
const RETRY_RESERVE: u32 = 1000;
/// A timeout shorter than this does not count against the node.
const MIN_TIMEOUT: Duration = Duration::from_millis(10);
/// A timeout that is noticed this late is the fault of the local process.
const MAX_TIMER_LAG: Duration = Duration::from_millis(500);
/// Caps the stored service name, because a call by name may use any string.
const MAX_NAME_BYTES: usize = 256;

/// The routers of the methods that a node calls.
#[derive(Debug)]
pub(crate) struct Routers {
    /// Both maps are keyed by the hash of the name.
    methods: Mutex<BTreeMap<u64, Arc<Router>>>,
    services: Mutex<BTreeMap<u64, Arc<ServiceState>>>,
    /// Without overload protection, all services share one state.
    has_overload_protection: bool,
    pub(crate) random: Arc<CallRandomSource>,
    pauses: Arc<PauseDetector>,
}

#[derive(Debug)]
struct ServiceState {
    name: Box<str>,
    retries: RetryBudget,
    health: Mutex<HealthTable>,
    /// Whether any instance may have failures on record. Read without the lock.
    has_failures: AtomicBool,
    /// Local successes that are not yet in `health`. Concurrent calls may lose increments.
    local_successes: AtomicU32,
}

/// What a node has learned from its calls of one method, and of that method's service.
#[derive(Debug)]
pub(crate) struct Router {
    service: Arc<ServiceState>,
    /// The method's key in the health table.
    method: u64,
    /// Whether load, rejections, panics and method errors count. Otherwise only lost nodes and
    /// timeouts do, for all methods alike, and calls take no lock until one fails.
    pub(crate) is_adaptive: bool,
    is_local_suspect: AtomicBool,
    pub(crate) batcher: CallBatcher,
    pub(super) reply_times: Mutex<ReplyTimes>,
    pub(super) random: Arc<CallRandomSource>,
    pauses: Arc<PauseDetector>,
}

impl Routers {
    pub(crate) fn new(has_overload_protection: bool, seed: u64, now: Instant) -> Arc<Self> {
        Arc::new(Self {
            methods: Mutex::default(),
            services: Mutex::default(),
            has_overload_protection,
            random: Arc::new(CallRandomSource::new(seed)),
            pauses: Arc::new(PauseDetector::new(now)),
        })
    }

    pub(crate) fn get(&self, service: &str, method: &str) -> Arc<Router> {
        let id = method_id(service, method);
        let new = || {
            let is_adaptive = self.has_overload_protection && !is_internal_service(service);
            Arc::new(Router {
                service: self.service(if self.has_overload_protection { service } else { "" }),
                method: if is_adaptive { id } else { 0 },
                is_adaptive,
                is_local_suspect: AtomicBool::new(false),
                batcher: CallBatcher::default(),
                reply_times: Mutex::default(),
                random: Arc::clone(&self.random),
                pauses: Arc::clone(&self.pauses),
            })
        };
        Arc::clone(self.methods.lock().entry(id).or_insert_with(new))
    }

    fn service(&self, name: &str) -> Arc<ServiceState> {
        let new = || {
            Arc::new(ServiceState {
                name: name[..name.floor_char_boundary(MAX_NAME_BYTES)].into(),
                retries: RetryBudget::new(RETRY_PERMILLE, RETRY_RESERVE),
                health: Mutex::default(),
                has_failures: AtomicBool::new(false),
                local_successes: AtomicU32::new(0),
            })
        };
        Arc::clone(self.services.lock().entry(method_id(name, "")).or_insert_with(new))
    }

    /// Announces that the next tick is `due` in more than a second. Otherwise the gap would be
    /// taken for a pause of this process.
    pub(crate) fn expect_tick(&self, due: Instant) {
        self.pauses.expect_tick(due);
    }

    /// Call every second. Forgets old failures, departed nodes and unused routers.
    pub(crate) fn tick(&self, now: Instant, is_member: impl Fn(&NodeId) -> bool) {
        self.pauses.tick(now);

        // A count above one means that a client or a call still uses the entry.
        self.methods.lock().retain(|_, router| {
            let has_latencies = router.reply_times.lock().expire(now);
            has_latencies || Arc::strong_count(router) > 1 || router.is_local_suspect()
        });
        self.services.lock().retain(|_, service| {
            let mut health = service.health.lock();
            service.has_failures.store(health.expire(now, &is_member), Relaxed);
            Arc::strong_count(service) > 1 || !health.is_empty() || service.name.is_empty()
        });
    }
}

impl Router {
    /// The service, for logs. Empty if all services share their state.
    pub(crate) fn service_name(&self) -> &str {
        &self.service.name
    }

    pub(super) fn retries(&self) -> &RetryBudget {
        &self.service.retries
    }

    /// Whether this process was frozen since shortly before `time`. Its connections may be stale
    /// then, and their failures say nothing about a provider or a call.
    pub(super) fn was_paused(&self, time: Instant) -> bool {
        self.pauses.is_in_pause_or_recovery(time)
    }

    /// Whether a call that starts at this time must first find a candidate that answers.
    #[inline]
    pub(super) fn may_have_stale_connections(&self, started: Instant) -> bool {
        self.is_adaptive && self.was_paused(started)
    }

    fn needs_health_table(&self) -> bool {
        self.is_adaptive || self.service.has_failures.load(Relaxed)
    }

    /// Records the start of an attempt, whose ticket must be passed to [`end`](Self::end).
    #[inline]
    pub(crate) fn begin(&self, node: &NodeId, mut ticket: Ticket) -> Ticket {
        ticket.requests_load &= self.is_adaptive;
        if self.needs_health_table() {
            let mut health = self.service.health.lock();
            let instance = health.instance(node);
            if ticket.is_local {
                instance.add_successes(ticket.began, self.service.local_successes.swap(0, Relaxed));
            }
            instance.begin(self.method, &mut ticket);
        }
        ticket
    }

    /// Like [`begin`](Self::begin), for an attempt of a call to all nodes. That adds the same load
    /// to each, so the attempt matters only as the probe of an ejected node.
    #[inline]
    pub(crate) fn begin_multicast(&self, node: &NodeId, ticket: Ticket) -> Ticket {
        if self.service.has_failures.load(Relaxed) { self.begin(node, ticket) } else { ticket }
    }

    /// Whether a success with this ticket would change nothing, and so need not be reported.
    #[inline]
    pub(crate) fn ignores_success(&self, ticket: Ticket) -> bool {
        !(ticket.is_counted_in_flight
            || ticket.counts_for_error_rate
            || self.service.has_failures.load(Relaxed))
    }

    /// Records the end of an attempt with this deadline. A success does not read the `clock`.
    #[inline]
    pub(crate) fn end(
        &self,
        node: &NodeId,
        ticket: Ticket,
        deadline: Instant,
        outcome: Outcome,
        clock: impl FnOnce() -> Instant,
    ) -> Option<HealthChange> {
        use Outcome::*;

        let began = ticket.began;
        let is_reply = matches!(outcome, Succeeded | MethodError | Completed);
        // For a reply, `began` stands in for the time. The clock is kept in case the reply ejects
        // its node, as a method error can.
        let (now, unread_clock) = if is_reply { (began, Some(clock)) } else { (clock(), None) };

        // Reduce the outcome to what counts for or against the node. `Inconclusive` counts for
        // nothing, and `Completed` is a sign of life that leaves the error rate alone.
        let is_callers_fault = || {
            let is_timeout_unreliable =
                deadline < began + MIN_TIMEOUT || now >= deadline + MAX_TIMER_LAG;
            (now >= deadline && is_timeout_unreliable)
                || self.was_paused(began)
                || self.was_paused(now)
        };
        let outcome = match outcome {
            Dropped if now < deadline => Inconclusive,
            Dropped | TimedOut | Lost if is_callers_fault() => Inconclusive,
            Dropped => TimedOut,
            Succeeded | MethodError if !ticket.counts_for_error_rate => Completed,
            Succeeded | MethodError | Panicked if !self.is_adaptive => Completed,
            Rejected(_) if !self.is_adaptive => Inconclusive,
            outcome => outcome,
        };

        let is_failure = matches!(outcome, Lost | TimedOut | Panicked);
        if !is_failure && !ticket.is_counted_in_flight && !self.needs_health_table() {
            return None;
        }

        let mut health = self.service.health.lock();
        let clock = || unread_clock.map_or(now, |clock| clock());
        let change = health.record_outcome(node, self.method, ticket, outcome, clock, &self.random);

        if is_failure || change.is_some() {
            self.service.has_failures.store(true, Relaxed);
        }
        if ticket.is_local && health.is_suspect(node, self.method, now) {
            self.set_local_suspect(true);
        }
        change
    }

    /// Records that an attempt has succeeded `now`, after this `latency`.
    pub(crate) fn record_latency(
        &self,
        workload: Workload,
        node: &NodeId,
        latency: Duration,
        now: Instant,
    ) {
        self.reply_times.lock().record(workload, node, latency, now);
    }

    /// Stores the load report that an attempt asked for, before the attempt [ends](Self::end).
    pub(crate) fn set_report(&self, node: &NodeId, now: Instant, report: LoadReport) {
        self.service.health.lock().instance(node).method(self.method).set_report(now, report);
    }

    /// Whether a reply that arrives `now` counts as congestion, whatever its node reports.
    ///
    /// `Closest` moves all calls of an ejected node to the next one. With a short timeout, they time
    /// out there before that node reports congestion, so the overload would cascade.
    pub(crate) fn is_reply_late(
        &self,
        policy: Policy,
        began: Instant,
        deadline: Instant,
        now: Instant,
    ) -> bool {
        policy == Policy::Closest
            && now - began > (deadline - began) / 3
            && self.service.health.lock().has_recent_timeouts(self.method)
    }

    pub(crate) fn status(&self, node: &NodeId, now: Instant) -> InstanceStatus {
        self.service.health.lock().status(node, self.method, now)
    }

    /// Whether the last call to this node has failed.
    pub(super) fn has_failed(&self, node: &NodeId, now: Instant) -> bool {
        self.service.has_failures.load(Relaxed) && self.status(node, now).has_failed
    }

    /// Sets the health of the candidates from their failures alone, for a closure that picks by load.
    pub(crate) fn mark_failing(&self, candidates: &mut [Candidate], now: Instant) {
        let mut health = self.service.health.lock();
        let includes_error_rate = true;
        health.eject(candidates, self.method, includes_error_rate, now);
        health.explore(candidates, now);
    }

    /// The ejected ones among `nodes`, for a queue that does its own balancing.
    pub(crate) fn ejected(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        clock: impl FnOnce() -> Instant,
    ) -> Vec<NodeId> {
        if !self.is_adaptive || !self.service.has_failures.load(Relaxed) {
            return Vec::new();
        }

        let mut all =
            Vec::from_iter(nodes.enumerate().map(|(index, node)| Candidate::new(index, node)));
        let includes_error_rate = true;
        self.service.health.lock().eject(&mut all, self.method, includes_error_rate, clock());
        all.into_iter().filter(Candidate::is_failing).map(|candidate| candidate.node).collect()
    }

    /// The health stage: sets the health and the load of the candidates.
    pub(super) fn assess(
        &self,
        candidates: &mut [Candidate],
        providers: &impl Providers,
        policy: Policy,
        rng: &mut impl Rng,
    ) {
        let now = providers.now();

        // The errors and the load of a sticky key would only follow it to another node.
        let is_adaptive = self.is_adaptive && !matches!(policy, Policy::Sticky(_));
        if self.service.has_failures.load(Relaxed) {
            self.service.health.lock().eject(candidates, self.method, is_adaptive, now);
        }
        if !is_adaptive {
            return;
        }

        let mut health = self.service.health.lock();
        health.defer(candidates, providers, (self.method, policy), now, rng);

        // Local calls return to the fast path once the local instance has recovered.
        if self.is_local_suspect()
            && let Some(local) = candidates.iter().find(|candidate| candidate.is_local)
        {
            let is_suspect = health.is_suspect(&local.node, self.method, now);
            self.set_local_suspect(is_suspect || local.is_congested);
        }
    }

    /// Whether local-first calls must rank the local instance with the others. Otherwise they skip
    /// the engine, and report only their failures.
    #[inline]
    pub(crate) fn is_local_suspect(&self) -> bool {
        self.is_local_suspect.load(Relaxed)
    }

    pub(crate) fn set_local_suspect(&self, is_suspect: bool) {
        self.is_local_suspect.store(is_suspect && self.is_adaptive, Relaxed);
    }

    /// Counts a successful local call that had no ticket.
    #[inline]
    pub(crate) fn count_local_success(&self) {
        let successes = &self.service.local_successes;
        successes.store(successes.load(Relaxed).wrapping_add(1), Relaxed);
    }
}
