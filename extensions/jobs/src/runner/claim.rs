//! The loop that peeks at the queue, claims what the scheduler plans, and starts the attempts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::jobs::{ConcurrencyLimits, spare_concurrency};
use nebula::extend::util::Discard as _;
use nebula::extend::util::task;
use nebula::trust::access::Permission;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::attempt::Attempt;
use super::results::FinishedAttempt;
use super::scheduler::{CONTENDED_DELAY, Providers};
use super::{Runner, resume_panic};
use crate::error::JobsError;
use crate::policy::limits::RETRY_DELAY;
use crate::policy::retry::lease_for;
use crate::store::types::{Claim, QueueHeads, Quota};

/// The heads of the queue serve several claims, but only for this long.
const MAX_HEADS_AGE: Duration = Duration::from_millis(20);

impl Providers for Node {
    fn provider_count(&self, method: &str) -> usize {
        let (service, method) = method.rsplit_once('.').unwrap_or_default();
        let instances = self.cluster().instances(service);
        instances.iter().filter(|instance| instance.method(method).is_some()).count()
    }

    fn spare_capacity(&self, method: &str) -> Option<ConcurrencyLimits> {
        let (service, method) = method.rsplit_once('.')?;
        spare_concurrency(self, service, method)
    }
}

struct CachedHeads {
    peeked: QueueHeads,
    fetched_at: Instant,
    has_served_claim: bool,
    /// Whether heads were removed because they had no more due jobs.
    is_trimmed: bool,
}

pub(super) struct Claimer {
    runner: Arc<Runner>,
    result_sender: mpsc::UnboundedSender<FinishedAttempt>,
    attempts: JoinSet<()>,
    cached: Option<CachedHeads>,
}

impl Claimer {
    pub(super) fn new(
        runner: Arc<Runner>,
        result_sender: mpsc::UnboundedSender<FinishedAttempt>,
    ) -> Self {
        Self { runner, result_sender, attempts: JoinSet::new(), cached: None }
    }

    /// Claims jobs until the runner stops, then waits for the in-flight calls.
    pub(super) async fn run(mut self) {
        let runner = Arc::clone(&self.runner);
        let Runner { queue, stop, has_capacity, has_work, .. } = &*runner;
        while !runner.is_stopping() {
            std::iter::from_fn(|| self.attempts.try_join_next()).for_each(resume_panic);

            let is_denied =
                queue.node.access().authorize(queue.node.id(), Permission::RunJobs).is_err();
            if is_denied || queue.node.is_excluded() {
                stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
                continue;
            }
            if !runner.scheduler.lock().can_claim() {
                stop.run_until_cancelled(has_capacity.notified()).await;
                continue;
            }

            let idle_time = self.step().await;
            queue.record("claim jobs", &idle_time);
            match idle_time {
                Ok(None) => {}
                Ok(Some(time)) => tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = has_work.notified() => self.cached = None,
                    () = has_capacity.notified() => {}
                    () = sleep(time) => self.cached = None,
                },
                Err(_) => {
                    stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
                }
            }
        }

        while let Some(joined) = self.attempts.join_next().await {
            resume_panic(joined);
        }
    }

    /// Makes at most one claim. Returns how long to wait if there is nothing to claim.
    async fn step(&mut self) -> Result<Option<Duration>, JobsError> {
        let runner = Arc::clone(&self.runner);
        let Runner { queue, scheduler, has_work, .. } = &*runner;
        let is_outdated = has_work.notified().now_or_never().is_some();
        let mut cached = match self.cached.take() {
            Some(cached) if !is_outdated && cached.fetched_at.elapsed() < MAX_HEADS_AGE => cached,
            _ => CachedHeads {
                peeked: queue.store.peek_heads().await?,
                fetched_at: Instant::now(),
                has_served_claim: false,
                is_trimmed: false,
            },
        };

        let heads = &mut cached.peeked.heads;
        let now = Instant::now();
        let plan = scheduler.lock().plan(heads, now - cached.fetched_at, now, &queue.node);
        if plan.quotas.is_empty() {
            if cached.is_trimmed {
                return Ok(None);
            }
            let waits = [plan.retry_in, cached.peeked.is_partial.then_some(CONTENDED_DELAY)];
            self.cached = Some(cached);
            return Ok(Some(
                waits.into_iter().flatten().fold(queue.settings.poll_interval, Ord::min),
            ));
        }

        let counts = self.claim(&plan.quotas).await?;
        for (quota, jobs) in plan.quotas.iter().zip(counts) {
            scheduler.lock().record_claimed(quota, jobs);
            // If no earlier claim has used the heads, their due jobs cannot be claimed.
            if jobs == 0 && !cached.has_served_claim {
                scheduler.lock().record_blocked(quota, Instant::now());
            }
            if jobs < quota.max_jobs {
                heads.retain(|head| {
                    (&head.method, head.priority) != (&quota.method, quota.priority)
                });
                cached.is_trimmed = true;
            }
        }
        self.cached = Some(CachedHeads { has_served_claim: true, ..cached });
        Ok(None)
    }

    /// Claims and starts jobs, and returns their number for each quota.
    async fn claim(&mut self, quotas: &[Quota]) -> Result<Vec<usize>, JobsError> {
        let Runner { queue, scheduler, leases, .. } = &*self.runner;
        let (bytes, suspect_budget) = {
            let scheduler = scheduler.lock();
            (scheduler.claim_bytes(), scheduler.suspect_budget())
        };
        let claim = Claim {
            quotas,
            max_bytes_per_quota: bytes / quotas.len(),
            suspect_budget,
            seed: rand::random(),
            runner: queue.node.name(),
            lease: queue.settings.lease,
            initial_backoff: queue.settings.initial_backoff,
        };

        let requested_at = Instant::now();
        let mut jobs = queue.store.claim(&claim).await?;
        jobs.sort_by_key(|job| (job.quota_index, std::cmp::Reverse(job.overdue), job.id));

        let mut counts = vec![0; quotas.len()];
        let now = Instant::now();
        let mut scheduler = scheduler.lock();
        scheduler
            .record_claim_time(jobs.iter().map(|job| job.call.len()).sum(), now - requested_at);

        let attempts = Vec::from_iter(jobs.into_iter().map(|mut job| {
            counts[job.quota_index] += 1;
            let (slot, no_provider_for) =
                scheduler.acquire_slot(&quotas[job.quota_index], &job, now);
            // The job would have been rejected all that time, had it been tried.
            job.history.rejected_for =
                job.history.rejected_for.max(no_provider_for.min(job.overdue));
            let lease =
                leases.add(job.id, job.token, lease_for(job.timeout, claim.lease), requested_at);
            Attempt { job, slot, lease }
        }));
        drop(scheduler);

        for attempt in attempts {
            let runner = Arc::clone(&self.runner);
            let result_sender = self.result_sender.clone();
            let run = async move {
                let sent = result_sender.send(attempt.run(&runner).await);
                sent.discard("the runner was aborted, and reports its leases when it is dropped");
            };
            self.attempts.spawn(task::inherit(run).boxed());
        }
        Ok(counts)
    }
}
