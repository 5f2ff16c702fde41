//! Admin API for inspecting and changing jobs through the runners, so that tools need no database
//! access.
//!
//! ```no_run
//! # async fn example(node: &nebula::Node) -> nebula::Result<()> {
//! for queue in nebula_jobs::admin::queues(node) {
//!     for count in queue.client(node).map_err(nebula::Error::msg)?.counts().await? {
//!         println!("{}: {} {} are {}", queue.name, count.jobs, count.method, count.state);
//!     }
//! }
//! # Ok(())
//! # }
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use nebula::{Node, api, service};
use serde::{Deserialize, Serialize};

use crate::id::JobId;
use crate::wire_keys::TABLE_ID_METADATA;

/// A runner serves [`JobAdmin`] under this prefix followed by its queue name.
pub(crate) const SERVICE_PREFIX: &str = "nebula.jobs.";
/// Maximum number of rows in a response.
pub const MAX_ROWS: u32 = 1000;

/// Admin API served by each runner. Mirrors the methods of `Jobs`, with errors as strings.
#[service(global, name = "nebula.jobs", timeout = "25s", max_concurrent = 4, queue = 64)]
pub trait JobAdmin {
    /// Counts jobs by method and state.
    #[api(idempotent)]
    async fn counts(&self) -> Result<Vec<JobCount>, String>;

    /// Lists jobs, ordered by id.
    #[api(idempotent)]
    async fn list(&self, filter: JobFilter) -> Result<Vec<Job>, String>;

    /// Returns a job with its arguments and attempt log.
    #[api(idempotent)]
    async fn show(&self, id: JobId) -> Result<Option<JobDetails>, String>;

    /// Applies `change` to the jobs, and returns the ids of the changed jobs.
    #[api]
    async fn change(&self, change: Change, ids: Vec<JobId>) -> Result<Vec<JobId>, String>;

    /// Pauses or resumes a method, such as `Mail.send`, and returns whether that was a change.
    #[api]
    async fn set_paused(&self, method: String, is_paused: bool) -> Result<bool, String> {
        let _ = (method, is_paused);
        Err("this runner cannot pause methods".to_owned())
    }

    /// Returns the paused methods, sorted.
    #[api(idempotent)]
    async fn paused(&self) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }

    /// Returns the errors that this runner is currently retrying, such as a rejected connection.
    #[api(idempotent)]
    async fn problems(&self) -> Vec<String> {
        Vec::new()
    }
}

/// A queue that has runners in the cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KnownQueue {
    /// The name of the queue.
    pub name: String,
    /// The names of the queue's runner nodes.
    pub runners: Vec<String>,
    /// The number of distinct tables that the runners use. More than one is a misconfiguration.
    table_count: usize,
}

impl KnownQueue {
    /// Returns a client that calls one of the runners.
    ///
    /// # Errors
    ///
    /// Returns an error message if the runners use different tables, because job ids would be
    /// ambiguous.
    pub fn client(&self, node: &Node) -> Result<JobAdminClient, String> {
        let Self { name, table_count, .. } = self;
        if *table_count > 1 {
            return Err(format!(
                "the runners of queue `{name}` use {table_count} different tables; give each \
                 table its own queue name with `Jobs::connect(..).name(..)`"
            ));
        }

        JobAdminClient::named(node, &format!("{SERVICE_PREFIX}{name}"))
            .map_err(|error| error.to_string())
    }
}

/// Returns the queues with runners known to this node, sorted by name.
pub fn queues(node: &Node) -> Vec<KnownQueue> {
    let queue = |service: String| {
        let name = service.strip_prefix(SERVICE_PREFIX)?.to_owned();
        let instances = node.cluster().instances(&service);
        let tables = instances.iter().map(|instance| instance.metadata.get(TABLE_ID_METADATA));
        let table_count = BTreeSet::from_iter(tables).len();
        let runners = instances.into_iter().map(|instance| instance.node_name).collect();
        Some(KnownQueue { name, runners, table_count })
    };

    let mut queues = Vec::from_iter(node.cluster().services().into_iter().filter_map(queue));
    queues.sort_by(|a, b| a.name.cmp(&b.name));
    queues
}

/// The state of a job. Completed jobs are deleted.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobState {
    /// Waiting for a runner to claim it.
    Due,
    /// Claimed by a runner, or its handler may still be running.
    Running,
    /// Waiting for its scheduled time.
    Scheduled,
    /// In backoff after a failed attempt, or after no node accepted its call.
    Retrying,
    /// Waiting for an earlier job with the same ordering key.
    Blocked,
    /// Paused until an operator resumes it with `Change::Repeat`.
    Held,
    /// Failed permanently (a dead letter). The job stays until an operator retries or deletes it.
    Failed,
}

impl JobState {
    /// All states.
    pub(crate) const ALL: &[Self] = &[
        Self::Due,
        Self::Running,
        Self::Scheduled,
        Self::Retrying,
        Self::Blocked,
        Self::Held,
        Self::Failed,
    ];

    /// Returns the state's name in lower case.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Due => "due",
            Self::Running => "running",
            Self::Scheduled => "scheduled",
            Self::Retrying => "retrying",
            Self::Blocked => "blocked",
            Self::Held => "held",
            Self::Failed => "failed",
        }
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for JobState {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = || Vec::from_iter(Self::ALL.iter().map(|state| state.as_str())).join(", ");
        let found = Self::ALL.iter().copied().find(|state| state.as_str() == text);
        found.ok_or_else(|| format!("expected one of {}", names()))
    }
}

/// An operator action on a job.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum Change {
    /// Makes a job due now and releases any hold. For a permanently failed job, this resets its
    /// attempts. For a running job, this only releases the hold.
    Repeat,
    /// Prevents further attempts until `Repeat` is applied. An attempt in flight continues.
    Hold,
    /// Deletes a job, unless it is running. Its unique key stays taken for the rest of
    /// [`unique_for`](crate::AddJob::unique_for), so give a replacement another key.
    Delete,
    /// Cancels the job's call if it is running, and fails the job permanently, so that it can be
    /// retried or deleted. For a recurring job, this cancels only the run in flight. An actor
    /// finishes a method that has started, which can overlap with the next job of its ordering key.
    Cancel,
}

/// The number of jobs of one method in one state.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct JobCount {
    /// The method, such as `Mail.send`.
    pub method: String,
    /// The state of the counted jobs.
    pub state: JobState,
    /// The number of jobs.
    pub jobs: u64,
    /// How long the earliest of these jobs has been due, in milliseconds, or 0 if none is due.
    pub late_ms: u64,
    /// How many of these are recurring jobs that keep failing: their last run used up its attempts,
    /// or their last three attempts failed.
    #[serde(default)]
    pub failing: u64,
    /// Whether the method is paused, so that runners do not claim its jobs.
    #[serde(default)]
    pub is_paused: bool,
}

/// Selects the jobs to list. The default selects the first 100.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct JobFilter {
    /// Only jobs in this state.
    pub state: Option<JobState>,
    /// Only jobs that call this method, such as `Mail.send`.
    pub method: Option<String>,
    /// Only jobs with this ordering key.
    pub key: Option<String>,
    /// Pagination cursor: only jobs with a greater id.
    pub after: JobId,
    /// Maximum number of jobs, capped at [`MAX_ROWS`].
    pub limit: u32,
}

impl Default for JobFilter {
    fn default() -> Self {
        Self { state: None, method: None, key: None, after: 0, limit: 100 }
    }
}

/// A background job. Times are milliseconds since the Unix epoch, by the database clock.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Job {
    /// The job id.
    pub id: JobId,
    /// The method, such as `Mail.send`.
    pub method: String,
    /// The current state.
    pub state: JobState,
    /// `high`, `normal` or `low`.
    pub priority: String,
    /// The ordering key, if any.
    pub key: Option<String>,
    /// The name of a recurring job.
    pub name: Option<String>,
    /// The period of a recurring job, in milliseconds.
    pub period_ms: Option<i64>,
    /// The cron expression of a recurring job.
    #[serde(default)]
    pub cron: Option<String>,
    /// The time zone of the cron expression.
    #[serde(default)]
    pub time_zone: Option<String>,
    /// The number of attempts started.
    pub attempts: i32,
    /// The number of attempts after which the job fails permanently.
    pub max_attempts: i32,
    /// When the job was enqueued.
    pub added_ms: i64,
    /// When the job is due. For a running job, when its lease expires.
    pub due_ms: i64,
    /// The node that last claimed the job.
    pub runner: Option<String>,
    /// The error of the last attempt.
    pub error: Option<String>,
}

/// A job with its arguments and attempt log.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct JobDetails {
    /// The summary shown in job lists.
    pub job: Job,
    /// The arguments in human-readable form, truncated to 1 KiB.
    pub arguments: String,
    /// The header names. Values are omitted because they may be credentials.
    pub headers: Vec<String>,
    /// The id of the trace in which the job was enqueued.
    pub trace: Option<String>,
    /// The results of the last 20 attempts, newest first.
    pub log: Vec<LogEntry>,
}

/// The result of an attempt.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct LogEntry {
    /// When the result was recorded, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The attempt number. After a rejected call, the next attempt reuses the number.
    pub attempt: i32,
    /// The node that made the call.
    pub runner: String,
    /// The outcome of the attempt:
    ///
    /// - `failed`: the method returned an error or panicked.
    /// - `unknown`: the method may have run.
    /// - `refused`: the method did not run.
    /// - `lost`: the runner stored no result.
    /// - `done`: a recurring job completed a run.
    /// - `discarded`, `snoozed`: the handler [decided](crate::CurrentJob) so.
    /// - `released`: a shutdown or a database outage interrupted the call.
    /// - `cancelled`: an operator cancelled the job.
    pub outcome: String,
    /// The error; empty after `done`.
    pub error: String,
}

/// The prefix of the stored error if the access policy has denied the call. A denial has no outcome
/// of its own, because the table's functions depend on `refused`.
pub(crate) const DENIED_PREFIX: &str = "policy: ";

impl LogEntry {
    /// Whether the attempt was `refused` because the access policy does not let the runner make the
    /// call.
    ///
    /// ```
    /// # fn example(log: &[nebula_jobs::admin::LogEntry]) {
    /// let needs_grant = log.first().is_some_and(|last| last.is_denied_by_policy());
    /// # }
    /// ```
    pub fn is_denied_by_policy(&self) -> bool {
        self.outcome == "refused" && self.error.starts_with(DENIED_PREFIX)
    }
}
