//! The `jobs` command, which shows and changes background jobs. It calls their runners, so it needs
//! no database access.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use nebula::{CallError, Executed, Node};
use nebula_jobs::JobId;
use nebula_jobs::admin::{
    self, Change, Job, JobAdminClient, JobCount, JobDetails, JobFilter, JobState, KnownQueue,
    MAX_ROWS,
};
use serde_json::json;

use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output, age, count_of, some_of};

/// Maximum number of job keys for which `repeat` looks up the blocking job.
const MAX_BLOCKED_KEYS: usize = 10;

#[derive(Args, Debug)]
pub(crate) struct JobsCommand {
    /// The name of the queue, if the cluster has several; by default a queue has that of its database
    #[arg(long, global = true, value_name = "NAME")]
    queue: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists jobs, the oldest first
    List {
        #[command(flatten)]
        filter: Filter,
        /// Only those with a greater id
        #[arg(long, value_name = "ID", default_value = "0")]
        after: JobId,
        /// So many at most
        #[arg(long, default_value = "100")]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_ROWS)))]
        limit: u32,
    },
    /// Shows a job with its arguments and the log of its attempts
    Show {
        /// Its id
        id: JobId,
    },
    /// Makes jobs due now, also those that have failed or are held
    #[command(alias = "retry")]
    Repeat(Selection),
    /// Lets no further attempt of jobs begin until they are repeated
    Hold(Selection),
    /// Deletes jobs that do not run
    Delete(Selection),
}

#[derive(Args, Debug)]
struct Filter {
    /// Those in this state: due, running, scheduled, retrying, blocked, held or failed
    #[arg(long)]
    state: Option<JobState>,
    /// Those of this method, such as `Mail.send`
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = full_method)]
    method: Option<String>,
    /// Those with this key
    #[arg(long)]
    key: Option<String>,
}

#[derive(Args, Debug)]
struct Selection {
    /// Their ids
    #[arg(required_unless_present = "Filter", conflicts_with = "Filter")]
    ids: Vec<JobId>,
    #[command(flatten)]
    filter: Filter,
}

fn full_method(text: &str) -> Result<String, &'static str> {
    match text.contains('.') {
        true => Ok(text.to_owned()),
        false => Err("write the service and the method, such as `Mail.send`"),
    }
}

impl Filter {
    fn page(&self, after: JobId, limit: u32) -> JobFilter {
        let Self { state, method, key } = self;
        JobFilter { state: *state, method: method.clone(), key: key.clone(), after, limit }
    }
}

impl JobsCommand {
    pub(crate) fn is_change(&self) -> bool {
        matches!(self.action, Some(Action::Repeat(_) | Action::Hold(_) | Action::Delete(_)))
    }
}

pub(crate) async fn jobs(node: &Node, command: &JobsCommand, output: Output) -> CommandResult {
    let queues = chosen_queues(node, command.queue.as_deref())?;
    let Some(action) = &command.action else { return counts(node, &queues, output).await };
    let runners = match &queues[..] {
        [queue] => queue.client(node).map_err(CommandError::NotRun)?,
        _ => {
            return Err(CommandError::Usage(format!(
                "add `--queue` with one of {}",
                names(&queues)
            )));
        }
    };
    match action {
        Action::List { filter, after, limit } => {
            let jobs = runners.list(filter.page(*after, *limit)).await.map_err(unanswered)?;
            list(&jobs, *limit, output)
        }
        Action::Show { id } => match runners.show(*id).await.map_err(unanswered)? {
            Some(details) => {
                let blocker = blocker_of(&runners, &details.job).await;
                show(&details, blocker.as_ref(), output)
            }
            None => {
                Err(CommandError::Own(format!("there is no job {id}: one that is done is deleted")))
            }
        },
        Action::Repeat(jobs) => change(&runners, (Change::Repeat, "repeated"), jobs, output).await,
        Action::Hold(jobs) => change(&runners, (Change::Hold, "held"), jobs, output).await,
        Action::Delete(jobs) => change(&runners, (Change::Delete, "deleted"), jobs, output).await,
    }
}

fn chosen_queues(node: &Node, name: Option<&str>) -> Result<Vec<KnownQueue>, CommandError> {
    let (chosen, others): (Vec<_>, Vec<_>) = admin::queues(node)
        .into_iter()
        .partition(|queue| name.is_none_or(|name| name == queue.name));
    match (chosen.is_empty(), others.is_empty()) {
        (false, _) => Ok(chosen),
        (true, true) => Err(CommandError::NotRun("no node runs stored jobs".to_owned())),
        (true, false) => Err(CommandError::NotRun(format!(
            "the queue `{}` has no runner. These queues have one: {}",
            name.unwrap_or_default(),
            names(&others)
        ))),
    }
}

fn names(queues: &[KnownQueue]) -> String {
    some_of(&Vec::from_iter(queues.iter().map(|queue| &queue.name)), 10)
}

fn unanswered(error: CallError<String>) -> CommandError {
    CommandError::NotRun(error.to_string())
}

pub(crate) async fn counts_of(node: &Node, queue: &KnownQueue) -> Result<Vec<JobCount>, String> {
    queue.client(node)?.counts().await.map_err(|error| error.to_string())
}

async fn counts(node: &Node, queues: &[KnownQueue], output: Output) -> CommandResult {
    let answers = join_all(queues.iter().map(|queue| counts_of(node, queue))).await;
    let all = || queues.iter().zip(&answers);
    if output == Output::Json {
        let queue = |(queue, counts): (&KnownQueue, &Result<Vec<JobCount>, String>)| {
            json!({ "queue": queue.name, "runners": queue.runners,
                    "counts": counts.as_ref().ok(), "error": counts.as_ref().err() })
        };
        output::json(&all().map(queue).collect(), output)?;
    } else {
        for (queue, counts) in all() {
            output::text(&format!("{}, run by {}", queue.name, some_of(&queue.runners, 5)))?;
            counts.as_ref().map_or(Ok(()), |counts| print_counts(counts))?;
        }
    }
    let failed = all().find_map(|(queue, counts)| Some((&queue.name, counts.as_ref().err()?)));
    failed.map_or(Ok(()), |(name, error)| Err(CommandError::NotRun(format!("{name}: {error}"))))
}

fn print_counts(counts: &[JobCount]) -> CommandResult {
    if counts.is_empty() {
        return output::line("no jobs");
    }
    let rows = counts.iter().map(|JobCount { method, state, jobs, late_ms, .. }| {
        let waits = if *state == JobState::Due { age(late_ms / 1000) } else { "-".to_owned() };
        vec![method.clone(), state.to_string(), jobs.to_string(), waits]
    });
    output::table(&["METHOD", "STATE", "JOBS", "LONGEST WAIT"], &[], rows)
}

/// Formats a relative time, such as `in 2 h` or `5 s ago`.
fn relative(time_ms: i64) -> String {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(time_ms.unsigned_abs()));
    match time.map(|time| time.elapsed()) {
        Some(Ok(past)) => format!("{} ago", age(past.as_secs())),
        Some(Err(ahead)) => format!("in {}", age(ahead.duration().as_secs())),
        None => "-".to_owned(),
    }
}

fn due(job: &Job) -> String {
    match job.state {
        JobState::Due | JobState::Scheduled | JobState::Retrying => relative(job.due_ms),
        _ => "-".to_owned(),
    }
}

fn list(jobs: &[Job], limit: u32, output: Output) -> CommandResult {
    let last = match (output, jobs.last()) {
        (Output::Json, _) => return output::json(&json!(jobs), output),
        (Output::Table, None) => return output::line("no jobs"),
        (Output::Table, Some(last)) => last.id,
    };
    let rows = jobs.iter().map(|job| {
        vec![
            job.id.to_string(),
            job.method.clone(),
            job.state.to_string(),
            format!("{}/{}", job.attempts, job.max_attempts),
            due(job),
            job.key.clone().or(job.name.clone()).unwrap_or_else(|| "-".to_owned()),
            output::cut(job.error.as_deref().unwrap_or_default(), 200),
        ]
    });
    let headings = ["ID", "METHOD", "STATE", "ATTEMPTS", "DUE", "KEY OR NAME", "LAST ERROR"];
    output::table(&headings, &["KEY OR NAME", "ATTEMPTS"], rows)?;
    match jobs.len() >= limit as usize {
        true => output::line(&format!("there may be more: add `--after {last}`")),
        false => Ok(()),
    }
}

/// The job that blocks `job`: the current one with the same job key. Also `None` if no runner
/// responds.
async fn blocker_of(runners: &JobAdminClient, job: &Job) -> Option<Job> {
    let key = job.key.clone().filter(|_| job.state == JobState::Blocked)?;
    let jobs = runners.list(JobFilter { key: Some(key), ..JobFilter::default() }).await.ok()?;
    jobs.into_iter().find(|other| other.state != JobState::Blocked && other.id != job.id)
}

/// Fails if a job in `ids`, which must be sorted, is blocked by a job that is not running.
async fn check_not_blocked(runners: &JobAdminClient, ids: &[JobId]) -> CommandResult {
    let Some(first) = ids.first() else { return Ok(()) };
    let blocked = Filter { state: Some(JobState::Blocked), method: None, key: None };
    // The change has been applied, even if this query fails.
    let blocked = runners.list(blocked.page(first.saturating_sub(1), MAX_ROWS)).await;
    let (mut blocked, mut keys) = (blocked.unwrap_or_default(), BTreeSet::new());
    blocked.retain(|job| ids.binary_search(&job.id).is_ok() && keys.insert(job.key.clone()));
    for job in blocked.iter().take(MAX_BLOCKED_KEYS) {
        let Some(Job { id, state, .. }) = blocker_of(runners, job).await else { continue };
        if !matches!(state, JobState::Due | JobState::Running) {
            return Err(CommandError::Own(format!(
                "job {} stays blocked by job {id} ({state}), which has the same key: repeat or delete that one",
                job.id
            )));
        }
    }
    Ok(())
}

fn show(details: &JobDetails, blocker: Option<&Job>, output: Output) -> CommandResult {
    if output == Output::Json {
        let mut value = json!(details);
        value["blocked_by"] = json!(blocker.map(|job| job.id));
        return output::json(&value, output);
    }
    let JobDetails { job, arguments, headers, trace, log, .. } = details;
    let period = job.period_ms.map(|period| Duration::from_millis(period.unsigned_abs()));
    let facts = [
        ("job", Some(job.id.to_string())),
        ("method", Some(job.method.clone())),
        ("arguments", Some(arguments.clone())),
        ("state", Some(job.state.to_string())),
        ("blocked by", blocker.map(|job| format!("job {} ({})", job.id, job.state))),
        ("attempts", Some(format!("{} of {}", job.attempts, job.max_attempts))),
        ("added", Some(relative(job.added_ms))),
        ("due", Some(due(job))),
        ("priority", Some(job.priority.clone())),
        ("key", job.key.clone()),
        ("name", job.name.clone()),
        ("period", period.map(|period| format!("{period:?}"))),
        ("runner", job.runner.clone()),
        ("headers", (!headers.is_empty()).then(|| headers.join(", "))),
        ("trace", trace.clone()),
    ];
    for (name, value) in facts {
        value.map_or(Ok(()), |value| output::text(&format!("{name:<10} {value}")))?;
    }
    if log.is_empty() {
        return Ok(());
    }
    let rows = log.iter().map(|entry| {
        let (runner, outcome, error) =
            (entry.runner.clone(), entry.outcome.clone(), entry.error.clone());
        vec![entry.attempt.to_string(), relative(entry.at_ms), runner, outcome, error]
    });
    output::line("")?;
    output::table(&["ATTEMPT", "ENDED", "RUNNER", "OUTCOME", "ERROR"], &["RUNNER"], rows)
}

async fn change(
    runners: &JobAdminClient,
    (change, done): (Change, &str),
    Selection { ids, filter }: &Selection,
    output: Output,
) -> CommandResult {
    let mut changed = Vec::new();
    let ended = match ids.is_empty() {
        true => change_matching(runners, change, filter, &mut changed).await,
        false => change_ids(runners, change, ids, &mut changed).await,
    };
    match output {
        Output::Json => output::json(&json!({ done: changed }), output)?,
        Output::Table => output::line(&format!("{} {done}", count_of(changed.len(), "job")))?,
    }
    ended?;
    changed.sort_unstable();
    let left = ids.iter().filter(|id| changed.binary_search(id).is_err());
    match &Vec::from_iter(left.map(JobId::to_string))[..] {
        [] if change == Change::Repeat => check_not_blocked(runners, &changed).await,
        [] => Ok(()),
        left => Err(CommandError::Own(format!(
            "running or gone, and not {done}: {}",
            some_of(left, 10)
        ))),
    }
}

async fn change_ids(
    runners: &JobAdminClient,
    change: Change,
    ids: &[JobId],
    changed: &mut Vec<JobId>,
) -> CommandResult {
    for ids in ids.chunks(MAX_ROWS as usize) {
        let answer = runners.change(change, ids.to_vec()).await;
        changed.extend(answer.map_err(|error| match error.executed() {
            Executed::No => CommandError::NotRun(error.to_string()),
            _ => CommandError::MayHaveRun(error.to_string()),
        })?);
    }
    Ok(())
}

async fn change_matching(
    runners: &JobAdminClient,
    change: Change,
    filter: &Filter,
    changed: &mut Vec<JobId>,
) -> CommandResult {
    let mut after = 0;
    loop {
        let jobs = runners.list(filter.page(after, MAX_ROWS)).await.map_err(unanswered)?;
        let ids = Vec::from_iter(jobs.iter().map(|job| job.id));
        change_ids(runners, change, &ids, changed).await?;
        match ids.last() {
            Some(last) if *last > after && ids.len() == MAX_ROWS as usize => after = *last,
            _ => return Ok(()),
        }
    }
}
