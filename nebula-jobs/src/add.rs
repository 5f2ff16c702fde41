//! Builders for background jobs and recurring jobs.

use std::fmt;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use nebula::call::{StoreError, StoredCall};
use nebula::codec::{self, Format};
use tokio_postgres::types::{ToSql, Type};

use crate::error::JobsError;
use crate::insert::{NewJob, Transaction};
use crate::jobs::Queue;
use crate::{JobId, metrics};

const DEFAULT_ATTEMPTS: u32 = 20;
/// Upper bound for a job's attempt limit. Larger values are clamped.
const MAX_ATTEMPTS: u32 = 1_000_000;
/// Maximum size of an encoded call, in bytes.
const MAX_CALL_BYTES: usize = 1 << 20;
/// Maximum length of a job key or a recurring job's name, in bytes.
const MAX_NAME_BYTES: usize = 256;
/// Cap on delays, periods and times since the Unix epoch: 1000 years.
const MAX_TIME: Duration = Duration::from_secs(1000 * 365 * 86_400);
const MIN_PERIOD: Duration = Duration::from_millis(100);

/// The priority of a job. Among due jobs, runners claim higher priorities first.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Priority {
    /// Claimed before all other jobs.
    High = 1,
    /// The default.
    #[default]
    Normal = 2,
    /// Claimed only while no other job is due.
    Low = 3,
}

/// The fields shared by one-off and recurring jobs.
#[derive(Debug)]
pub(crate) struct JobDraft {
    call: Result<StoredCall, StoreError>,
    priority: Priority,
    attempts: u32,
    at: Option<SystemTime>,
}

impl JobDraft {
    pub(crate) fn new(call: Result<StoredCall, StoreError>) -> Self {
        Self { call, priority: Priority::default(), attempts: DEFAULT_ATTEMPTS, at: None }
    }

    fn encode(self) -> Result<(StoredCall, NewJob), JobsError> {
        let call = self.call?;
        let encoded = codec::encode_checked(&call, Format::Cbor);
        let encoded = encoded.map_err(|error| JobsError::Invalid(error.to_string()))?;
        if encoded.len() > MAX_CALL_BYTES {
            return Err(JobsError::Invalid(format!(
                "job too large: the call is {} bytes, but the limit is {MAX_CALL_BYTES}; store \
                 the data elsewhere",
                encoded.len()
            )));
        }
        if call.timeout().is_zero() || self.attempts == 0 {
            return Err(JobsError::Invalid(
                "job timeout and attempts must be greater than zero".into(),
            ));
        }
        let since_epoch = |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH);
        let job = NewJob {
            method: format!("{}.{}", call.service(), call.method()),
            call: encoded.into(),
            timeout_ms: millis(call.timeout()),
            priority: self.priority as i16,
            max_attempts: self.attempts.min(MAX_ATTEMPTS) as i32,
            key: None,
            at_ms: self.at.map(|at| millis(since_epoch(at).unwrap_or_default())),
            after_ms: 0,
        };
        Ok((call, job))
    }
}

pub(crate) fn millis(time: Duration) -> i64 {
    time.min(MAX_TIME).as_millis() as i64
}

fn check_name(what: &str, name: &str) -> Result<(), JobsError> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains('\0') {
        let text =
            format!("{what} must be 1 to {MAX_NAME_BYTES} bytes long and contain no NUL byte");
        return Err(JobsError::Invalid(text));
    }
    Ok(())
}

/// Builder for a background job. Await it to enqueue the job: see [`Jobs::add`](crate::Jobs::add).
#[must_use = "a job is not stored until it is awaited"]
pub struct AddJob<'a> {
    queue: &'a Queue,
    draft: JobDraft,
    after: Duration,
    key: Option<String>,
    within: Option<Transaction<'a>>,
}

impl<'a> AddJob<'a> {
    pub(crate) fn new(queue: &'a Queue, draft: JobDraft) -> Self {
        Self { queue, draft, after: Duration::ZERO, key: None, within: None }
    }

    /// Delays the job by `delay` from the time it is stored, measured by the database clock.
    pub fn after(mut self, delay: Duration) -> Self {
        self.after = delay;
        self
    }

    /// Schedules the job for `time`, by the database clock. If [`after`](Self::after) is also set,
    /// the later time applies.
    pub fn at(mut self, time: SystemTime) -> Self {
        self.draft.at = Some(time);
        self
    }

    /// Enqueues the job in your own transaction, so that it exists only if the transaction commits.
    ///
    /// The transaction must be on the queue's database and have the table in its `search_path`.
    pub fn within(mut self, transaction: impl Into<Transaction<'a>>) -> Self {
        self.within = Some(transaction.into());
        self
    }

    /// Sets an ordering key of 1 to 256 bytes: the job runs after earlier jobs with the same key.
    ///
    /// A job that is waiting, is held or has failed permanently blocks the later ones. Jobs from
    /// overlapping transactions run in either order, but never concurrently.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the job's priority.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.draft.priority = priority;
        self
    }

    /// Sets the number of attempts after which the job fails permanently: at least 1, by default
    /// 20.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.draft.attempts = attempts;
        self
    }
}

impl<'a> IntoFuture for AddJob<'a> {
    type Output = Result<JobId, JobsError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { queue, draft, after, key, within } = self;
        Box::pin(async move {
            key.as_deref().map_or(Ok(()), |key| check_name("ordering key", key))?;
            let (call, job) = draft.encode()?;
            let job = NewJob { key, after_ms: millis(after), ..job };
            let id = match within {
                None => queue.writer.add(job).await?,
                Some(transaction) => {
                    let (id, transaction) = transaction.insert(job).await?;
                    queue.writer.announce_at_commit(transaction);
                    id
                }
            };
            metrics::added(queue, &call);
            Ok(id)
        })
    }
}

/// Builder for a recurring job. Await it to store the job: see [`Jobs::every`](crate::Jobs::every).
#[must_use = "a job is not stored until it is awaited"]
pub struct AddRecurring<'a> {
    queue: &'a Queue,
    draft: JobDraft,
    name: String,
    period: Duration,
}

impl<'a> AddRecurring<'a> {
    pub(crate) fn new(queue: &'a Queue, draft: JobDraft, name: String, period: Duration) -> Self {
        Self { queue, draft, name, period }
    }

    /// Sets the start time of the schedule. If `time` is in the past, the job waits for the next
    /// scheduled run.
    ///
    /// For example, `UNIX_EPOCH` plus three hours with a period of one day runs nightly at 03:00
    /// UTC.
    pub fn at(mut self, time: SystemTime) -> Self {
        self.draft.at = Some(time);
        self
    }

    /// Sets the job's priority.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.draft.priority = priority;
        self
    }

    /// Sets the number of consecutive failed attempts after which the job waits for its next
    /// scheduled run: at least 1, by default 20.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.draft.attempts = attempts;
        self
    }
}

const UPSERT: &str = "
    insert into nebula_jobs as j
        (method, call, timeout_ms, priority, max_attempts, has_turn, name, period_ms, origin, due)
    values ($1, $2, $3, $4, $5, true, $6, $7, coalesce(to_timestamp($8 / 1000.0), now()),
        coalesce(nebula_jobs_next_time(to_timestamp($8 / 1000.0), $7), now()))
    on conflict (name) where name is not null do update set
        method = $1, call = $2, timeout_ms = $3, priority = $4, max_attempts = $5, period_ms = $7,
        origin = case when $8 is null then j.origin else excluded.origin end,
        due = case
            when j.due <= now() or j.token is not null then j.due
            when j.period_ms = $7 and ($8 is null or j.origin = excluded.origin) then j.due
            when $8 is null then greatest(j.lease, nebula_jobs_next_time(j.origin, $7))
            else greatest(j.lease, excluded.due)
        end
    returning id";

impl<'a> IntoFuture for AddRecurring<'a> {
    type Output = Result<JobId, JobsError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { queue, draft, name, period } = self;
        Box::pin(async move {
            check_name("job name", &name)?;
            if period < MIN_PERIOD {
                return Err(JobsError::Invalid(format!("period must be at least {MIN_PERIOD:?}")));
            }
            let ((_, job), period_ms) = (draft.encode()?, millis(period));
            let params: [(&(dyn ToSql + Sync), Type); 8] = [
                (&job.method, Type::TEXT),
                (&job.call, Type::BYTEA),
                (&job.timeout_ms, Type::INT8),
                (&job.priority, Type::INT2),
                (&job.max_attempts, Type::INT4),
                (&name, Type::TEXT),
                (&period_ms, Type::INT8),
                (&job.at_ms, Type::INT8),
            ];
            let rows = queue.connection.query(UPSERT, &params).await?;
            queue.writer.announce();
            let missing = || JobsError::Unconfirmed("the statement returned no job id".into());
            Ok(rows.first().ok_or_else(missing)?.get(0))
        })
    }
}

impl fmt::Debug for AddJob<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AddJob").field(&self.draft).finish()
    }
}

impl fmt::Debug for AddRecurring<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AddRecurring").field(&self.name).field(&self.draft).finish()
    }
}
