//! The operations of a runner on the store in memory.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::table::{Row, Table};
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::isolation;
use crate::policy::priority::Priority;
use crate::policy::retry::{Outcome, RetryHistory, exponential_backoff, lease_for};
use crate::store::types::{
    AttemptResult, Claim, ClaimedJob, Head, QueueHeads, Quota, Renewal, Token,
};

/// How long a suspect waits if the runner has no budget for it.
const SUSPECT_DELAY: Duration = Duration::from_millis(1500);

impl Table {
    pub(crate) fn peek_heads(&self) -> Result<QueueHeads, JobsError> {
        let now = self.now();
        let mut heads = Vec::new();
        let mut next = self.ready.first();
        while let Some((method, level, due, _)) = next {
            if !self.paused.contains(&**method) {
                let due_in = match due.duration_since(now) {
                    Ok(ahead) => ahead.as_secs_f64(),
                    Err(overdue) => -overdue.duration().as_secs_f64(),
                };
                let method = Arc::clone(method);
                let priority = Priority::from_level(*level);
                heads.push(Head { method, priority, due_in });
            }
            next = self
                .ready
                .range((Arc::clone(method), level + 1, SystemTime::UNIX_EPOCH, 0)..)
                .next();
        }
        Ok(QueueHeads { heads, is_partial: false })
    }

    pub(crate) fn claim(&mut self, claim: &Claim<'_>) -> Result<Vec<ClaimedJob>, JobsError> {
        let now = self.now();
        let mut suspect_budget = claim.suspect_budget;
        let mut claimed = Vec::new();
        for (index, quota) in claim.quotas.iter().enumerate() {
            let mut bytes = 0;
            for id in self.candidates(quota, claim.seed, now) {
                let size = self.rows[&id].job.call.len();
                if bytes > 0 && bytes + size > claim.max_bytes_per_quota {
                    break;
                }
                self.update(id, |row| {
                    let Some(weight) = row.isolate(suspect_budget, claim.initial_backoff, now)
                    else {
                        return;
                    };
                    suspect_budget -= weight;
                    bytes += size;
                    row.counts_toward_limit = quota.cluster_limit.is_some();
                    claimed.push(row.claim(index, claim, now));
                });
            }
        }
        Ok(claimed)
    }

    fn candidates(&mut self, quota: &Quota, seed: i64, now: SystemTime) -> Vec<JobId> {
        if self.paused.contains(&*quota.method) {
            return Vec::new();
        }

        let counted =
            self.leased.iter().map(|id| &self.rows[id]).filter(|row| row.counts_toward_limit);
        let leased = counted.filter(|row| *row.job.method == *quota.method && row.is_leased(now));
        let allowed = quota.cluster_limit.unwrap_or(usize::MAX).saturating_sub(leased.count());

        let key = |due, id| (Arc::clone(&quota.method), quota.priority as i16, due, id);
        let limit = quota.max_jobs.min(allowed);
        if let Some(picked) = self.pick(quota, limit, seed) {
            return picked;
        }

        let due = key(SystemTime::UNIX_EPOCH, 0)..=key(now, JobId::MAX);
        let mut oldest =
            Vec::from_iter(self.ready.range(due.clone()).take(limit).map(|(.., id)| *id));

        let has_rejected = oldest.iter().any(|id| self.rows[id].rejected_since.is_some());
        let not_rejected = self.not_rejected.range(due).map(|(.., id)| *id);
        let prioritized = match seed & 3 {
            1 | 3 if has_rejected => Vec::from_iter(not_rejected.take(limit)),
            2 if quota.is_mostly_rejected => Vec::from_iter(not_rejected.rev().take(limit)),
            _ => return oldest,
        };
        oldest.retain(|id| !prioritized.contains(id));
        prioritized.into_iter().chain(oldest).take(limit).collect()
    }

    pub(crate) fn renew(&mut self, renewals: &[Renewal]) -> Result<Vec<(Token, bool)>, JobsError> {
        let now = self.now();
        let renew = |&Renewal { id, token, lease }: &Renewal| {
            let is_valid = self.rows.get(&id).is_some_and(|row| row.token == Some(token));
            if is_valid {
                self.update(id, |row| (row.due, row.lease) = (now + lease, Some(now + lease)));
            }
            (token, is_valid)
        };
        Ok(renewals.iter().map(renew).collect())
    }

    pub(crate) fn finish(
        &mut self,
        _connection_index: usize,
        results: &[&AttemptResult],
    ) -> Result<usize, JobsError> {
        let now = self.now();
        let mut valid = 0;
        for result in results {
            let Some(row) = self.rows.get(&result.id) else { continue };
            if row.token == Some(result.token) && result.deletes_job {
                self.delete(result.id);
            } else if row.token == Some(result.token) {
                self.update(result.id, |row| row.finish(result, now));
            } else if row.revoked_token == Some(result.token) && !result.deletes_job {
                self.update(result.id, |row| row.confirm_cancellation(result, now));
            } else {
                continue;
            }
            valid += 1;
        }
        Ok(valid)
    }
}

impl Row {
    /// Records a lost attempt, and returns the job's weight if it may start.
    fn isolate(
        &mut self,
        suspect_budget: u32,
        initial_backoff: Duration,
        now: SystemTime,
    ) -> Option<u32> {
        let max_attempts = self.job.max_attempts;
        if self.token.take().is_some() {
            self.add_log_entry(now, "lost", "the lease ended without a result");
            self.lease = None;
            self.rejected_since = None;
            self.losses += 1;
            self.failures += 1;
            let isolated_losses = isolation::isolated_losses(self.losses);
            if isolated_losses > 0 && self.attempts < max_attempts {
                self.due = now + exponential_backoff(initial_backoff, isolated_losses);
            }
            self.attempts =
                self.attempts.saturating_sub(u32::from(!isolation::uses_attempt(self.losses)));
        }

        let weight = if self.attempts >= max_attempts { 0 } else { isolation::weight(self.losses) };
        if self.due <= now && weight > suspect_budget {
            self.due = now + SUSPECT_DELAY;
        }
        (self.due <= now).then_some(weight)
    }

    fn claim(&mut self, quota_index: usize, claim: &Claim<'_>, now: SystemTime) -> ClaimedJob {
        let since = |time| now.duration_since(time).unwrap_or_default();
        let token = claim.seed ^ self.id;
        let overdue = since(self.due);

        self.attempts += 1;
        self.due = now + lease_for(self.job.timeout, claim.lease);
        self.token = Some(token);
        self.lease = Some(self.due);
        self.revoked_token = None;
        self.next_run = None;
        self.runner = Some(claim.runner.to_owned());

        ClaimedJob {
            quota_index,
            id: self.id,
            token,
            call: self.job.call.clone(),
            timeout: self.job.timeout,
            history: RetryHistory {
                attempts: self.attempts,
                max_attempts: self.job.max_attempts,
                losses: self.losses,
                failures: self.failures,
                rejected_for: self.rejected_since.map(since).unwrap_or_default(),
            },
            has_ordering_key: self.job.ordering_key.is_some(),
            overdue,
            claimed_at: now,
            schedule: self.schedule.clone(),
        }
    }

    fn shorten_lease(&mut self, outcome: Outcome, now: SystemTime) {
        self.lease = outcome
            .max_retained_lease()
            .zip(self.lease)
            .map(|(max_retained, end)| end.min(now + max_retained));
    }

    fn finish(&mut self, result: &AttemptResult, now: SystemTime) {
        let verdict = result.verdict;
        self.add_log_entry(now, verdict.outcome.as_str(), &result.error);
        self.shorten_lease(verdict.outcome, now);

        let is_snoozed = matches!(verdict.outcome, Outcome::Snoozed(_));
        let next_run = self.next_run.or(result.next_run).filter(|_| !is_snoozed);
        let retry = verdict.backoff.map(|backoff| now + backoff).into_iter().chain(next_run).min();
        self.due = self.lease.into_iter().chain(retry).fold(now, Ord::max);

        self.token = None;
        self.failed = verdict.backoff.is_none() && self.name.is_none();
        self.held |= verdict.puts_on_hold;
        self.attempts = verdict.attempts;
        self.losses = verdict.losses;
        self.failures = verdict.failures;
        self.rejected_since =
            verdict.is_retrying_rejection().then(|| self.rejected_since.unwrap_or(now));
    }

    fn confirm_cancellation(&mut self, result: &AttemptResult, now: SystemTime) {
        self.revoked_token = None;
        self.shorten_lease(result.verdict.outcome, now);
        self.due =
            self.lease.into_iter().chain(self.next_run.or(result.next_run)).fold(now, Ord::max);
    }
}
