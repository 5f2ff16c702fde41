//! Admin operations that inspect and change jobs.

use nebula::call::{StoredCall, TraceContext};
use nebula::codec::{self, Format};
use nebula::extend::work::TRACEPARENT_HEADER;

use crate::admin::{Change, Job, JobAdmin, JobCount, JobDetails, JobFilter, MAX_ROWS};
use crate::error::JobsError;
use crate::handle::Jobs;
use crate::id::JobId;
use crate::policy::limits::check_method;
use crate::queue::writer::JobsCancelled;

/// The operations behind `nebula jobs`. Each method fails on a database error.
impl Jobs {
    /// Counts jobs by method and state, returning at most 1000 rows. This scans the whole table.
    ///
    /// This method is cancel safe.
    pub async fn counts(&self) -> Result<Vec<JobCount>, JobsError> {
        self.0.store.counts().await
    }

    /// Lists jobs, ordered by id.
    ///
    /// This method is cancel safe.
    pub async fn list(&self, filter: &JobFilter) -> Result<Vec<Job>, JobsError> {
        self.0.store.list(filter).await
    }

    /// Returns a job with its arguments and attempt log, or `None` if the job has completed, was
    /// deleted or is not committed yet.
    ///
    /// This method is cancel safe.
    pub async fn show(&self, id: JobId) -> Result<Option<JobDetails>, JobsError> {
        let Some((job, call, log)) = self.0.store.show(id).await? else { return Ok(None) };
        let call = codec::decode::<StoredCall>(&call, Format::Cbor);
        let headers = || call.iter().flat_map(StoredCall::headers);
        let trace = headers().find(|(key, _)| *key == TRACEPARENT_HEADER);
        let trace = trace.and_then(|(_, value)| value.parse::<TraceContext>().ok());

        Ok(Some(JobDetails {
            job,
            arguments: match &call {
                Ok(call) => call.describe_args(),
                Err(error) => format!("cannot decode the stored call: {error}"),
            },
            headers: headers().map(|(key, _)| key.to_owned()).collect(),
            trace: trace.map(|trace| trace.trace_hex().to_string()),
            log,
        }))
    }

    /// Applies `change` to at most 1000 jobs, and returns the sorted ids of the changed jobs. An id
    /// is omitted if its job does not exist or the [`Change`] does not apply to its state.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change is applied either completely or not at all.
    pub async fn change(&self, change: Change, ids: &[JobId]) -> Result<Vec<JobId>, JobsError> {
        if ids.len() > MAX_ROWS as usize {
            return Err(JobsError::Invalid(format!(
                "cannot change more than {MAX_ROWS} jobs per request"
            )));
        }

        let mut changed = self.0.store.change(change, ids).await?;
        self.0.writer.notify_runners();
        if change == Change::Cancel && !changed.is_empty() {
            JobsCancelled::publish(&self.0.node, &self.0.name).await;
        }

        changed.sort_unstable();
        Ok(changed)
    }

    /// Stops all runners from claiming jobs of a method, such as `Mail.send`, until it is resumed.
    /// Attempts in flight continue, and jobs can still be enqueued. Returns whether the method was
    /// not paused before.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change is applied either completely or not at all.
    pub async fn pause(&self, method: &str) -> Result<bool, JobsError> {
        self.set_paused(method, true).await
    }

    /// Lets runners claim jobs of a method again. Returns whether the method was paused.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change is applied either completely or not at all.
    pub async fn resume(&self, method: &str) -> Result<bool, JobsError> {
        self.set_paused(method, false).await
    }

    /// Returns the paused methods, sorted, and at most 1000.
    ///
    /// This method is cancel safe.
    pub async fn paused(&self) -> Result<Vec<String>, JobsError> {
        self.0.store.paused().await
    }

    async fn set_paused(&self, method: &str, is_paused: bool) -> Result<bool, JobsError> {
        check_method(method)?;
        let has_changed = self.0.store.set_paused(method, is_paused).await?;
        self.0.writer.notify_runners();
        Ok(has_changed)
    }
}

/// Serves requests from admin tools.
pub(crate) struct AdminService(pub(crate) Jobs);

impl JobAdmin for AdminService {
    async fn counts(&self) -> Result<Vec<JobCount>, String> {
        self.0.counts().await.map_err(|error| error.to_string())
    }

    async fn list(&self, filter: JobFilter) -> Result<Vec<Job>, String> {
        self.0.list(&filter).await.map_err(|error| error.to_string())
    }

    async fn show(&self, id: JobId) -> Result<Option<JobDetails>, String> {
        self.0.show(id).await.map_err(|error| error.to_string())
    }

    async fn change(&self, change: Change, ids: Vec<JobId>) -> Result<Vec<JobId>, String> {
        self.0.change(change, &ids).await.map_err(|error| error.to_string())
    }

    async fn set_paused(&self, method: String, is_paused: bool) -> Result<bool, String> {
        self.0.set_paused(&method, is_paused).await.map_err(|error| error.to_string())
    }

    async fn paused(&self) -> Result<Vec<String>, String> {
        self.0.paused().await.map_err(|error| error.to_string())
    }

    async fn problems(&self) -> Vec<String> {
        self.0.0.health.problems()
    }
}
