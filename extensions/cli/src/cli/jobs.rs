//! Options of `jobs`.

use clap::{Args, Subcommand};
use nebula_jobs::JobId;
use nebula_jobs::admin::{JobFilter, JobState, MAX_ROWS};

#[derive(Args, Debug)]
pub(crate) struct JobsCommand {
    /// Queue name, if the cluster has several; a queue is named after its database by default
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) queue: Option<String>,
    #[command(subcommand)]
    pub(crate) action: Option<JobsAction>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum JobsAction {
    /// List jobs, oldest first
    List {
        #[command(flatten)]
        filter: Filter,
        /// List only jobs with a greater id, for pagination
        #[arg(long, value_name = "ID", default_value = "0")]
        after: JobId,
        /// Maximum number of jobs to list, up to 1000
        #[arg(long, value_name = "N", default_value = "100")]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_ROWS)))]
        limit: u32,
    },
    /// Show a job with its arguments and attempts
    Show {
        /// Job id
        id: JobId,
    },
    /// Make jobs due immediately, including failed and held jobs
    ///
    /// On a terminal, asks for confirmation if the jobs are selected by a filter.
    Retry(Selection),
    /// Pause jobs until they are retried
    Hold(Selection),
    /// Delete jobs, except those that are running
    ///
    /// On a terminal, asks for confirmation if the jobs are selected by a filter.
    Delete(Selection),
    /// Cancel jobs, even if they are running, and leave them as failed
    ///
    /// Of a recurring job, only the run in flight is cancelled. On a terminal, asks for
    /// confirmation if the jobs are selected by a filter.
    Cancel(Selection),
    /// Stop running the jobs of a method, including those that are enqueued later
    Pause(QualifiedMethod),
    /// Run the jobs of a paused method again
    Resume(QualifiedMethod),
    /// Print the SQL that creates or upgrades the job tables, with the grants that a program needs
    ///
    /// Needs no cluster.
    Migration {
        /// Print a psql script that does not block the queue, instead of one atomic statement
        #[arg(long)]
        online: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct QualifiedMethod {
    /// The method, such as `Mail.send`
    #[arg(value_name = "SERVICE.METHOD", value_parser = parse_qualified_method)]
    pub(crate) method: String,
}

#[derive(Args, Debug)]
pub(crate) struct Filter {
    /// Select jobs in this state: due, running, scheduled, retrying, blocked, held or failed
    #[arg(long)]
    pub(crate) state: Option<JobState>,
    /// Select jobs that call this method, such as `Mail.send`
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = parse_qualified_method)]
    pub(crate) method: Option<String>,
    /// Select jobs with this ordering key
    #[arg(long)]
    pub(crate) key: Option<String>,
}

fn parse_qualified_method(text: &str) -> Result<String, &'static str> {
    if text.contains('.') {
        Ok(text.to_owned())
    } else {
        Err("expected SERVICE.METHOD, such as `Mail.send`")
    }
}

impl Filter {
    pub(crate) fn page(&self, after: JobId, limit: u32) -> JobFilter {
        let Self { state, method, key } = self;
        JobFilter { state: *state, method: method.clone(), key: key.clone(), after, limit }
    }
}

impl JobsCommand {
    pub(crate) fn modifies_jobs(&self) -> bool {
        match &self.action {
            Some(
                JobsAction::Retry(jobs)
                | JobsAction::Hold(jobs)
                | JobsAction::Delete(jobs)
                | JobsAction::Cancel(jobs),
            ) => !jobs.dry_run,
            Some(JobsAction::Pause(_) | JobsAction::Resume(_)) => true,
            _ => false,
        }
    }

    pub(crate) fn is_migration(&self) -> bool {
        matches!(self.action, Some(JobsAction::Migration { .. }))
    }
}

#[derive(Args, Debug)]
pub(crate) struct Selection {
    /// Job ids; alternatively, select jobs with `--state`, `--method` or `--key`
    #[arg(required_unless_present = "Filter", conflicts_with = "Filter")]
    pub(crate) ids: Vec<JobId>,
    #[command(flatten)]
    pub(crate) filter: Filter,
    /// Show which jobs would be affected, without changing them
    ///
    /// The table lists up to ten ids. The JSON lists all of them, and has `"dry_run": true`.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Never ask for confirmation
    ///
    /// A change by filter asks if stdin and stderr are terminals. It then affects only the confirmed
    /// jobs that still match the filter. Declining exits with status 4.
    #[arg(long, short)]
    pub(crate) yes: bool,
}
