//! The builder for one-off jobs.

use std::fmt;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula::call::KEY_HEADER;

use super::bulk::insert;
use super::draft::JobDraft;
use crate::enqueue::outcome::AddOutcome;
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::limits::{check_name, clamp_to_millis};
use crate::policy::priority::Priority;
use crate::queue::Queue;
use crate::store::transaction::Transaction;
use crate::store::types::{Inserted, NewJob};

const DEFAULT_UNIQUE_FOR: Duration = Duration::from_secs(600);

/// How a job is deduplicated by its unique key.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Uniqueness {
    PerMethod,
    Debounced,
}

impl Uniqueness {
    /// The key as it is stored. A control character sets the debounce keys apart from the others.
    fn stored_key(self, key: String, actor: &str) -> String {
        match self {
            Self::PerMethod => key,
            // An actor key may contain NUL bytes, which Postgres rejects.
            Self::Debounced => format!("\x1fdebounce '{}' {key}", actor.as_bytes().escape_ascii()),
        }
    }
}

/// Builder for a background job. Await it to enqueue the job: see [`Jobs::add`](crate::Jobs::add).
///
/// # Cancel safety
///
/// If the future is dropped, the job is stored either completely or not at all.
#[must_use = "a job is not stored until it is awaited"]
pub struct AddJob<'a> {
    pub(super) queue: &'a Queue,
    draft: JobDraft,
    after: Duration,
    key: Option<String>,
    unique_key: Option<(Uniqueness, String)>,
    unique_for: Option<Duration>,
    pub(super) transaction: Option<Transaction<'a>>,
}

impl<'a> AddJob<'a> {
    pub(crate) fn new(queue: &'a Queue, draft: JobDraft) -> Self {
        Self {
            queue,
            draft,
            after: Duration::ZERO,
            key: None,
            unique_key: None,
            unique_for: None,
            transaction: None,
        }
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
    /// The transaction must be on the queue's database. Its `search_path` does not matter.
    pub fn within(mut self, transaction: impl Into<Transaction<'a>>) -> Self {
        self.transaction = Some(transaction.into());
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

    /// Sets a unique key of 1 to 256 bytes. If a job of the same method has this key, nothing is
    /// stored, and the id of that job is returned. This makes it safe to retry `add` after
    /// [`JobsError::Unconfirmed`]. [`outcome`](Self::outcome) tells whether that job has failed.
    ///
    /// The key is taken while its job is stored, in any state, and for at least
    /// [`unique_for`](Self::unique_for) after it was enqueued, even if the job is
    /// [deleted](crate::admin::Change::Delete). If an open transaction has taken the key, `add`
    /// waits up to 10 s for it, or as long as it takes with [`within`](Self::within).
    ///
    /// Actors share the keys, and so do tenants, except with
    /// [`unique_by_header`](crate::JobsBuilder::unique_by_header).
    pub fn unique(mut self, key: impl Into<String>) -> Self {
        self.unique_key = Some((Uniqueness::PerMethod, key.into()));
        self
    }

    /// Debounces the job: it runs with the newest arguments, once no job with the same method, actor
    /// and `key` (1 to 256 bytes) has been enqueued for `delay`.
    ///
    /// If such a job is waiting, also for a retry, this job replaces it and keeps its id. If that job
    /// is running, held or has failed, this job is added, so a run always starts after the last
    /// change. The two runs can overlap unless they call an actor, and the earlier one may be retried.
    ///
    /// Constant changes postpone the job indefinitely. To bound the wait, pass a zero delay, and the
    /// end of the current interval to [`at`](Self::at).
    ///
    /// This overrides [`after`](Self::after) and a unique key, and `add` fails if the job also has an
    /// ordering key or `unique_for`. An open transaction delays other jobs with the key, as for
    /// [`unique`](Self::unique). Until the table is migrated to format 4, no job is replaced.
    ///
    /// ```no_run
    /// # use nebula::prelude::*;
    /// # use std::time::Duration;
    /// # #[service(global)]
    /// # pub trait Search { #[api(idempotent)] async fn index(&self, doc: u64); }
    /// # async fn example(jobs: nebula_jobs::Jobs, search: SearchClient) -> nebula::Result<()> {
    /// jobs.add(search.index(7)).debounce("doc-7", Duration::from_secs(5)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn debounce(mut self, key: impl Into<String>, delay: Duration) -> Self {
        self.unique_key = Some((Uniqueness::Debounced, key.into()));
        self.after(delay)
    }

    /// Sets a fairness key, such as the tenant, so that the backlog of one key does not delay the
    /// others. It overrides [`fair_by_header`](crate::JobsBuilder::fair_by_header).
    ///
    /// Among the due jobs of a method and priority, a free slot goes to the key with the fewest jobs
    /// in flight, out of a random sample of at least 17 keys. A key that is alone gets all slots, so
    /// the next key waits until a job finishes. Jobs without a key count as having none in flight.
    ///
    /// ```no_run
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # pub trait Mail { #[api(idempotent)] async fn send(&self, to: String); }
    /// # async fn example(jobs: nebula_jobs::Jobs, mail: MailClient) -> nebula::Result<()> {
    /// jobs.add(mail.send("ada".into())).fair_by("acme").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn fair_by(mut self, key: impl Into<String>) -> Self {
        self.draft.fairness_key = Some(key.into());
        self
    }

    /// Sets how long after enqueuing the [unique key](Self::unique) stays taken even if the job has
    /// completed, by default 10 minutes. With zero, the key is free as soon as the job is gone.
    pub fn unique_for(mut self, time: Duration) -> Self {
        self.unique_for = Some(time);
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

    /// Enqueues the job like `.await`, and also returns whether an earlier job has its
    /// [unique key](Self::unique), and whether that job has failed. A duplicate costs a second query.
    ///
    /// ```no_run
    /// # use nebula_jobs::{AddJob, AddOutcome, Jobs, admin::Change};
    /// # async fn example(jobs: &Jobs, receipt: AddJob<'_>) -> nebula::Result<()> {
    /// if let AddOutcome::DuplicateOfFailed(id) = receipt.unique("receipt-7").outcome().await? {
    ///     jobs.change(Change::Repeat, &[id]).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Jobs::add`](crate::Jobs::add), and [`JobsError::Unconfirmed`] if that query fails.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job is stored either completely or not at all.
    pub async fn outcome(self) -> Result<AddOutcome, JobsError> {
        let queue = self.queue;
        let Inserted { id, is_new } = self.store().boxed().await?;
        if is_new {
            return Ok(AddOutcome::Added(id));
        }

        // Any other error would promise that the insert had no effect.
        let has_failed = queue.store.has_failed(id).boxed().await.map_err(|error| {
            JobsError::Unconfirmed(format!("cannot look up the earlier job: {error}"))
        })?;
        Ok(if has_failed { AddOutcome::DuplicateOfFailed(id) } else { AddOutcome::Duplicate(id) })
    }

    async fn store(self) -> Result<Inserted, JobsError> {
        let queue = self.queue;
        let (job, transaction) = self.encode()?;
        let inserted = insert(queue, vec![job], transaction).await?.pop();
        inserted.ok_or_else(|| JobsError::Unconfirmed("the statement returned no job id".into()))
    }

    pub(super) fn encode(self) -> Result<(NewJob, Option<Transaction<'a>>), JobsError> {
        let Self { queue, mut draft, after, key, unique_key, unique_for, transaction } = self;
        key.as_deref().map_or(Ok(()), |key| check_name("ordering key", key))?;
        unique_key.as_ref().map_or(Ok(()), |(_, key)| check_name("unique key", key))?;
        if unique_key.is_none() && unique_for.is_some() {
            return Err(JobsError::Invalid("`unique_for` needs a key; add `.unique(key)`".into()));
        }

        let is_debounced = matches!(unique_key, Some((Uniqueness::Debounced, _)));
        if is_debounced && (key.is_some() || unique_for.is_some()) {
            let message = "`debounce` cannot be combined with `key` or `unique_for`; remove one";
            return Err(JobsError::Invalid(message.into()));
        }

        let actor = draft.call.as_ref().ok().and_then(|call| call.header(KEY_HEADER));
        draft.unique_key =
            unique_key.map(|(kind, key)| kind.stored_key(key, actor.unwrap_or_default()));

        let default_window = if is_debounced { Duration::ZERO } else { DEFAULT_UNIQUE_FOR };
        let unique_for = clamp_to_millis(unique_for.unwrap_or(default_window));
        let after = clamp_to_millis(after);
        let job = draft.encode(&queue.settings)?;
        Ok((NewJob { ordering_key: key, unique_for, is_debounced, after, ..job }, transaction))
    }
}

impl<'a> IntoFuture for AddJob<'a> {
    type Output = Result<JobId, JobsError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.store().await?.id) })
    }
}

impl fmt::Debug for AddJob<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AddJob").field(&self.draft).finish()
    }
}
