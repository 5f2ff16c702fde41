//! Checks background jobs: database health, migrations, tables without a runner, and late and
//! failed jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Node;
use nebula::call::Replies;
use nebula_jobs::admin::{self, JobCount, JobFilter, JobState, KnownQueue, MAX_ROWS};
use nebula_jobs::tables::{self, INCOMPLETE_PREFIX, JobTablesClient, TableReport};
use tokio::time::Instant;

use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::Subject;
use crate::error::message_without_advice;
use crate::output::{age, join_limited, pluralize};
use crate::survey::jobs::{STRANDED_REMEDY, fetch_counts, is_stranded, paused_methods};

/// A job that has been due for this many seconds is a problem.
const OVERDUE_SECONDS: u64 = 300;
/// As long as a node has for the two attempts at its report.
const RUNNER_TIMEOUT: Duration = Duration::from_secs(10);
/// What is left for the second request, after a runner has let the first time out.
const MIN_RUNNER_TIMEOUT: Duration = Duration::from_secs(2);
/// How many blocked keys are examined. Each may cost a scan of the table.
const MAX_EXAMINED_KEYS: usize = 4;
const RETRY_REMEDY: &str = "try again; if this persists, check the load and the logs of the nodes";

pub(crate) async fn check_jobs(node: &Node) -> Vec<Finding> {
    let queues = admin::queues(node);
    let began = Instant::now();
    // First, because counting the jobs of a large table occupies a runner's connection.
    let tables = check_tables(node, &queues).await;
    let timeout = RUNNER_TIMEOUT.saturating_sub(began.elapsed()).max(MIN_RUNNER_TIMEOUT);
    let checks = queues.iter().map(async |queue| {
        let (jobs, runners) =
            tokio::join!(check_queue(node, queue), check_runners(node, queue, timeout));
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
    tables.into_iter().chain(join_all(checks).await.into_iter().flatten()).collect()
}

async fn check_tables(node: &Node, queues: &[KnownQueue]) -> Vec<Finding> {
    let client = JobTablesClient::new(node);
    let Ok(replies) = client.tables().no_wait().timeout(RUNNER_TIMEOUT).all().await else {
        return Vec::new();
    };

    let mut by_table = BTreeMap::<_, Vec<_>>::new();
    let mut tables_by_runner = BTreeMap::<_, Vec<_>>::new();
    for entry in replies.iter() {
        for report in entry.result.iter().flatten() {
            let table = (&report.location, &report.identity);
            by_table.entry(table).or_default().push((&*entry.node.name, report));
            tables_by_runner.entry((entry.node.id, report.queue.as_ref())).or_default().push(table);
        }
    }

    let mut findings = Vec::from_iter(check_replies(&replies, "the jobs tables"));
    for (table @ (location, identity), reports) in by_table {
        // A copy of a table has the same identity, so the location counts if the runner reports it.
        let has_runner = queues.iter().any(|queue| {
            tables::runners(node, &queue.name).iter().any(|(runner, runner_identity)| {
                let reported = tables_by_runner.get(&(*runner, Some(&queue.name)));
                runner_identity == identity && reported.is_none_or(|listed| listed.contains(&table))
            })
        });
        if !has_runner {
            findings.extend(check_table_without_runner(location, &reports, queues));
        }

        let statuses =
            BTreeSet::from_iter(reports.iter().filter_map(|(_, report)| report.migration.as_ref()));
        if let Some(reason) =
            statuses.iter().find_map(|status| status.strip_prefix(INCOMPLETE_PREFIX))
        {
            let text = format!("the jobs table in `{location}` may be incomplete: {reason}");
            let remedy = "let the restore finish; if none is running, repeat it or create what is \
                          missing, as in `nebula jobs migration`";
            findings.push(notice(FindingId::JobsMigrating, text, remedy));
        } else if !statuses.is_empty() {
            let statuses = join_limited(statuses, 3);
            let text = format!(
                "the migration of the jobs table in `{location}` is unfinished: {statuses}"
            );
            let remedy = "the queue works meanwhile; end a transaction that was left open with \
                          `select pg_terminate_backend(PROCESS)`";
            findings.push(notice(FindingId::JobsMigrating, text, remedy));
        }
    }
    findings
}

/// A node whose reply is missing may still pass the other checks.
fn check_replies<T>(replies: &Replies<T, Infallible>, subject: &str) -> Option<Finding> {
    // A lost runner has a finding of its own.
    let errors =
        replies.failures().filter(|(_, error)| !matches!(error, nebula::CallError::NoProvider(_)));
    let errors = errors.map(|(node, error)| (&node.name, error));
    let (nodes, errors): (Vec<_>, Vec<_>) = errors.unzip();
    let error = message_without_advice(errors.first()?);
    let text = format!("cannot check {subject} on {}: {error}", join_limited(&nodes, 4));
    Some(notice(FindingId::QueueUnreadable, text, RETRY_REMEDY))
}

/// The runners may be scaled to zero or in another cluster. So this is a problem only if the queue's
/// name stands for two tables, which is never valid.
fn check_table_without_runner(
    location: &str,
    reports: &[(&str, &TableReport)],
    queues: &[KnownQueue],
) -> Option<Finding> {
    if !reports.iter().any(|(_, report)| report.has_jobs == Ok(true)) {
        let (node, error) = reports
            .iter()
            .find_map(|(node, report)| Some((node, report.has_jobs.as_ref().err()?)))?;
        let text = format!(
            "{node} cannot read the jobs table in `{location}`, which has no runner: {error}"
        );
        let remedy = "check the database's log and the role's grants";
        return Some(notice(FindingId::QueueUnreadable, text, remedy));
    }

    let text = format!("the jobs table in `{location}` has jobs, but no runner in this cluster");
    let same_name_queue = reports.iter().find_map(|(node, report)| {
        Some((node, queues.iter().find(|queue| Some(&queue.name) == report.queue.as_ref())?))
    });
    Some(match same_name_queue {
        Some((node, queue)) => problem(
            FindingId::JobsWithoutRunner,
            format!(
                "{text}: {node} uses it as queue `{}`, whose runners read another table",
                queue.name
            ),
            "give all nodes of the queue the same database and `.schema(..)`, or each table its own \
             `.name(..)`; then start a runner for the remaining jobs",
        ),
        None => notice(
            FindingId::JobsWithoutRunner,
            text,
            "unless its runners are elsewhere, start one with `jobs.run()`",
        )
        .about(Subject::Unfinished),
    })
}

async fn check_runners(node: &Node, queue: &KnownQueue, timeout: Duration) -> Vec<Finding> {
    let Ok(runners) = queue.client(node) else { return Vec::new() };
    let Ok(replies) = runners.problems().no_wait().timeout(timeout).all().await else {
        return Vec::new();
    };
    let errors = Vec::from_iter(replies.iter().flat_map(|entry| {
        entry.result.iter().flatten().map(|error| format!("{} {error}", entry.node.name))
    }));
    let text = format!("in queue `{}`, {}", queue.name, join_limited(&errors, 2));
    let remedy = "check the database's log, its connection limits and the role's grants";
    let failing = (!errors.is_empty()).then(|| problem(FindingId::RunnerErrors, text, remedy));
    let unknown = check_replies(&replies, &format!("the runners of queue `{}`", queue.name));
    failing.into_iter().chain(unknown).collect()
}

async fn check_queue(node: &Node, queue: &KnownQueue) -> Result<Vec<Finding>, String> {
    let (counts, paused) = tokio::join!(fetch_counts(node, queue), paused_methods(node, queue));
    let name = &queue.name;
    let counts = counts?;
    let mut findings = Vec::from_iter(check_failed(node, queue, &counts).await?);
    if counts.iter().any(|count| count.state == JobState::Blocked) {
        findings.extend(check_stranded(node, queue).await?);
    }

    let due_counts = counts.iter().filter(|count| count.state == JobState::Due && !count.is_paused);
    let oldest = due_counts.max_by_key(|count| count.late_ms);
    let describe = |due: &JobCount| {
        format!("a job of `{}` has been due for {}", due.method, age(due.late_ms / 1000))
    };
    if let Some(oldest) = oldest.filter(|due| due.late_ms / 1000 >= OVERDUE_SECONDS) {
        let text = format!("in queue `{name}`, {}", describe(oldest));
        let remedy = format!(
            "check with `nebula why {}` that a node serves the method; if one does, add runners or \
             raise their limits",
            oldest.method
        );
        findings.push(problem(FindingId::JobOverdue, text, remedy));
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
    let paused = paused.unwrap_or_else(|error| {
        findings.push(notice(FindingId::QueueUnreadable, error, RETRY_REMEDY));
        Vec::new()
    });
    if let Some(first) = paused.first() {
        let text = format!("paused methods in queue `{name}`: {}", join_limited(&paused, 4));
        let remedy =
            format!("run their jobs again with `nebula jobs resume {first} --queue {name}`");
        findings.push(notice(FindingId::JobsPaused, text, remedy));
    }
    if findings.is_empty() {
        let due = oldest.map(|oldest| format!("; {}", describe(oldest))).unwrap_or_default();
        let text = format!("queue `{name}` can reach its database and has no failed jobs{due}");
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
        let jobs = counts.fold(0, |sum: u64, count| sum.saturating_add(count.jobs));
        usize::try_from(jobs).unwrap_or(usize::MAX)
    };
    let failed = jobs_in(JobState::Failed);
    if failed == 0 {
        return Ok(None);
    }

    let text = format!("{} in queue `{name}` failed permanently", pluralize(failed, "job"));
    let remedy = format!(
        "see the errors with `nebula jobs list --state failed --queue {name}`, fix the \
         cause, then `retry` or `delete` the jobs"
    );
    let mut keys = Vec::new();
    if jobs_in(JobState::Blocked) > 0 {
        let failed = keys_in_state(node, queue, JobState::Failed).await?;
        let blocked = keys_in_state(node, queue, JobState::Blocked).await?;
        keys.extend(
            failed.iter().filter(|key| blocked.contains(key)).map(|key| format!("`{key}`")),
        );
    }
    if keys.is_empty() {
        return Ok(Some(notice(FindingId::JobsFailed, text, remedy).about(Subject::Unfinished)));
    }

    let text =
        format!("{text}, so later jobs with these keys are blocked: {}", join_limited(&keys, 4));
    Ok(Some(problem(FindingId::JobsBlocked, text, remedy)))
}

/// Stranded jobs never run, so they become the oldest blocked jobs.
async fn check_stranded(node: &Node, queue: &KnownQueue) -> Result<Option<Finding>, String> {
    let runners = queue.client(node)?;
    let mut keys = Vec::new();
    for key in keys_in_state(node, queue, JobState::Blocked).await?.iter().take(MAX_EXAMINED_KEYS) {
        if is_stranded(&runners, key).await.map_err(|error| error.to_string())? {
            keys.push(format!("`{key}`"));
        }
    }
    let text = format!(
        "in queue `{}`, jobs with these keys wait for a job that no longer exists: {}",
        queue.name,
        keys.join(", ")
    );
    Ok((!keys.is_empty()).then(|| problem(FindingId::JobsBlocked, text, STRANDED_REMEDY)))
}

/// The keys of the oldest jobs in this state, oldest first and without duplicates.
async fn keys_in_state(
    node: &Node,
    queue: &KnownQueue,
    state: JobState,
) -> Result<Vec<String>, String> {
    let filter = JobFilter { state: Some(state), limit: MAX_ROWS, ..JobFilter::default() };
    let jobs = queue.client(node)?.list(filter).await.map_err(|error| error.to_string())?;
    let mut seen = BTreeSet::new();
    Ok(jobs.into_iter().filter_map(|job| job.key).filter(|key| seen.insert(key.clone())).collect())
}
