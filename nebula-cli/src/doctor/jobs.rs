//! Queries the background job runners for database health, and for late and failed jobs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Node;
use nebula_jobs::admin::{self, JobCount, JobFilter, JobState, KnownQueue, MAX_ROWS};

use super::finding::{Finding, notice, passed, problem};
use super::ids::FindingId;
use crate::jobs::{counts_of, paused_methods};
use crate::output::{age, count_of, join_limited};

/// A job that has been due for this many seconds is a problem.
const MAX_WAIT: u64 = 300;
/// Other checks report the nodes that do not respond.
const RUNNER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn check_jobs(node: &Node) -> Vec<Finding> {
    let queues = admin::queues(node);
    let checks = queues.iter().map(async |queue| {
        let (jobs, runners) = tokio::join!(check_queue(node, queue), check_runners(node, queue));
        let mut findings = jobs.unwrap_or_else(|error| {
            let text = format!("cannot read the jobs of queue `{}`: {error}", queue.name);
            let runners = join_limited(&queue.runners, 4);
            let remedy =
                format!("check that its database is running, and read the logs of {runners}");
            vec![problem(FindingId::QueueUnreadable, text, remedy)]
        });
        findings.extend(runners);
        findings
    });
    join_all(checks).await.into_iter().flatten().collect()
}

/// Runners of release 0.1.0 cannot report their errors.
async fn check_runners(node: &Node, queue: &KnownQueue) -> Option<Finding> {
    let runners = queue.client(node).ok()?;
    let replies = runners.problems().no_wait().timeout(RUNNER_TIMEOUT).all().await.ok()?;
    let errors = Vec::from_iter(replies.iter().flat_map(|entry| {
        entry.result.iter().flatten().map(|error| format!("{} {error}", entry.node.name))
    }));
    let text = format!("in queue `{}`, {}", queue.name, join_limited(&errors, 2));
    let remedy = "check the database's log, its connection limits and the role's grants";
    (!errors.is_empty()).then(|| problem(FindingId::RunnerErrors, text, remedy))
}

async fn check_queue(node: &Node, queue: &KnownQueue) -> Result<Vec<Finding>, String> {
    let (counts, paused) = tokio::join!(counts_of(node, queue), paused_methods(node, queue));
    let (name, counts) = (&queue.name, counts?);
    let mut findings = Vec::from_iter(check_failed(node, queue, &counts).await?);

    let waiting = counts.iter().filter(|count| count.state == JobState::Due && !count.is_paused);
    let oldest = waiting.max_by_key(|count| count.late_ms);
    let wait = oldest
        .map(|it| format!("a job of `{}` has been due for {}", it.method, age(it.late_ms / 1000)));
    if let Some((oldest, wait)) =
        oldest.filter(|it| it.late_ms / 1000 >= MAX_WAIT).zip(wait.as_ref())
    {
        let remedy = format!(
            "check with `nebula why {}` that a node serves the method; if one does, add runners or \
             raise their limits",
            oldest.method
        );
        findings.push(problem(FindingId::JobOverdue, format!("in queue `{name}`, {wait}"), remedy));
    }

    let failing = counts.iter().filter(|count| count.failing > 0);
    let failing = Vec::from_iter(BTreeSet::from_iter(failing.map(|count| &count.method)));
    if let Some(first) = failing.first() {
        let methods = join_limited(&failing, 4);
        let text = format!("recurring jobs in queue `{name}` keep failing: {methods}");
        let remedy =
            format!("see the errors with `nebula jobs list --method {first} --queue {name}`");
        findings.push(problem(FindingId::RecurringJobFailing, text, remedy));
    }
    if let Some(first) = paused.first() {
        let text = format!("paused methods in queue `{name}`: {}", join_limited(&paused, 4));
        let remedy =
            format!("run their jobs again with `nebula jobs resume {first} --queue {name}`");
        findings.push(notice(FindingId::JobsPaused, text, remedy));
    }
    if findings.is_empty() {
        let wait = wait.map(|wait| format!("; {wait}")).unwrap_or_default();
        let text = format!("queue `{name}` can reach its database and has no failed jobs{wait}");
        findings.push(passed("jobs", text));
    }
    Ok(findings)
}

async fn check_failed(
    node: &Node,
    queue: &KnownQueue,
    counts: &[JobCount],
) -> Result<Option<Finding>, String> {
    let name = &queue.name;
    let jobs_in = |state| {
        let counts = counts.iter().filter(|count| count.state == state);
        let jobs = counts.fold(0, |all: u64, count| all.saturating_add(count.jobs));
        usize::try_from(jobs).unwrap_or(usize::MAX)
    };
    let failed = jobs_in(JobState::Failed);
    if failed == 0 {
        return Ok(None);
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
        return Ok(Some(notice(FindingId::JobsFailed, text, remedy)));
    }
    let text =
        format!("{text}, so later jobs with these keys are blocked: {}", join_limited(&keys, 4));
    Ok(Some(problem(FindingId::JobsBlocked, text, remedy)))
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
