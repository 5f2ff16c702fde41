//! Queries the background job runners for database health and failed jobs.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use nebula::Node;
use nebula_jobs::admin::{self, JobFilter, JobState, KnownQueue, MAX_ROWS};

use super::finding::{Finding, notice, passed, problem};
use crate::jobs::counts_of;
use crate::output::{count_of, join_limited};

pub(super) async fn check_jobs(node: &Node) -> Vec<Finding> {
    let queues = admin::queues(node);
    let checks = queues.iter().map(async |queue| {
        check_queue(node, queue).await.unwrap_or_else(|error| {
            let text = format!("cannot read the jobs of queue `{}`: {error}", queue.name);
            let runners = join_limited(&queue.runners, 4);
            let remedy =
                format!("check that its database is running, and read the logs of {runners}");
            problem("jobs", text, remedy)
        })
    });
    join_all(checks).await
}

async fn check_queue(node: &Node, queue: &KnownQueue) -> Result<Finding, String> {
    let (name, counts) = (&queue.name, counts_of(node, queue).await?);
    let jobs_in = |state| {
        let counts = counts.iter().filter(|count| count.state == state);
        let jobs = counts.fold(0, |all: u64, count| all.saturating_add(count.jobs));
        usize::try_from(jobs).unwrap_or(usize::MAX)
    };
    let failed = jobs_in(JobState::Failed);
    if failed == 0 {
        return Ok(passed(
            "jobs",
            format!("queue `{name}` can reach its database and has no failed jobs"),
        ));
    }
    let text = format!("{} in queue `{name}` failed permanently", count_of(failed, "job"));
    let remedy = format!(
        "see the errors with `nebula jobs list --state failed --queue {name}`, fix the \
         cause, then `retry` or `delete` the jobs"
    );
    let mut keys = Vec::new();
    if jobs_in(JobState::Blocked) > 0 {
        let failed = keys_in(node, queue, JobState::Failed).await?;
        let blocked = keys_in(node, queue, JobState::Blocked).await?;
        keys.extend(failed.intersection(&blocked).map(|key| format!("`{key}`")));
    }
    if keys.is_empty() {
        return Ok(notice("jobs", text, remedy));
    }
    let text =
        format!("{text}, so later jobs with these keys are blocked: {}", join_limited(&keys, 4));
    Ok(problem("jobs", text, remedy))
}

/// The keys of the oldest jobs in this state.
async fn keys_in(
    node: &Node,
    queue: &KnownQueue,
    state: JobState,
) -> Result<BTreeSet<String>, String> {
    let filter = JobFilter { state: Some(state), limit: MAX_ROWS, ..JobFilter::default() };
    let jobs = queue.client(node)?.list(filter).await.map_err(|error| error.to_string())?;
    Ok(jobs.into_iter().filter_map(|job| job.key).collect())
}
