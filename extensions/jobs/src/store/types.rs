//! The arguments and results of the stores' operations.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::admin::{Job, LogEntry};
use crate::id::JobId;
use crate::policy::flow::Flow;
use crate::policy::priority::Priority;
use crate::policy::retry::{RetryHistory, Verdict};
use crate::policy::schedule::Schedule;

/// The SQLSTATE with which an insert reports a unique key that an open transaction holds.
pub(crate) const LOCK_NOT_AVAILABLE: &str = "55P03";
/// The most that a cancelled job keeps of its lease, for its runner to notice the cancellation.
pub(crate) const MAX_LEASE_AFTER_CANCEL: Duration = Duration::from_secs(15);
pub(crate) const CANCELLED_BY_OPERATOR: &str = "cancelled by an operator";

pub(crate) type TransactionId = i64;
/// Identifies one claim of a job. Only its holder can renew the lease or store a result.
pub(crate) type Token = i64;

/// A validated and encoded job.
#[derive(Clone)]
pub(crate) struct NewJob {
    /// The method, such as `Mail.send`.
    pub(crate) method: String,
    pub(crate) call: Vec<u8>,
    pub(crate) timeout: Duration,
    pub(crate) priority: Priority,
    pub(crate) max_attempts: u32,
    pub(crate) ordering_key: Option<String>,
    pub(crate) unique_key: Option<String>,
    pub(crate) unique_for: Duration,
    /// Whether the job replaces a waiting job with its unique key.
    pub(crate) is_debounced: bool,
    pub(crate) flow: Option<Flow>,
    pub(crate) at: Option<SystemTime>,
    pub(crate) after: Duration,
}

/// Each kind of insert has its own queue, and at most one statement in flight.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum InsertKind {
    /// The first try of small requests.
    Batch,
    /// One request of a batch that met a locked unique key, which may have been another request's.
    Isolated,
    /// One request whose unique key was locked.
    Retry,
    /// One request that is larger than a batch.
    Bulk,
}

#[derive(Clone, Copy)]
pub(crate) struct Inserted {
    pub(crate) id: JobId,
    /// False if the id is that of an earlier job with the same unique key.
    pub(crate) is_new: bool,
}

/// What runners can claim now or later.
pub(crate) struct QueueHeads {
    pub(crate) heads: Vec<Head>,
    /// Whether new jobs with ordering keys are not in `heads` yet.
    pub(crate) is_partial: bool,
}

/// The earliest job of one method and priority.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub(crate) method: Arc<str>,
    pub(crate) priority: Priority,
    /// The seconds until the job is due; negative if it is overdue.
    pub(crate) due_in: f64,
}

/// How many jobs of one method and priority to claim.
#[derive(Clone, Debug)]
pub(crate) struct Quota {
    pub(crate) method: Arc<str>,
    pub(crate) priority: Priority,
    pub(crate) max_jobs: usize,
    /// The maximum number of leases on the method's jobs, among those claimed with such a limit.
    pub(crate) cluster_limit: Option<usize>,
    /// Whether no node accepted most of the method's recent jobs.
    pub(crate) is_mostly_rejected: bool,
    /// How many of the jobs without a [`Flow`] may be retries.
    pub(crate) max_retries: Option<usize>,
}

pub(crate) struct Claim<'a> {
    pub(crate) quotas: &'a [Quota],
    /// The maximum size of the calls of each quota, which its first job may exceed.
    pub(crate) max_bytes_per_quota: usize,
    /// What is left of the runner's budget for [suspects](crate::policy::isolation).
    pub(crate) suspect_budget: u32,
    /// Each job's token is this random seed XOR the job id. Its last two bits decide whether other
    /// jobs overtake those that no node accepts: see `nebula_jobs_claim`.
    pub(crate) seed: i64,
    pub(crate) runner: &'a str,
    pub(crate) lease: Duration,
    pub(crate) initial_backoff: Duration,
}

pub(crate) struct ClaimedJob {
    /// The index in [`Claim::quotas`].
    pub(crate) quota_index: usize,
    pub(crate) id: JobId,
    pub(crate) token: Token,
    pub(crate) call: Vec<u8>,
    pub(crate) timeout: Duration,
    pub(crate) history: RetryHistory,
    pub(crate) has_ordering_key: bool,
    /// How long the job was overdue.
    pub(crate) overdue: Duration,
    /// The store's time of the claim.
    pub(crate) claimed_at: SystemTime,
    pub(crate) schedule: Option<Schedule>,
}

pub(crate) struct Renewal {
    pub(crate) id: JobId,
    pub(crate) token: Token,
    pub(crate) lease: Duration,
}

pub(crate) struct AttemptResult {
    pub(crate) id: JobId,
    pub(crate) token: Token,
    pub(crate) has_ordering_key: bool,
    /// The job is to be deleted.
    pub(crate) deletes_job: bool,
    pub(crate) error: String,
    pub(crate) verdict: Verdict,
    pub(crate) next_run: Option<SystemTime>,
}

/// A job with its encoded call and its attempt log.
pub(crate) type StoredJob = (Job, Vec<u8>, Vec<LogEntry>);
