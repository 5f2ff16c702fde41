//! The public form of the statistics and samples of work.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// What a unit of work is, and how it is named.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "snake_case")]
pub enum WorkKind {
    /// A unary call, such as `Users.find`.
    #[default]
    Call,
    /// A call that takes or returns a stream, until the stream ends.
    Stream,
    /// A unary call of a keyed service, or a timer of its actors: `Cart (timers)`.
    Actor,
    /// An attempt of a background job on its runner, named after its method.
    Job,
    /// A run of a [periodic job](crate::Node::every).
    Periodic,
    /// An event for the subscriptions to `Sold`, or for the queue group `Sold@billing`.
    Event,
    /// A request to the gateway until its response begins, such as `POST /Users/find`.
    Http,
    /// A multicast call as a whole, on its caller, even if nothing was sent. It is named after its
    /// method, and recorded when its result is decided.
    Multicast,
    /// The hold of a [lock](crate::Node::lock), whose waiters on the node are its backlog. A word of
    /// the lock's name that has a digit becomes `*`, as in `order-*`. A node records the first 128
    /// such names, and no locks of singletons or periodic jobs. A hold whose lease expires is an error.
    ///
    /// A leader holds its lock indefinitely, so the ages of holds and waiters are zero until the node
    /// has finished ten holds, most within 15 s. Before that, only waiting handlers have an age. For
    /// the same reason, `since_success` is `None`, so that a long hold never counts as stopped work.
    Lock,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl WorkKind {
    /// The name in JSON, metrics and spans.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Call => "call",
            Self::Stream => "stream",
            Self::Actor => "actor",
            Self::Job => "job",
            Self::Periodic => "periodic",
            Self::Event => "event",
            Self::Http => "http",
            Self::Multicast => "multicast",
            Self::Lock => "lock",
            Self::Other => "other",
        }
    }
}

/// The state of the work with one name on one node. Counts and the times of successes and failures
/// are updated every 5 s.
///
/// ```
/// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
/// for work in node.cluster().report(node.id()).await?.work {
///     println!("{}: {} failed, {:?}", work.name, work.recent.failed(), work.conditions());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct WorkReport {
    /// What the units are.
    pub kind: WorkKind,
    /// The name, in the form that the kind describes.
    pub name: String,
    /// The units that finished in the last 30 s.
    pub recent: WorkCounts,
    /// The 10 to 20 minutes before that, or the last 100 to 200 units of rare work. Times with many
    /// failures are left out. So are the first 15 minutes of a slowdown, of a surge of errors, and of
    /// a pause or surge in steady work.
    pub baseline: WorkCounts,
    /// The units since the last success. Empty if none has finished recently, or for a periodic
    /// job, within its period.
    pub streak: WorkCounts,
    /// The time since a unit succeeded or returned "not found".
    pub since_success: Option<Duration>,
    /// The time since a unit failed.
    pub since_failure: Option<Duration>,
    /// The running units.
    pub running: u32,
    /// The subset of `running` that has run for at least 10 s.
    pub long_running: u32,
    /// The age of the oldest running unit.
    pub oldest_running: Duration,
    /// The units that wait to start. Methods that share a queue each report all of it, and so does
    /// each runner of a job. The publishers hold the backlog of a queue group.
    pub backlog: u64,
    /// The backlog at the start of `recent`.
    pub previous_backlog: u64,
    /// The age of the oldest unit in the backlog. Zero for calls, except in actors' mailboxes. For a
    /// subscription, it is the time for which its buffer has not been read.
    pub oldest_waiting: Duration,
    /// Up to 16 services that enqueued these jobs, published these events, made these
    /// multicast calls or requested this lock in the last minute.
    /// `None` stands for code outside any handler.
    pub sources: Vec<Option<String>>,
    /// A few samples of unhealthy work: the latest failures, an error, the oldest running unit and
    /// a slow one. Under a policy, only administrators get them.
    pub examples: Vec<WorkSample>,
}

/// Finished units by outcome, and their durations. Each unit is in one count, unless its caller
/// cancelled it within its usual duration.
///
/// Of a method's errors, the first 32 in each second are classified. Further errors are counted in
/// the same proportions. A stream has the outcome of its first item that is an error.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct WorkCounts {
    /// The time that the counts cover.
    pub window: Duration,
    /// The part of that time in which units finished, in steps of 5 s.
    pub active: Duration,
    /// Units that returned no error.
    pub succeeded: u64,
    /// Errors with the [status](crate::Status) 404.
    pub not_found: u64,
    /// Errors with another status below 500.
    pub client_errors: u64,
    /// Other errors of a method whose type has no status, so that they may be routine.
    pub errors: u64,
    /// Calls that the node rejected, for example because of overload. They may have succeeded on
    /// another node.
    pub rejected: u64,
    /// Failed units by cause, such as `timeout`, `panicked`, or `internal` for a status from 500.
    /// A call whose typed arguments the node cannot decode fails with `undecodable`.
    /// A multicast call fails with `no_target`, `no_quorum`, `no_success` or `partial`.
    pub failures: BTreeMap<String, u64>,
    /// The median duration. Percentiles are accurate to 12.5 %, and capped at about two minutes.
    pub p50: Duration,
    /// The 75th percentile.
    pub p75: Duration,
    /// The 90th percentile.
    pub p90: Duration,
    /// The 99th percentile.
    pub p99: Duration,
}

impl WorkCounts {
    /// The sum of `failures`.
    pub fn failed(&self) -> u64 {
        self.failures.values().copied().fold(0, u64::saturating_add)
    }

    /// The sum of all counts except `rejected`.
    pub fn finished(&self) -> u64 {
        [self.succeeded, self.not_found, self.client_errors, self.errors]
            .into_iter()
            .fold(self.failed(), u64::saturating_add)
    }
}

/// One unit of work that was slow, did not succeed, is still running, or is part of a
/// [recorded trace](crate::call::TraceContext::recorded). It holds no arguments, replies or events.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct WorkSample {
    /// What the unit is.
    pub kind: WorkKind,
    /// Its name, as in a [`WorkReport`].
    pub name: String,
    /// 32 hexadecimal digits. A unit outside any trace has an id that no other unit shares.
    pub trace_id: String,
    /// The unit's span, if its trace is recorded or spans are enabled.
    pub span_id: Option<u64>,
    /// The span that caused the unit.
    pub parent_id: Option<u64>,
    /// The actor key, the job id or the lock name, truncated to 256 bytes.
    pub key: Option<String>,
    /// When the unit began to wait, by its node's clock.
    pub start: SystemTime,
    /// The time in a queue or mailbox.
    pub queued: Duration,
    /// The time after that.
    pub duration: Duration,
    /// `ok`, `running`, `cancelled`, `not_found`, `client_error`, `error`, `rejected`, or the cause
    /// of a [failure](WorkCounts::failures).
    pub outcome: String,
    /// Whether `outcome` is the cause of a failure.
    pub has_failed: bool,
    /// The error, truncated to 512 bytes.
    pub error: String,
}

pub(super) const RUNNING: &str = "running";

impl WorkSample {
    /// Whether the unit had not finished when the node replied.
    pub fn is_running(&self) -> bool {
        self.outcome == RUNNING
    }
}

/// The result of [`Diagnostics::samples`](crate::extend::diagnostics::Diagnostics::samples).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct WorkSamples {
    /// Up to 512 samples: the running units, and then the newest.
    pub samples: Vec<WorkSample>,
    /// Whether the node has more.
    pub is_truncated: bool,
    /// For a recorded trace, the spans between its units, each with its parent. They exist if
    /// spans are enabled.
    pub links: Vec<(u64, u64)>,
}
