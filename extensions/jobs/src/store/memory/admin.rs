//! The operations that inspect and change jobs in the store in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use super::table::{Row, Table, epoch_millis};
use crate::admin::{Change, Job, JobCount, JobFilter, JobState, MAX_ROWS};
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::retry::FAILING_THRESHOLD;
use crate::policy::schedule::Rule;
use crate::store::types::{CANCELLED_BY_OPERATOR, MAX_LEASE_AFTER_CANCEL, StoredJob};

impl Table {
    /// Each job with its encoded call.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = (Job, &[u8])> {
        let now = self.now();
        self.rows.values().map(move |row| (row.to_job(now), &row.job.call[..]))
    }

    /// Whether a job is in one of the states, other than a waiting job of a paused method.
    pub(crate) fn has_job_in(&self, states: &[JobState]) -> bool {
        let now = self.now();
        let is_active = |row: &&Row| row.is_leased(now) || !self.paused.contains(&row.job.method);
        self.rows.values().filter(is_active).any(|row| states.contains(&row.state(now)))
    }

    pub(crate) fn counts(&self) -> Result<Vec<JobCount>, JobsError> {
        let now = self.now();
        let mut counts = BTreeMap::new();
        for row in self.rows.values() {
            let method = &row.job.method;
            let state = row.state(now);
            let count = counts.entry((method, state.as_str())).or_insert_with(|| JobCount {
                method: method.clone(),
                state,
                jobs: 0,
                late_ms: 0,
                failing: 0,
                is_paused: self.paused.contains(method),
            });
            let overdue = now.duration_since(row.due).unwrap_or_default();
            count.jobs += 1;
            count.late_ms = count.late_ms.max(overdue.as_millis() as u64);
            count.failing += u64::from(row.name.is_some() && row.failures >= FAILING_THRESHOLD);
        }
        Ok(counts.into_values().take(MAX_ROWS as usize).collect())
    }

    pub(crate) fn list(&self, filter: &JobFilter) -> Result<Vec<Job>, JobsError> {
        let JobFilter { state, method, key, after, limit } = filter;
        let jobs = self.jobs().map(|(job, _)| job).filter(|job| {
            job.id > *after
                && state.is_none_or(|state| state == job.state)
                && method.as_ref().is_none_or(|method| *method == job.method)
                && (key.is_none() || *key == job.key)
        });
        Ok(jobs.take(MAX_ROWS.min(*limit) as usize).collect())
    }

    pub(crate) fn show(&self, id: JobId) -> Result<Option<StoredJob>, JobsError> {
        let show =
            |row: &Row| (row.to_job(self.now()), row.job.call.clone(), row.log.clone().into());
        Ok(self.rows.get(&id).map(show))
    }

    pub(crate) fn has_failed(&self, id: JobId) -> Result<bool, JobsError> {
        Ok(self.rows.get(&id).is_some_and(|row| row.failed))
    }

    pub(crate) fn change(
        &mut self,
        change: Change,
        ids: &[JobId],
    ) -> Result<Vec<JobId>, JobsError> {
        let now = self.now();
        let mut ids = BTreeSet::from_iter(ids.iter().copied());
        ids.retain(|id| self.update(*id, |row| row.change(change, now)) == Some(true));
        if change == Change::Delete {
            ids.iter().for_each(|id| self.delete(*id));
        }
        Ok(ids.into_iter().collect())
    }

    pub(crate) fn set_paused(&mut self, method: &str, is_paused: bool) -> Result<bool, JobsError> {
        Ok(if is_paused { self.paused.insert(method.into()) } else { self.paused.remove(method) })
    }

    pub(crate) fn paused(&self) -> Result<Vec<String>, JobsError> {
        Ok(self.paused.iter().take(MAX_ROWS as usize).cloned().collect())
    }
}

impl Row {
    fn state(&self, now: SystemTime) -> JobState {
        match self {
            _ if self.is_leased(now) => JobState::Running,
            Self { failed: true, .. } => JobState::Failed,
            Self { held: true, .. } => JobState::Held,
            Self { is_first_for_key: false, .. } => JobState::Blocked,
            _ if self.due <= now => JobState::Due,
            Self { attempts: 0, rejected_since: None, .. } => JobState::Scheduled,
            _ => JobState::Retrying,
        }
    }

    fn to_job(&self, now: SystemTime) -> Job {
        let (period_ms, cron, time_zone) = match self.schedule.clone().map(|schedule| schedule.rule)
        {
            None => (None, None, None),
            Some(Rule::Period(period)) => (Some(period.as_millis() as i64), None, None),
            Some(Rule::Cron { expression, time_zone }) => (None, Some(expression), Some(time_zone)),
        };
        Job {
            id: self.id,
            method: self.job.method.clone(),
            state: self.state(now),
            priority: ["high", "normal", "low"][self.job.priority.index()].to_owned(),
            key: self.job.ordering_key.clone(),
            name: self.name.clone(),
            period_ms,
            cron,
            time_zone,
            attempts: self.attempts as i32,
            max_attempts: self.job.max_attempts as i32,
            added_ms: epoch_millis(self.added),
            due_ms: epoch_millis(self.due),
            runner: self.runner.clone(),
            error: self
                .log
                .front()
                .map(|last| last.error.clone())
                .filter(|error| !error.is_empty()),
        }
    }

    /// Returns whether the change applies to the job. The caller deletes the row.
    fn change(&mut self, change: Change, now: SystemTime) -> bool {
        match change {
            Change::Delete => return !self.is_leased(now),
            Change::Hold => self.held = true,
            Change::Repeat if self.is_leased(now) && !self.held && !self.failed => return false,
            Change::Repeat => {
                self.attempts = if self.failed { 0 } else { self.attempts };
                self.held = false;
                self.failed = false;
                self.rejected_since = None;
                self.due = self.lease.unwrap_or(now).max(now);
            }
            Change::Cancel if self.failed || self.name.is_some() && self.token.is_none() => {
                return false;
            }
            Change::Cancel => {
                self.add_log_entry(now, "cancelled", CANCELLED_BY_OPERATOR);
                self.revoked_token = self.token.take();
                self.failed = self.name.is_none();
                self.attempts = if self.failed { self.attempts } else { 0 };
                self.lease = self.lease.map(|lease| lease.min(now + MAX_LEASE_AFTER_CANCEL));
                let periodic = self
                    .schedule
                    .as_ref()
                    .filter(|schedule| matches!(schedule.rule, Rule::Period(_)));
                let next_run = periodic.and_then(|schedule| schedule.next_after(now).ok());
                self.due = self.revoked_token.and(self.lease.max(next_run)).unwrap_or(self.due);
            }
        }
        true
    }
}
