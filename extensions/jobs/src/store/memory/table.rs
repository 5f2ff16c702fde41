//! The rows and indexes of the store in memory, and the operations that add jobs. The fields mirror
//! the columns of the Postgres table.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::SystemTime;

use tokio::time::Instant;

use super::fairness::FlowEntry;
use crate::admin::LogEntry;
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::limits::since_epoch;
use crate::policy::schedule::{Schedule, ScheduleUpdate};
use crate::store::types::{InsertKind, Inserted, NewJob, Token, TransactionId};

const MAX_LOG_ENTRIES: usize = 20;

pub(super) struct Row {
    pub(super) id: JobId,
    pub(super) job: NewJob,
    pub(super) added: SystemTime,
    pub(super) due: SystemTime,
    pub(super) attempts: u32,
    pub(super) losses: u32,
    pub(super) failures: u32,
    pub(super) held: bool,
    pub(super) failed: bool,
    pub(super) is_first_for_key: bool,
    pub(super) counts_toward_limit: bool,
    pub(super) token: Option<Token>,
    pub(super) revoked_token: Option<Token>,
    pub(super) lease: Option<SystemTime>,
    pub(super) runner: Option<String>,
    pub(super) rejected_since: Option<SystemTime>,
    pub(super) log: VecDeque<LogEntry>,
    pub(super) name: Option<String>,
    pub(super) schedule: Option<Schedule>,
    pub(super) next_run: Option<SystemTime>,
    pub(super) indexed_due: Option<SystemTime>,
}

/// The method, priority, due time and id of a job that runners may claim.
pub(super) type ReadyKey = (Arc<str>, i16, SystemTime, JobId);

impl Row {
    fn new(id: JobId, job: &NewJob, now: SystemTime) -> Self {
        Self {
            id,
            job: job.clone(),
            added: now,
            due: job.at.unwrap_or(now).max(now + job.after),
            attempts: 0,
            losses: 0,
            failures: 0,
            held: false,
            failed: false,
            is_first_for_key: true,
            counts_toward_limit: false,
            token: None,
            revoked_token: None,
            lease: None,
            runner: None,
            rejected_since: None,
            log: VecDeque::new(),
            name: None,
            schedule: None,
            next_run: None,
            indexed_due: None,
        }
    }

    pub(super) fn is_leased(&self, now: SystemTime) -> bool {
        self.lease.is_some_and(|lease| lease > now)
    }

    pub(super) fn add_log_entry(&mut self, now: SystemTime, outcome: &str, error: &str) {
        let is_repeated = self.log.front().is_some_and(|last| last.outcome == outcome);
        if is_repeated && matches!(outcome, "refused" | "snoozed") {
            self.log.pop_front();
        }
        self.log.push_front(LogEntry {
            at_ms: epoch_millis(now),
            attempt: self.attempts as i32,
            runner: self.runner.clone().unwrap_or_default(),
            outcome: outcome.to_owned(),
            error: error.to_owned(),
        });
        self.log.truncate(MAX_LOG_ENTRIES);
    }

    pub(super) fn ready_key(&self) -> Option<ReadyKey> {
        (self.is_first_for_key && !self.held && !self.failed)
            .then(|| (self.job.method.as_str().into(), self.job.priority as i16, self.due, self.id))
    }
}

pub(super) fn epoch_millis(time: SystemTime) -> i64 {
    since_epoch(time).as_millis() as i64
}

struct UniqueKey {
    job: JobId,
    until: SystemTime,
}

pub(crate) struct Table {
    started: (SystemTime, Instant),
    last_job: JobId,
    pub(super) rows: BTreeMap<JobId, Row>,
    pub(super) ready: BTreeSet<ReadyKey>,
    /// The unclaimed jobs in `ready` whose last attempt, if any, a node has accepted.
    pub(super) not_rejected: BTreeSet<ReadyKey>,
    pub(super) flows: BTreeSet<FlowEntry>,
    /// The jobs whose leases count against a cluster-wide limit or a flow.
    pub(super) leased: BTreeSet<JobId>,
    pub(super) paused: BTreeSet<String>,
    by_ordering_key: BTreeMap<String, BTreeSet<JobId>>,
    /// By method and key.
    unique_keys: BTreeMap<(String, String), UniqueKey>,
}

impl Table {
    pub(crate) fn new(time: SystemTime) -> Self {
        let time = SystemTime::UNIX_EPOCH + since_epoch(time);
        Self {
            started: (time, Instant::now()),
            last_job: 0,
            rows: BTreeMap::new(),
            ready: BTreeSet::new(),
            not_rejected: BTreeSet::new(),
            flows: BTreeSet::new(),
            leased: BTreeSet::new(),
            paused: BTreeSet::new(),
            by_ordering_key: BTreeMap::new(),
            unique_keys: BTreeMap::new(),
        }
    }

    pub(crate) fn now(&self) -> SystemTime {
        self.started.0 + self.started.1.elapsed()
    }

    fn put(&mut self, row: Row) {
        self.ready.extend(row.ready_key());
        if row.rejected_since.is_none() && row.token.is_none() {
            self.not_rejected.extend(row.ready_key());
        }
        self.flows.extend(row.flow_entry());
        if row.lease.is_some() && (row.counts_toward_limit || row.job.flow.is_some()) {
            self.leased.insert(row.id);
        }
        self.rows.insert(row.id, row);
    }

    fn take(&mut self, id: JobId) -> Option<Row> {
        let row = self.rows.remove(&id)?;
        if let Some(key) = row.ready_key() {
            self.ready.remove(&key);
            self.not_rejected.remove(&key);
        }
        if let Some(entry) = row.flow_entry() {
            self.flows.remove(&entry);
        }
        self.leased.remove(&id);
        Some(row)
    }

    /// Changes a row and its index entries.
    pub(super) fn update<T>(&mut self, id: JobId, change: impl FnOnce(&mut Row) -> T) -> Option<T> {
        let mut row = self.take(id)?;
        let output = change(&mut row);
        self.put(row);
        Some(output)
    }

    /// Deletes a row, and unblocks the oldest job with the same ordering key.
    pub(super) fn delete(&mut self, id: JobId) {
        let Some(Row { job: NewJob { ordering_key: Some(key), .. }, is_first_for_key, .. }) =
            self.take(id)
        else {
            return;
        };
        let waiting = self.by_ordering_key.entry(key.clone()).or_default();
        waiting.remove(&id);
        match waiting.first().copied() {
            Some(next) => drop(self.update(next, |row| row.is_first_for_key |= is_first_for_key)),
            None => drop(self.by_ordering_key.remove(&key)),
        }
    }

    pub(crate) fn insert(
        &mut self,
        _: InsertKind,
        jobs: &[&NewJob],
    ) -> Result<Vec<Inserted>, JobsError> {
        let now = self.now();
        Ok(jobs.iter().map(|job| self.insert_job(job, now)).collect())
    }

    fn insert_job(&mut self, job: &NewJob, now: SystemTime) -> Inserted {
        let unique_key = job.unique_key.clone().map(|key| (job.method.clone(), key));
        let existing = unique_key
            .as_ref()
            .and_then(|key| self.unique_keys.get(key))
            .filter(|key| key.until > now || self.rows.contains_key(&key.job))
            .map(|key| key.job);
        if let Some(id) = existing.filter(|_| !job.is_debounced) {
            return Inserted { id, is_new: false };
        }

        // A debounced job takes the id of a job that is waiting.
        let is_replaceable = |row: &Row| row.token.is_none() && !row.held && !row.failed;
        let replaced = existing.filter(|id| self.rows.get(id).is_none_or(is_replaceable));
        let id = replaced.unwrap_or_else(|| {
            self.last_job += 1;
            self.last_job
        });
        let reservation = UniqueKey { job: id, until: now + job.unique_for };
        self.unique_keys.extend(unique_key.map(|key| (key, reservation)));

        let mut row = Row::new(id, job, now);
        if let Some(waiting) = self.take(id) {
            let due = waiting.lease.unwrap_or(row.due).max(row.due);
            row = Row { job: row.job, due, attempts: 0, rejected_since: None, ..waiting };
        }
        if let Some(key) = &job.ordering_key {
            let waiting = self.by_ordering_key.entry(key.clone()).or_default();
            row.is_first_for_key = waiting.is_empty();
            waiting.insert(id);
        }
        self.put(row);
        Inserted { id, is_new: replaced.is_none() }
    }

    /// The store has no transactions, so none is open.
    pub(crate) fn finished_transactions(
        &self,
        transactions: &[TransactionId],
    ) -> Result<Vec<TransactionId>, JobsError> {
        Ok(transactions.to_vec())
    }

    pub(crate) fn purge_unique_keys(&mut self) -> Result<bool, JobsError> {
        let now = self.now();
        self.unique_keys.retain(|_, key| key.until > now || self.rows.contains_key(&key.job));
        Ok(false)
    }

    fn find_recurring(&self, name: &str) -> Option<&Row> {
        self.rows.values().find(|row| row.name.as_deref() == Some(name))
    }

    pub(crate) fn now_and_schedule_origin(
        &self,
        name: &str,
    ) -> Result<(SystemTime, Option<SystemTime>), JobsError> {
        Ok((
            self.now(),
            self.find_recurring(name).and_then(|row| Some(row.schedule.as_ref()?.origin)),
        ))
    }

    pub(crate) fn upsert_recurring(
        &mut self,
        name: &str,
        job: &NewJob,
        ScheduleUpdate { schedule, due_if_new, due_if_changed }: &ScheduleUpdate,
    ) -> Result<JobId, JobsError> {
        let now = self.now();
        let Some(id) = self.find_recurring(name).map(|row| row.id) else {
            self.last_job += 1;
            let name = Some(name.to_owned());
            let schedule = Some(schedule.clone());
            self.put(Row { name, schedule, due: *due_if_new, ..Row::new(self.last_job, job, now) });
            return Ok(self.last_job);
        };

        self.update(id, |row| {
            row.job = job.clone();
            if row.token.is_none() {
                row.attempts = row.attempts.min(job.max_attempts - 1);
            }
            if row.schedule.replace(schedule.clone()).as_ref() != Some(schedule) {
                row.next_run = Some(*due_if_changed);
                if row.token.is_none() && row.due.max(schedule.origin) > now {
                    row.due = row.lease.unwrap_or(*due_if_changed).max(*due_if_changed);
                }
            }
        });
        Ok(id)
    }

    pub(crate) fn remove_recurring(&mut self, name: &str) -> Result<bool, JobsError> {
        Ok(self.find_recurring(name).map(|row| row.id).map(|id| self.delete(id)).is_some())
    }
}
