//! The `jobs` command, which shows and changes background jobs. It calls their runners, so it needs
//! no database access.

mod change;

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use nebula::{CallError, Node};
use nebula_jobs::admin::{
    self, Job, JobAdminClient, JobCount, JobDetails, JobFilter, JobState, KnownQueue,
};
use serde_json::json;

use self::change::{CANCEL, DELETE, HOLD, MethodState, RETRY};
use crate::cli::jobs::{JobsAction, JobsCommand};
use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::output::{self, Output, age, join_limited};
use crate::survey::jobs::{fetch_counts, paused_methods};

pub(crate) fn print_migration(command: &JobsCommand) -> CommandResult {
    let sql = match command.action {
        Some(JobsAction::Migration { online: true }) => nebula_jobs::online_migration_sql(),
        _ => nebula_jobs::migration_sql(),
    };
    sql.lines().try_for_each(output::line)
}

pub(crate) async fn jobs(node: &Node, command: &JobsCommand, output: Output) -> CommandResult {
    let queues = select_queues(node, command.queue.as_deref())?;
    let Some(action) = &command.action else { return counts(node, &queues, output).await };
    let [queue] = &queues[..] else {
        let names = names(&queues);
        return Err(usage(format!(
            "the cluster has several queues; select one with `--queue`: {names}"
        )));
    };
    let runners = queue.client(node).map_err(not_run)?;

    match action {
        JobsAction::List { filter, after, limit } => {
            let jobs = runners.list(filter.page(*after, *limit)).await.map_err(query_error)?;
            list(&jobs, *limit, output)
        }
        JobsAction::Show { id } => match runners.show(*id).await.map_err(query_error)? {
            Some(details) => {
                let blocker = find_blocker(&runners, &details.job).await;
                show(&details, blocker.as_ref(), output)
            }
            None => {
                Err(CommandError::Failed(format!("no job {id} exists; completed jobs are deleted")))
            }
        },
        JobsAction::Retry(jobs) => change::run(&runners, RETRY, jobs, output).await,
        JobsAction::Hold(jobs) => change::run(&runners, HOLD, jobs, output).await,
        JobsAction::Delete(jobs) => change::run(&runners, DELETE, jobs, output).await,
        JobsAction::Cancel(jobs) => change::run(&runners, CANCEL, jobs, output).await,
        JobsAction::Pause(name) => {
            change::warn_if_not_served(node, &name.method);
            change::set_state(&runners, &name.method, MethodState::Paused, output).await
        }
        JobsAction::Resume(name) => {
            change::set_state(&runners, &name.method, MethodState::Running, output).await
        }
        JobsAction::Migration { .. } => print_migration(command),
    }
}

fn select_queues(node: &Node, name: Option<&str>) -> Result<Vec<KnownQueue>, CommandError> {
    let (chosen, others): (Vec<_>, Vec<_>) = admin::queues(node)
        .into_iter()
        .partition(|queue| name.is_none_or(|name| name == queue.name));
    match (chosen.is_empty(), others.is_empty()) {
        (false, _) => Ok(chosen),
        (true, true) => Err(not_run("no node runs background jobs")),
        (true, false) => Err(not_run(format!(
            "queue `{}` has no runner; available queues: {}",
            name.unwrap_or_default(),
            names(&others)
        ))),
    }
}

fn names(queues: &[KnownQueue]) -> String {
    join_limited(queues.iter().map(|queue| &queue.name), 10)
}

fn query_error(error: CallError<String>) -> CommandError {
    CommandError::not_run_or_denied(error.to_string(), error.is_denied_by_policy())
}

async fn counts(node: &Node, queues: &[KnownQueue], output: Output) -> CommandResult {
    let responses = join_all(queues.iter().map(|queue| fetch_counts(node, queue))).await;
    let paused = join_all(queues.iter().map(|queue| paused_methods(node, queue))).await;
    let paused = Vec::from_iter(paused.into_iter().zip(&responses).map(|(paused, counts)| {
        // Otherwise the command fails with the error of the counts.
        if let (Err(error), Ok(_)) = (&paused, counts) {
            output::note(error);
        }
        paused.unwrap_or_default()
    }));

    let all = || queues.iter().zip(&responses);
    if output == Output::Json {
        let values = all().zip(&paused).map(|((queue, counts), paused)| {
            json!({ "queue": queue.name, "runners": queue.runners, "paused": paused,
                "counts": counts.as_ref().ok(), "error": counts.as_ref().err() })
        });
        output::json(&values.collect())?;
    } else {
        for ((queue, counts), paused) in all().zip(&paused) {
            output::text(&format!("{}, run by {}", queue.name, join_limited(&queue.runners, 5)))?;
            counts.as_ref().map_or(Ok(()), |counts| print_counts(counts))?;
            if !paused.is_empty() {
                output::text(&format!("paused: {}", join_limited(paused, 10)))?;
            }
        }
    }
    let failed = all().find_map(|(queue, counts)| Some((&queue.name, counts.as_ref().err()?)));
    failed.map_or(Ok(()), |(name, error)| Err(not_run(format!("{name}: {error}"))))
}

fn print_counts(counts: &[JobCount]) -> CommandResult {
    if counts.is_empty() {
        return output::line("no jobs");
    }
    let rows = counts.iter().map(|JobCount { method, state, jobs, late_ms, .. }| {
        let longest_wait =
            if *state == JobState::Due { age(late_ms / 1000) } else { "-".to_owned() };
        vec![method.clone(), state.to_string(), jobs.to_string(), longest_wait]
    });
    output::table(&["METHOD", "STATE", "JOBS", "LONGEST WAIT"], &[], rows)
}

/// Formats a relative time, such as `in 2 h` or `5 s ago`.
fn relative_time(time_ms: i64) -> String {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(time_ms.unsigned_abs()));
    match time.map(|time| time.elapsed()) {
        Some(Ok(past)) => format!("{} ago", age(past.as_secs())),
        Some(Err(ahead)) => format!("in {}", age(ahead.duration().as_secs())),
        None => "-".to_owned(),
    }
}

fn format_due_time(job: &Job) -> String {
    match job.state {
        JobState::Due | JobState::Scheduled | JobState::Retrying => relative_time(job.due_ms),
        _ => "-".to_owned(),
    }
}

fn list(jobs: &[Job], limit: u32, output: Output) -> CommandResult {
    let last = match (output, jobs.last()) {
        (Output::Json, _) => return output::json(&json!(jobs)),
        (Output::Table, None) => return output::line("no jobs"),
        (Output::Table, Some(last)) => last.id,
    };
    let rows = jobs.iter().map(|job| {
        vec![
            job.id.to_string(),
            job.method.clone(),
            job.state.to_string(),
            format!("{}/{}", job.attempts, job.max_attempts),
            format_due_time(job),
            job.key.clone().or(job.name.clone()).unwrap_or_else(|| "-".to_owned()),
            output::truncate(job.error.as_deref().unwrap_or_default(), 200),
        ]
    });

    let headings = ["ID", "METHOD", "STATE", "ATTEMPTS", "DUE", "KEY OR NAME", "LAST ERROR"];
    output::table(&headings, &["KEY OR NAME", "ATTEMPTS"], rows)?;
    if jobs.len() >= limit as usize {
        output::line(&format!("more jobs may follow; continue with `--after {last}`"))
    } else {
        Ok(())
    }
}

/// Returns the job that blocks `job`, which is the unblocked job with the same ordering key.
/// Returns `None` if there is no such job or no runner responds.
async fn find_blocker(runners: &JobAdminClient, job: &Job) -> Option<Job> {
    let key = job.key.clone().filter(|_| job.state == JobState::Blocked)?;
    let jobs = runners.list(JobFilter { key: Some(key), ..JobFilter::default() }).await.ok()?;
    jobs.into_iter().find(|other| other.state != JobState::Blocked && other.id != job.id)
}

fn show(details: &JobDetails, blocker: Option<&Job>, output: Output) -> CommandResult {
    if output == Output::Json {
        let mut value = json!(details);
        value["blocked_by"] = json!(blocker.map(|job| job.id));
        return output::json(&value);
    }

    let JobDetails { job, arguments, headers, trace, log, .. } = details;
    let period = job.period_ms.map(|period| Duration::from_millis(period.unsigned_abs()));
    let fields = [
        ("job", Some(job.id.to_string())),
        ("method", Some(job.method.clone())),
        ("arguments", Some(arguments.clone())),
        ("state", Some(job.state.to_string())),
        ("blocked by", blocker.map(|job| format!("job {} ({})", job.id, job.state))),
        ("attempts", Some(format!("{} of {}", job.attempts, job.max_attempts))),
        ("added", Some(relative_time(job.added_ms))),
        ("due", Some(format_due_time(job))),
        ("priority", Some(job.priority.clone())),
        ("key", job.key.clone()),
        ("name", job.name.clone()),
        ("period", period.map(|period| format!("{period:?}"))),
        ("cron", job.cron.clone()),
        ("time zone", job.time_zone.clone()),
        ("runner", job.runner.clone()),
        ("headers", (!headers.is_empty()).then(|| headers.join(", "))),
        ("trace", trace.clone()),
    ];
    for (name, value) in fields {
        value.map_or(Ok(()), |value| output::text(&format!("{name:<10} {value}")))?;
    }
    if log.is_empty() {
        return Ok(());
    }

    let rows = log.iter().map(|entry| {
        let texts = [&entry.runner, &entry.outcome, &entry.error].map(String::clone);
        [entry.attempt.to_string(), relative_time(entry.at_ms)].into_iter().chain(texts).collect()
    });
    output::line("")?;
    output::table(&["ATTEMPT", "FINISHED", "RUNNER", "OUTCOME", "ERROR"], &["RUNNER"], rows)
}
