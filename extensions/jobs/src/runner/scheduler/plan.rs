//! Divides a runner's free slots among the methods that have due jobs.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{
    MethodState, Providers, RETRY_BUDGET_THRESHOLD, SATURATED_DELAY, Scheduler, service_of,
};
use crate::store::types::{Head, Quota};

/// After this time without capacity, one job queues with the ordinary calls, so it cannot starve.
const MAX_SATURATED_WAIT: Duration = Duration::from_secs(1);
/// A quota starts at this size and grows while it is filled. A small quota leaves slots for other
/// methods if this one has only a few due jobs.
const MIN_BATCH: usize = 4;
/// A method counts as mostly rejected once its rejections outnumber its runs by this many.
const REJECTION_THRESHOLD: u8 = 100;
/// Idle methods are forgotten once this many are known.
const MAX_IDLE_METHODS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) quotas: Vec<Quota>,
    /// When to plan again, unless a job finishes or is enqueued first.
    pub(crate) retry_in: Option<Duration>,
}

impl Plan {
    fn retry_within(&mut self, delay: Duration) {
        self.retry_in = Some(self.retry_in.map_or(delay, |earlier| earlier.min(delay)));
    }

    fn jobs(&self, is_counted: impl Fn(&Quota) -> bool) -> usize {
        self.quotas.iter().filter(|quota| is_counted(quota)).map(|quota| quota.max_jobs).sum()
    }
}

impl Scheduler {
    /// Plans a claim from heads that are `age` old.
    pub(in crate::runner) fn plan(
        &mut self,
        heads: &[Head],
        age: Duration,
        now: Instant,
        providers: &impl Providers,
    ) -> Plan {
        if self.methods.len() > MAX_IDLE_METHODS + 2 * heads.len() + self.in_flight {
            self.methods.retain(|_, state| state.total_in_flight() > 0);
        }

        let mut plan = Plan::default();
        let mut due = Vec::new();
        for head in heads {
            let state = self.methods.entry(Arc::clone(&head.method)).or_default();
            if state.no_provider.is_some() && providers.provider_count(&head.method) > 0 {
                state.no_provider = None;
                state.delayed_until = None;
            }

            let level = head.priority.index();
            let due_in = Duration::try_from_secs_f64(head.due_in.max(0.0)).unwrap_or(Duration::MAX);
            let not_before = state.delayed_until.max(state.blocked[level].map(|(_, until)| until));
            let wait = due_in.saturating_sub(age).max(not_before.unwrap_or(now) - now);
            if wait.is_zero() {
                let rank =
                    (state.deprioritized[level], level, state.total_in_flight(), state.last_served);
                due.push((rank, head));
            } else {
                plan.retry_within(wait);
            }
        }
        due.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.due_in.total_cmp(&b.1.due_in)));

        // A method without capacity must not count when the slots are divided.
        due.retain(|(_, head)| self.capacity(&head.method, &mut plan, now, providers).0 > 0);

        for (index, (_, head)) in due.iter().enumerate() {
            let rivals = due[index..].iter().take_while(|(_, next)| next.priority == head.priority);
            let (capacity, cluster_limit) = self.capacity(&head.method, &mut plan, now, providers);
            let max_jobs = capacity.min(self.fair_share(head, rivals.count(), &plan));
            if max_jobs == 0 {
                continue;
            }

            let rejection_score = self.methods[&head.method].rejection_score;
            plan.quotas.push(Quota {
                method: Arc::clone(&head.method),
                priority: head.priority,
                max_jobs,
                cluster_limit,
                is_mostly_rejected: rejection_score >= REJECTION_THRESHOLD,
                max_retries: self.remaining_retry_budget(&head.method),
            });
        }

        if !plan.quotas.is_empty() {
            self.methods.values_mut().for_each(|state| state.deprioritized = [false; 3]);
        }
        plan
    }

    /// Whether the user allows the method to take all slots.
    fn may_use_all_slots(&self, method: &str) -> bool {
        self.settings
            .method_limits
            .get(method)
            .is_some_and(|limit| *limit >= self.settings.concurrency)
    }

    /// What is left of the method's retry budget, if it has one.
    fn remaining_retry_budget(&self, method: &str) -> Option<usize> {
        let state = &self.methods[method];
        (state.failure_score >= RETRY_BUDGET_THRESHOLD && !self.may_use_all_slots(method))
            .then(|| self.settings.concurrency.div_ceil(4).saturating_sub(state.retries_in_flight))
    }

    /// How many of the free slots `head` gets, if `competing_heads`, itself included, are waiting.
    fn fair_share(&self, head: &Head, competing_heads: usize, plan: &Plan) -> usize {
        let concurrency = self.settings.concurrency;
        let state = &self.methods[&head.method];
        let may_use_all_slots = self.may_use_all_slots(&head.method);
        let reserve =
            if may_use_all_slots || concurrency < 4 { 0 } else { concurrency.div_ceil(8) };

        let free = concurrency.saturating_sub(self.in_flight + plan.jobs(|_| true));
        let unreserved = free.saturating_sub(reserve);

        // Less urgent jobs do not count, so an urgent job can pass slow jobs of its own method.
        let method_jobs = state.in_flight[..=head.priority.index()].iter().sum::<usize>()
            + plan.jobs(|quota| quota.method == head.method)
            + unreserved;
        // A job gets a reserved slot if its method has fewer jobs than a quarter of the free slots.
        let reserved = (free - unreserved).saturating_sub(4 * method_jobs).div_ceil(5);

        // At most half of the slots, so that the database finds the next jobs while these run.
        let batch_size = state.batch_size.max(MIN_BATCH).min(concurrency.div_ceil(2));
        (unreserved + reserved).div_ceil(competing_heads).min(batch_size)
    }

    /// How many more jobs the method's limits allow on this runner, and its cluster-wide limit.
    fn capacity(
        &mut self,
        method: &Arc<str>,
        plan: &mut Plan,
        now: Instant,
        providers: &impl Providers,
    ) -> (usize, Option<usize>) {
        let state = &self.methods[method];
        let planned = plan.jobs(|quota| quota.method == *method);
        let method_jobs = state.total_in_flight() + planned;
        let remaining = |limit: Option<usize>, used| {
            limit.map_or(usize::MAX, |limit| limit.saturating_sub(used))
        };

        let mut capacity =
            remaining(self.settings.method_limits.get(&**method).copied(), method_jobs);
        let cluster_limit = self.settings.cluster_limits.get(&**method).copied();
        capacity = capacity.min(remaining(cluster_limit, method_jobs));

        // Once its jobs are to fail, a method without a provider is no longer probed job by job.
        let is_probed =
            state.no_provider.is_some() && state.no_provider_for(now) < self.settings.give_up_after;
        if is_probed || state.limits.is_none() {
            capacity = capacity.min(remaining(Some(1), method_jobs));
        }

        let spare = providers.spare_capacity(method);
        let limits = state.limits.unwrap_or_default();
        if limits.is_unlimited() && spare.is_none_or(|spare| spare.is_unlimited()) {
            return (capacity, cluster_limit);
        }

        // The limits of the contract apply to each provider.
        let is_sibling = |other: &str| service_of(other) == service_of(method);
        let siblings =
            || self.methods.iter().filter(|(other, _)| is_sibling(other)).map(|(_, state)| state);
        let service_planned = plan.jobs(|quota| is_sibling(&quota.method));
        let service_jobs =
            siblings().map(MethodState::total_in_flight).sum::<usize>() + service_planned;
        let nodes = providers.provider_count(method).max(1);
        let total = |limit: Option<u32>| limit.map(|limit| (limit as usize).saturating_mul(nodes));
        capacity = capacity
            .min(remaining(total(limits.method), method_jobs))
            .min(remaining(total(limits.service), service_jobs));
        let Some(spare) = spare else {
            // All runners call the same providers, so they share their capacity.
            let limits = [cluster_limit, total(limits.method), total(limits.service)];
            return (capacity, limits.into_iter().flatten().min());
        };

        // A local service shares its capacity with ordinary calls.
        let service_starting =
            siblings().map(|state| state.starting).sum::<usize>() + service_planned;
        let mut free =
            remaining(spare.method.map(|slots| slots as usize), state.starting + planned)
                .min(remaining(spare.service.map(|slots| slots as usize), service_starting));

        let since = &mut self.methods.entry(Arc::clone(method)).or_default().saturated_since;
        if free > 0 || method_jobs > 0 || capacity == 0 {
            *since = None;
        } else if now - *since.get_or_insert(now) >= MAX_SATURATED_WAIT {
            free = 1;
        }
        if free == 0 && capacity > 0 {
            plan.retry_within(SATURATED_DELAY);
        }
        (capacity.min(free), cluster_limit)
    }
}
