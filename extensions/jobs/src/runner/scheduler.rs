//! Decides how many jobs of which method a runner claims next.
//!
//! A job is claimed only if it can start: its method has a provider with capacity, and is within
//! its limits. Higher priorities go first. Within a priority, methods share the free slots equally
//! (max-min fairness) in round-robin. The last eighth of the slots goes only to methods with few
//! jobs in flight, by a threshold that falls as the reserve fills, so that slow methods always
//! leave slots for another one. After no node has accepted a job, its method and priority go last
//! in the next claim, so that jobs that cannot run do not starve less urgent ones.
//!
//! A failing method has a retry budget, because jobs that time out repeatedly would otherwise
//! fill its slots. The store chooses among the tenants and actors of a method.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod plan;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::jobs::ConcurrencyLimits;
use nebula::extend::util::backoff::Backoff;
use tokio::time::Instant;

use crate::policy::isolation;
use crate::policy::priority::Priority;
use crate::policy::retry::{MIN_BUSY_BACKOFF, Outcome};
use crate::policy::settings::Settings;
use crate::store::types::{ClaimedJob, Quota};

/// Delay when a due job could not be claimed, usually because another runner is claiming it.
/// Postgres has no notification for the release of a row lock.
pub(super) const CONTENDED_DELAY: Duration = Duration::from_millis(10);
/// Polling interval while other runners use up a cluster-wide limit.
const CLUSTER_LIMIT_DELAY: Duration = Duration::from_millis(200);
/// Polling intervals while due jobs cannot be claimed, as when their actors are busy.
const BLOCKED_BACKOFF: Backoff = Backoff::new(CONTENDED_DELAY, CLUSTER_LIMIT_DELAY);
/// A failed attempt outweighs this many successful ones.
const FAILURE_WEIGHT: u8 = 8;
/// The failure score from which a method has a retry budget. The score is capped at twice this.
const RETRY_BUDGET_THRESHOLD: u8 = 64;
/// Polling interval while ordinary calls use up the capacity of a local service.
const SATURATED_DELAY: Duration = Duration::from_millis(50);
/// Maximum interval between the jobs that probe a method without a provider.
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Range of the size of the calls of a claim.
const CLAIM_BYTES_RANGE: (usize, usize) = (256 << 10, 32 << 20);
/// Claims are sized to take about this long, which is how long they delay an urgent job.
const TARGET_CLAIM_TIME: Duration = Duration::from_millis(200);

/// What the scheduler needs to know about the cluster. Methods are named as in `Mail.send`.
pub(super) trait Providers {
    /// The number of nodes that serve the method.
    fn provider_count(&self, method: &str) -> usize;
    /// The unused capacity of the method on this node, if it is served here.
    fn spare_capacity(&self, method: &str) -> Option<ConcurrencyLimits>;
}

/// The share of the scheduler's resources that a claimed job holds until its result is stored.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) method: Arc<str>,
    priority: Priority,
    suspect_weight: u32,
    is_retry: bool,
}

#[derive(Debug, Default)]
struct MethodState {
    /// By priority.
    in_flight: [usize; 3],
    /// The jobs whose calls have not reached the service yet.
    starting: usize,
    /// Read from the method's calls, so unknown until the first job starts.
    limits: Option<ConcurrencyLimits>,
    batch_size: usize,
    last_served: u64,
    /// By priority: whether a job was rejected since the last claim.
    deprioritized: [bool; 3],
    /// A saturating counter of rejections minus runs.
    rejection_score: u8,
    /// Weighted failures minus successes.
    failure_score: u8,
    retries_in_flight: usize,
    /// By priority: the claims in a row that got no job, and the time of the next one.
    blocked: [Option<(u32, Instant)>; 3],
    delayed_until: Option<Instant>,
    saturated_since: Option<Instant>,
    /// Since when, and for how long before that, calls were rejected for lack of a provider.
    no_provider: Option<(Instant, Duration)>,
}

impl MethodState {
    fn total_in_flight(&self) -> usize {
        self.in_flight.iter().sum()
    }

    fn no_provider_for(&self, now: Instant) -> Duration {
        self.no_provider.map_or(Duration::ZERO, |(since, accumulated)| accumulated + (now - since))
    }
}

#[derive(Debug)]
pub(super) struct Scheduler {
    settings: Settings,
    methods: BTreeMap<Arc<str>, MethodState>,
    in_flight: usize,
    suspect_weight: u32,
    round_robin_counter: u64,
    claim_bytes: usize,
    /// The number of result statements that wait for the database to recover.
    pub(super) stalled_writes: usize,
}

fn service_of(method: &str) -> &str {
    method.rsplit_once('.').map_or(method, |(service, _)| service)
}

impl Scheduler {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            methods: BTreeMap::new(),
            in_flight: 0,
            suspect_weight: 0,
            round_robin_counter: 0,
            claim_bytes: 4 * CLAIM_BYTES_RANGE.0,
            stalled_writes: 0,
        }
    }

    /// False while results are stuck, because their jobs would be claimed again.
    pub(super) fn can_claim(&self) -> bool {
        self.stalled_writes == 0 && self.in_flight < self.settings.concurrency
    }

    pub(super) fn suspect_budget(&self) -> u32 {
        isolation::SUSPECT_BUDGET.saturating_sub(self.suspect_weight)
    }

    pub(super) fn claim_bytes(&self) -> usize {
        self.claim_bytes
    }

    /// Records that a quota got `jobs` jobs.
    pub(super) fn record_claimed(&mut self, quota: &Quota, jobs: usize) {
        self.round_robin_counter += 1;
        let state = self.methods.entry(Arc::clone(&quota.method)).or_default();
        state.batch_size =
            if jobs < quota.max_jobs { jobs } else { state.batch_size.max(4 * jobs) };
        if jobs > 0 {
            state.last_served = self.round_robin_counter;
            state.blocked[quota.priority.index()] = None;
        }
    }

    /// Records that none of a quota's due jobs could be claimed.
    pub(super) fn record_blocked(&mut self, quota: &Quota, now: Instant) {
        let state = self.methods.entry(Arc::clone(&quota.method)).or_default();
        let blocked = &mut state.blocked[quota.priority.index()];
        let claims = blocked.map_or(0, |(claims, _)| claims);
        let is_limited = quota.cluster_limit.is_some();
        let delay = if is_limited { CLUSTER_LIMIT_DELAY } else { BLOCKED_BACKOFF.delay(claims) };
        *blocked = Some((claims.saturating_add(1), now + delay));
    }

    /// Shortens the backoff of blocked methods, because a job was enqueued.
    pub(super) fn record_enqueued(&mut self, now: Instant) {
        for (_, until) in
            self.methods.values_mut().flat_map(|state| state.blocked.iter_mut().flatten())
        {
            *until = (*until).min(now + SATURATED_DELAY);
        }
    }

    /// Adapts the size of claims to the bandwidth of the database's link.
    pub(super) fn record_claim_time(&mut self, bytes: usize, elapsed: Duration) {
        let (min_bytes, max_bytes) = CLAIM_BYTES_RANGE;
        if bytes >= min_bytes / 2 {
            let target_bytes = bytes as f64 * TARGET_CLAIM_TIME.div_duration_f64(elapsed);
            self.claim_bytes =
                (target_bytes as usize).min(2 * self.claim_bytes).clamp(min_bytes, max_bytes);
        }
    }

    /// Takes a slot for a claimed job. Also returns for how long its method has had no provider.
    pub(super) fn acquire_slot(
        &mut self,
        quota: &Quota,
        job: &ClaimedJob,
        now: Instant,
    ) -> (Slot, Duration) {
        let slot = Slot {
            method: Arc::clone(&quota.method),
            priority: quota.priority,
            suspect_weight: job.history.suspect_weight(),
            is_retry: job.history.attempts > 1,
        };
        self.in_flight += 1;
        self.suspect_weight += slot.suspect_weight;

        let state = self.methods.entry(Arc::clone(&slot.method)).or_default();
        state.in_flight[slot.priority.index()] += 1;
        state.starting += 1;
        state.retries_in_flight += usize::from(slot.is_retry);
        (slot, state.no_provider_for(now))
    }

    /// Records that a job is about to make its call. Returns whether this allows more claims.
    pub(super) fn record_started(
        &mut self,
        slot: &Slot,
        limits: Option<ConcurrencyLimits>,
    ) -> bool {
        let Some(state) = self.methods.get_mut(&slot.method) else { return false };
        state.starting -= 1;
        let known = limits.or(state.limits).unwrap_or_default();
        state.limits.replace(known) != Some(known)
    }

    /// Records that a call was rejected because no node serves its method.
    pub(super) fn record_no_provider(&mut self, slot: &Slot, rejected_for: Duration, now: Instant) {
        let Some(state) = self.methods.get_mut(&slot.method) else { return };
        state.no_provider = Some((now, state.no_provider_for(now).max(rejected_for)));
        let interval = self.settings.initial_backoff.clamp(CONTENDED_DELAY, MAX_PROBE_INTERVAL);
        state.delayed_until = Some(now + interval);
    }

    /// Records that no provider of the method has accepted a call, as when none matches its selector.
    pub(super) fn record_rejection(&mut self, slot: &Slot) {
        let Some(state) = self.methods.get_mut(&slot.method) else { return };
        state.deprioritized[slot.priority.index()] = true;
        state.rejection_score = state.rejection_score.saturating_add(1);
    }

    /// Records that a call was rejected as overloaded.
    pub(super) fn record_overload(&mut self, slot: &Slot, retry_after: Duration, now: Instant) {
        let Some(state) = self.methods.get_mut(&slot.method) else { return };
        state.batch_size = 0;
        state.delayed_until = Some(now + retry_after.clamp(MIN_BUSY_BACKOFF, MAX_PROBE_INTERVAL));
    }

    /// Frees the slot of a job whose result was stored or dropped.
    pub(super) fn release(&mut self, slot: &Slot, outcome: Outcome) {
        self.in_flight -= 1;
        self.suspect_weight -= slot.suspect_weight;

        // The job's actor is now free for all methods of its service.
        let service = service_of(&slot.method);
        let from_service =
            self.methods.range_mut::<str, _>((Bound::Included(service), Bound::Unbounded));
        for (_, sibling) in from_service.take_while(|(method, _)| method.starts_with(service)) {
            sibling.blocked = [None; 3];
        }
        let Some(state) = self.methods.get_mut(&slot.method) else { return };
        state.in_flight[slot.priority.index()] -= 1;
        state.retries_in_flight -= usize::from(slot.is_retry);

        state.failure_score = match outcome {
            Outcome::Done => state.failure_score.saturating_sub(1),
            Outcome::Failed | Outcome::TimedOut => {
                (state.failure_score + FAILURE_WEIGHT).min(2 * RETRY_BUDGET_THRESHOLD)
            }
            _ => state.failure_score,
        };

        if !matches!(outcome, Outcome::Rejected | Outcome::Denied | Outcome::Busy(_)) {
            state.rejection_score = state.rejection_score.saturating_sub(1);
            state.no_provider = None;
            state.delayed_until = None;
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the tests work at any start time")]
mod tests {
    use std::time::SystemTime;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::policy::retry::RetryHistory;
    use crate::store::types::Head;

    struct Remote;

    impl Providers for Remote {
        fn provider_count(&self, _: &str) -> usize {
            1
        }

        fn spare_capacity(&self, _: &str) -> Option<ConcurrencyLimits> {
            None
        }
    }

    /// Claims from an endless backlog of these methods until the plan is empty.
    fn fill(scheduler: &mut Scheduler, methods: &[usize]) -> Vec<Slot> {
        let head =
            |n| Head { method: format!("S.m{n}").into(), priority: Priority::Low, due_in: 0.0 };
        let (heads, now) = (Vec::from_iter(methods.iter().map(head)), Instant::now());
        let zero = Duration::ZERO;
        let job = ClaimedJob {
            quota_index: 0,
            id: 0,
            token: 0,
            call: Vec::new(),
            timeout: zero,
            history: RetryHistory {
                attempts: 1,
                max_attempts: 1,
                losses: 0,
                failures: 0,
                rejected_for: zero,
            },
            has_ordering_key: false,
            overdue: zero,
            claimed_at: SystemTime::UNIX_EPOCH,
            schedule: None,
        };
        let mut slots = Vec::new();
        loop {
            let quotas = scheduler.plan(&heads, zero, now, &Remote).quotas;
            if quotas.is_empty() {
                return slots;
            }
            for quota in quotas {
                scheduler.record_claimed(&quota, quota.max_jobs);
                for _ in 0..quota.max_jobs {
                    let (slot, _) = scheduler.acquire_slot(&quota, &job, now);
                    scheduler.record_started(&slot, None);
                    slots.push(slot);
                }
            }
        }
    }

    #[test]
    fn slow_methods_leave_slots_for_the_next_one() {
        let mut scheduler = Scheduler::new(Settings::default());
        let shares = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9].map(|n| fill(&mut scheduler, &[n]).len());
        assert_eq!(shares, [224, 7, 5, 4, 4, 3, 2, 2, 1, 1]);
    }

    #[test]
    fn limits_hold_and_an_idle_method_gets_any_free_slot_for_any_seed() {
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            let (concurrency, limit) = (random.random_range(1..100), random.random_range(1..20));
            let method_limits = [("S.m0".to_owned(), limit)].into();
            let mut scheduler =
                Scheduler::new(Settings { concurrency, method_limits, ..Settings::default() });
            let mut slots = Vec::new();
            for _ in 0..30 {
                let methods = Vec::from_iter((0..5).filter(|_| random.random()));
                slots.extend(fill(&mut scheduler, &methods));
                let slots_for =
                    |n| slots.iter().filter(|slot| *slot.method == format!("S.m{n}")).count();
                assert!(slots.len() <= concurrency && slots_for(0) <= limit, "seed {seed}");
                let is_served = methods.iter().all(|n| slots_for(*n) > 0);
                assert!(is_served || slots.len() == concurrency, "seed {seed}");
                for slot in slots.extract_if(.., |_| random.random()) {
                    scheduler.release(&slot, Outcome::Done);
                }
            }
        }
    }
}
