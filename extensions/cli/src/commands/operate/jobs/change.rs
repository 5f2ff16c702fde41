//! The subcommands that change jobs or pause methods, with their dry run and confirmation prompt.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};

use nebula::extend::util::text::Safe;
use nebula::{CallError, Node};
use nebula_jobs::JobId;
use nebula_jobs::admin::{Change, Job, JobAdminClient, JobState, MAX_ROWS};
use serde_json::json;

use super::{find_blocker, query_error};
use crate::cli::jobs::{Filter, Selection};
use crate::error::{CommandError, CommandResult};
use crate::output::confirm::confirm;
use crate::output::{self, Output, join_limited, pluralize};
use crate::survey::jobs::{STRANDED_REMEDY, is_stranded};

/// Maximum number of job keys for which `retry` looks up the blocking job.
const MAX_BLOCKED_KEYS: usize = 10;
/// Maximum number of job ids in a message.
const MAX_LISTED_IDS: usize = 10;

/// A change, with the wording used for it in output.
#[derive(Clone, Copy)]
pub(super) struct Operation {
    change: Change,
    verb: &'static str,
    participle: &'static str,
    json_key: &'static str,
}

/// The JSON key predates the name `retry`, and scripts depend on it.
pub(super) const RETRY: Operation = Operation {
    change: Change::Repeat,
    verb: "retry",
    participle: "retried",
    json_key: "repeated",
};
pub(super) const HOLD: Operation =
    Operation { change: Change::Hold, verb: "hold", participle: "held", json_key: "held" };
pub(super) const DELETE: Operation = Operation {
    change: Change::Delete,
    verb: "delete",
    participle: "deleted",
    json_key: "deleted",
};
pub(super) const CANCEL: Operation = Operation {
    change: Change::Cancel,
    verb: "cancel",
    participle: "cancelled",
    json_key: "cancelled",
};

/// A method may be paused before it is deployed, so a misspelled name is not an error.
pub(super) fn warn_if_not_served(node: &Node, method: &str) {
    let (service, name) = method.rsplit_once('.').unwrap_or_default();
    if !node.cluster().instances(service).iter().any(|instance| instance.method(name).is_some()) {
        eprintln!(
            "nebula: warning: no node serves `{}`; check the name with `nebula jobs`",
            Safe(method)
        );
    }
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum MethodState {
    Running,
    Paused,
}

pub(super) async fn set_state(
    runners: &JobAdminClient,
    method: &str,
    state: MethodState,
    output: Output,
) -> CommandResult {
    let is_paused = state == MethodState::Paused;
    let has_changed =
        runners.set_paused(method.to_owned(), is_paused).await.map_err(change_error)?;
    let state = match (is_paused, has_changed) {
        (true, true) => "is paused",
        (true, false) => "was already paused",
        (false, true) => "is resumed",
        (false, false) => "was not paused",
    };
    match output {
        Output::Json => {
            output::json(&json!({ "method": method, "paused": is_paused, "changed": has_changed }))
        }
        Output::Table => output::text(&format!("{method} {state}")),
    }
}

fn change_error(error: CallError<String>) -> CommandError {
    CommandError::from_call(&error, error.to_string())
}

pub(super) async fn run(
    runners: &JobAdminClient,
    operation: Operation,
    selection: &Selection,
    output: Output,
) -> CommandResult {
    if selection.dry_run {
        return dry_run(runners, operation, selection, output).await;
    }

    let Operation { change, verb, participle, json_key } = operation;
    let mut confirmed = None;
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    if is_interactive && selection.needs_confirmation(change) {
        let ids = preview(runners, change, selection).await?;
        if !ids.is_empty() {
            let question =
                format!("{verb} {} ({})?", pluralize(ids.len(), "job"), format_ids(&ids));
            confirm(&question, "no jobs were changed").await?;
        }
        confirmed = Some(ids);
    }

    let mut changed = Vec::new();
    let result = if selection.ids.is_empty() {
        let confirmed = confirmed.as_deref();
        change_matching(runners, change, &selection.filter, confirmed, &mut changed).await
    } else {
        change_ids(runners, change, &selection.ids, &mut changed).await
    };
    match output {
        Output::Json => output::json(&json!({ json_key: changed }))?,
        Output::Table => {
            output::line(&format!("{} {participle}", pluralize(changed.len(), "job")))?
        }
    }
    result?;
    changed.sort_unstable();
    check_all_changed(operation, &selection.ids, &changed)?;
    if change == Change::Repeat { check_not_blocked(runners, &changed).await } else { Ok(()) }
}

impl Selection {
    /// Explicit ids need no confirmation, because only a filter can match more jobs than the user
    /// expects. Neither does a hold, because it loses no data.
    fn needs_confirmation(&self, change: Change) -> bool {
        !self.yes && self.ids.is_empty() && change != Change::Hold
    }
}

async fn dry_run(
    runners: &JobAdminClient,
    operation: Operation,
    selection: &Selection,
    output: Output,
) -> CommandResult {
    let Operation { change, participle, json_key, .. } = operation;
    let ids = preview(runners, change, selection).await?;
    let summary = format!("{} would be {participle}", pluralize(ids.len(), "job"));
    match output {
        Output::Json => output::json(&json!({ json_key: ids, "dry_run": true }))?,
        Output::Table if ids.is_empty() => output::line(&summary)?,
        Output::Table => output::line(&format!("{summary}: {}", format_ids(&ids)))?,
    }
    check_all_changed(operation, &selection.ids, &ids)
}

/// The sorted ids of the selected jobs that `change` would affect now.
async fn preview(
    runners: &JobAdminClient,
    change: Change,
    selection: &Selection,
) -> Result<Vec<JobId>, CommandError> {
    let is_affected = |job: &&Job| match change {
        Change::Hold => true,
        Change::Cancel if job.name.is_some() => job.state == JobState::Running,
        Change::Cancel => job.state != JobState::Failed,
        _ => job.state != JobState::Running,
    };

    let mut ids = Vec::new();
    for id in BTreeSet::from_iter(&selection.ids) {
        let details = runners.show(*id).await.map_err(query_error)?;
        let job = details.as_ref().map(|details| &details.job);
        ids.extend(job.filter(is_affected).map(|job| job.id));
    }

    let mut cursor = selection.ids.is_empty().then_some(0);
    while let Some(jobs) = next_page(runners, &selection.filter, &mut cursor).await? {
        ids.extend(jobs.iter().filter(is_affected).map(|job| job.id));
    }
    Ok(ids)
}

/// Fetches the jobs after `cursor` and advances it. The cursor is `None` after the last page.
async fn next_page(
    runners: &JobAdminClient,
    filter: &Filter,
    cursor: &mut Option<JobId>,
) -> Result<Option<Vec<Job>>, CommandError> {
    let Some(after) = *cursor else { return Ok(None) };
    let jobs = runners.list(filter.page(after, MAX_ROWS)).await.map_err(query_error)?;
    let is_full = jobs.len() == MAX_ROWS as usize;
    *cursor = jobs.last().map(|job| job.id).filter(|last| is_full && *last > after);
    Ok(Some(jobs))
}

async fn change_ids(
    runners: &JobAdminClient,
    change: Change,
    ids: &[JobId],
    changed: &mut Vec<JobId>,
) -> CommandResult {
    for ids in ids.chunks(MAX_ROWS as usize) {
        let response = runners.change(change, ids.to_vec()).await;
        changed.extend(response.map_err(change_error)?);
    }
    Ok(())
}

/// Changes the jobs that match `filter`. Jobs can change while a prompt is open, so after a prompt
/// a job must both still match and be among the sorted `confirmed` ids.
async fn change_matching(
    runners: &JobAdminClient,
    change: Change,
    filter: &Filter,
    confirmed: Option<&[JobId]>,
    changed: &mut Vec<JobId>,
) -> CommandResult {
    let is_confirmed = |id: &JobId| confirmed.is_none_or(|ids| ids.binary_search(id).is_ok());
    let mut cursor = Some(0);
    while let Some(jobs) = next_page(runners, filter, &mut cursor).await? {
        let ids = Vec::from_iter(jobs.iter().map(|job| job.id).filter(is_confirmed));
        change_ids(runners, change, &ids, changed).await?;
    }
    Ok(())
}

/// Fails if a `requested` job is missing from `changed`, which must be sorted.
fn check_all_changed(
    operation: Operation,
    requested: &[JobId],
    changed: &[JobId],
) -> CommandResult {
    let skipped = requested.iter().copied().filter(|id| changed.binary_search(id).is_err());
    let skipped = Vec::from_iter(skipped);
    if skipped.is_empty() {
        return Ok(());
    }

    let Operation { change, verb, .. } = operation;
    let reason = if change == Change::Cancel { "failed, between runs" } else { "running" };
    Err(CommandError::Failed(format!(
        "cannot {verb} {} ({reason} or not found): {}",
        pluralize(skipped.len(), "job"),
        format_ids(&skipped)
    )))
}

/// Fails if a job in `ids`, which must be sorted, is blocked by a job that is not running, or by none.
async fn check_not_blocked(runners: &JobAdminClient, ids: &[JobId]) -> CommandResult {
    let Some(first) = ids.first() else { return Ok(()) };
    let filter = Filter { state: Some(JobState::Blocked), method: None, key: None };
    // A failed query is no failure of the command, because the change has already been applied.
    let warn = |error: &CallError<String>| {
        eprintln!("nebula: warning: cannot check for blocked jobs: {}", Safe(&error.to_string()));
    };
    let blocked = runners.list(filter.page(first.saturating_sub(1), MAX_ROWS)).await;
    let mut blocked = blocked.inspect_err(warn).unwrap_or_default();
    let mut keys = BTreeSet::new();
    blocked.retain(|job| ids.binary_search(&job.id).is_ok() && keys.insert(job.key.clone()));

    for job in blocked.iter().take(MAX_BLOCKED_KEYS) {
        let Some(Job { id, state, .. }) = find_blocker(runners, job).await else {
            let key = job.key.as_deref().unwrap_or_default();
            if is_stranded(runners, key).await.inspect_err(warn).unwrap_or_default() {
                return Err(CommandError::Failed(format!(
                    "job {} is still blocked, like all jobs with its ordering key; {STRANDED_REMEDY}",
                    job.id
                )));
            }
            continue;
        };
        if !matches!(state, JobState::Due | JobState::Running) {
            return Err(CommandError::Failed(format!(
                "job {} is still blocked by job {id} ({state}), which has the same ordering key; \
                 retry or delete job {id}",
                job.id
            )));
        }
    }
    Ok(())
}

fn format_ids(ids: &[JobId]) -> String {
    join_limited(ids.iter().map(JobId::to_string), MAX_LISTED_IDS)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        selection: Selection,
    }

    #[test]
    fn only_bulk_deletes_and_retries_need_confirmation() {
        for (change, line, expected) in [
            (Change::Delete, "delete --state failed", true),
            (Change::Repeat, "retry --key ada", true),
            (Change::Delete, "delete --state failed --yes", false),
            (Change::Delete, "delete 7 8", false),
            (Change::Hold, "hold --key ada", false),
        ] {
            let selection = Line::try_parse_from(line.split(' ')).unwrap().selection;
            assert_eq!(selection.needs_confirmation(change), expected, "{line}");
        }
    }

    #[test]
    fn flags_alone_select_no_jobs() {
        assert!(Line::try_parse_from(["delete", "--yes", "--dry-run"]).is_err());
    }
}
