//! Queries the runners of a job queue.

use nebula::{CallError, Node};
use nebula_jobs::admin::{JobAdminClient, JobCount, JobFilter, JobState, KnownQueue, MAX_ROWS};

/// What to do about a key for which [`is_stranded`] holds.
pub(crate) const STRANDED_REMEDY: &str =
    "start a runner, which repairs that, or add a job with the same key";

pub(crate) async fn fetch_counts(node: &Node, queue: &KnownQueue) -> Result<Vec<JobCount>, String> {
    queue.client(node)?.counts().await.map_err(|error| error.to_string())
}

pub(crate) async fn paused_methods(node: &Node, queue: &KnownQueue) -> Result<Vec<String>, String> {
    queue.client(node)?.paused().no_wait().await.map_err(|error| {
        format!("cannot read the paused methods of queue `{}`: {error}", queue.name)
    })
}

/// Whether all jobs with this ordering key are blocked, so that none of them will ever unblock it.
pub(crate) async fn is_stranded(
    runners: &JobAdminClient,
    key: &str,
) -> Result<bool, CallError<String>> {
    let filter = JobFilter { key: Some(key.to_owned()), limit: MAX_ROWS, ..JobFilter::default() };
    let jobs = runners.list(filter).await?;
    Ok(!jobs.is_empty() && jobs.iter().all(|job| job.state == JobState::Blocked))
}
