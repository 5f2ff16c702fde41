//! What runners tell operators, and let them change. Tools need no access to the database for it.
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

use crate::JobId;

/// A runner serves [`JobAdmin`] under this prefix and the name of its queue.
pub(crate) const SERVICE_PREFIX: &str = "nebula.jobs.";
/// The key in the metadata of that service whose value tells tables apart.
pub(crate) const IDENTITY_KEY: &str = "table";
/// The most rows in an answer.
pub const MAX_ROWS: u32 = 1000;

/// Served by each runner. The methods are those of `Jobs`, with their errors as text.
#[service(global, name = "nebula.jobs", timeout = "25s", max_concurrent = 4, queue = 64)]
pub trait JobAdmin {
    /// Counts the jobs by method and state.
    #[api(idempotent)]
    async fn counts(&self) -> Result<Vec<JobCount>, String>;

    /// Lists jobs in the order of their ids.
    #[api(idempotent)]
    async fn list(&self, filter: JobFilter) -> Result<Vec<Job>, String>;

    /// Returns a job with its arguments and the log of its attempts.
    #[api(idempotent)]
    async fn show(&self, id: JobId) -> Result<Option<JobDetails>, String>;

    /// Changes jobs, and returns the ids of those that it has changed.
    #[api]
    async fn change(&self, change: Change, ids: Vec<JobId>) -> Result<Vec<JobId>, String>;
}

/// A queue of which the cluster has runners.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KnownQueue {
    /// Its name.
    pub name: String,
    /// The names of the nodes that run its jobs.
    pub runners: Vec<String>,
    tables: usize,
}

impl KnownQueue {
    /// Returns a client that asks one of the runners.
    ///
    /// # Errors
    ///
    /// The reason as text, if the runners have different tables: an id would mean different jobs.
    pub fn client(&self, node: &Node) -> Result<JobAdminClient, String> {
        let Self { name, tables, .. } = self;
        if *tables > 1 {
            return Err(format!(
                "the runners of `{name}` use {tables} different tables: give each its own name with \
                 `Jobs::connect(..).name(..)`"
            ));
        }
        JobAdminClient::named(node, &format!("{SERVICE_PREFIX}{name}"))
            .map_err(|bad| bad.to_string())
    }
}

/// The queues of which this node knows runners, sorted by name.
pub fn queues(node: &Node) -> Vec<KnownQueue> {
    let queue = |service: String| {
        let name = service.strip_prefix(SERVICE_PREFIX)?.to_owned();
        let instances = node.cluster().instances(&service);
        let tables = instances.iter().map(|instance| instance.metadata.get(IDENTITY_KEY));
        let tables = BTreeSet::from_iter(tables).len();
        let runners = instances.into_iter().map(|instance| instance.node_name).collect();
        Some(KnownQueue { name, runners, tables })
    };
    let mut queues = Vec::from_iter(node.cluster().services().into_iter().filter_map(queue));
    queues.sort_by(|a, b| a.name.cmp(&b.name));
    queues
}

/// The state of a job. A job that is done is deleted.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobState {
    /// It waits for a runner.
    Due,
    /// A runner has it, or its handler may still run.
    Running,
    /// It waits for its time.
    Scheduled,
    /// It waits after an attempt that failed, or after no node took its call.
    Retrying,
    /// It waits for an earlier job with its key.
    Blocked,
    /// It waits until somebody repeats it.
    Held,
    /// It has failed for good, and waits until somebody repeats or deletes it.
    Failed,
}

impl JobState {
    /// All states.
    pub const ALL: &[Self] = &[
        Self::Due,
        Self::Running,
        Self::Scheduled,
        Self::Retrying,
        Self::Blocked,
        Self::Held,
        Self::Failed,
    ];

    /// Its name in lower case.
    pub fn as_str(self) -> &'static str {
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
        found.ok_or_else(|| format!("write one of {}", names()))
    }
}

/// A change that an operator makes.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum Change {
    /// Makes a job due now, and ends a hold. One that has failed for good gets all its attempts
    /// again. Of a job that runs, it only ends a hold.
    Repeat,
    /// Lets no further attempt begin until the job is repeated. One that runs goes on.
    Hold,
    /// Deletes a job, unless it runs.
    Delete,
}

/// The number of jobs of one method in one state.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct JobCount {
    /// Such as `Mail.send`.
    pub method: String,
    /// Their state.
    pub state: JobState,
    /// Their number.
    pub jobs: u64,
    /// For how many milliseconds the first of them has been due; 0 if it is not.
    pub late_ms: u64,
}

/// Which jobs are listed. By default, the first 100.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct JobFilter {
    /// Only those in this state.
    pub state: Option<JobState>,
    /// Only those of this method, such as `Mail.send`.
    pub method: Option<String>,
    /// Only those with this key.
    pub key: Option<String>,
    /// Only those with a greater id, for the next page.
    pub after: JobId,
    /// So many at most. More than [`MAX_ROWS`] are cut to that.
    pub limit: u32,
}

impl Default for JobFilter {
    fn default() -> Self {
        Self { state: None, method: None, key: None, after: 0, limit: 100 }
    }
}

/// A job. Times are milliseconds since 1970, by the clock of the database.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Job {
    /// Its id.
    pub id: JobId,
    /// Such as `Mail.send`.
    pub method: String,
    /// Its state.
    pub state: JobState,
    /// `high`, `normal` or `low`.
    pub priority: String,
    /// Its key, if it has one.
    pub key: Option<String>,
    /// The name of a recurring job.
    pub name: Option<String>,
    /// The period of a recurring job, in milliseconds.
    pub period_ms: Option<i64>,
    /// The attempts that have begun.
    pub attempts: i32,
    /// After so many it has failed for good.
    pub max_attempts: i32,
    /// When it was added.
    pub added_ms: i64,
    /// When it is due. For a job that runs, when its lease ends.
    pub due_ms: i64,
    /// The node that took it last.
    pub runner: Option<String>,
    /// The error of its last attempt.
    pub error: Option<String>,
}

/// All that is told of a job.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct JobDetails {
    /// What lists show.
    pub job: Job,
    /// Its arguments as text for people, cut to 1 KiB.
    pub arguments: String,
    /// The keys of its headers. Values are not told, since they may be credentials.
    pub headers: Vec<String>,
    /// The id of the trace in which it was added.
    pub trace: Option<String>,
    /// The ends of its last 20 attempts, the newest first.
    pub log: Vec<LogEntry>,
}

/// The end of an attempt.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct LogEntry {
    /// When it was noted, in milliseconds since 1970.
    pub at_ms: i64,
    /// The number of the attempt. One that was refused leaves its number to the next.
    pub attempt: i32,
    /// The node that made the call.
    pub runner: String,
    /// `failed`: the method returned an error or panicked. `unknown`: it may have run. `refused`: it
    /// did not run. `lost`: the runner stored no end. `done`: a recurring job has run.
    pub outcome: String,
    /// The error; empty after `done`.
    pub error: String,
}
