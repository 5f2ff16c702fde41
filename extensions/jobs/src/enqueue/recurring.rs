//! The builder for recurring jobs.

use std::fmt;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;

use crate::enqueue::draft::JobDraft;
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::limits::check_name;
use crate::policy::priority::Priority;
use crate::policy::schedule::{Rule, Schedule};
use crate::queue::Queue;

const MIN_PERIOD: Duration = Duration::from_millis(100);

/// Builder for a recurring job. Await it to store the job: see [`Jobs::every`](crate::Jobs::every)
/// and [`Jobs::cron`](crate::Jobs::cron).
///
/// # Cancel safety
///
/// If the future is dropped, the job is stored either completely or not at all.
#[must_use = "a job is not stored until it is awaited"]
pub struct AddRecurring<'a> {
    queue: &'a Queue,
    draft: JobDraft,
    name: String,
    rule: Rule,
}

impl<'a> AddRecurring<'a> {
    pub(crate) fn new(queue: &'a Queue, draft: JobDraft, name: String, rule: Rule) -> Self {
        Self { queue, draft, name, rule }
    }

    /// Sets the start time of the schedule. If `time` is in the past, the job waits for the next
    /// scheduled run.
    ///
    /// For example, `UNIX_EPOCH` plus three hours with a period of one day runs nightly at 03:00
    /// UTC.
    ///
    /// A future time postpones a stored job, including a run that is overdue, unless the schedule's
    /// next run stays in the same second. So each startup may pass the time of the next run.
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

impl<'a> IntoFuture for AddRecurring<'a> {
    type Output = Result<JobId, JobsError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { queue, draft, name, rule } = self;
        Box::pin(async move {
            check_name("job name", &name)?;
            match &rule {
                Rule::Period(period) if *period < MIN_PERIOD => {
                    let message = format!("period must be at least {MIN_PERIOD:?}");
                    return Err(JobsError::Invalid(message));
                }
                Rule::Period(_) => {}
                Rule::Cron { expression, .. } => check_name("cron expression", expression)?,
            }

            let job = draft.encode(&queue.settings)?;
            if let (Rule::Cron { .. }, Some(store)) = (&rule, queue.store.postgres()) {
                store.require_cron_columns().await?;
            }

            let (now, stored_origin) = queue.store.now_and_schedule_origin(&name).await?;
            let schedule =
                Schedule::replace(rule, job.at, stored_origin, now).map_err(JobsError::Invalid)?;
            let id = queue.store.upsert_recurring(&name, &job, &schedule).await?;
            queue.writer.notify_runners();
            Ok(id)
        })
    }
}

impl fmt::Debug for AddRecurring<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AddRecurring").field(&self.name).field(&self.draft).finish()
    }
}
