//! Tells the caller of `add` what became of a job with a unique key.

use crate::id::JobId;

/// The result of [`AddJob::outcome`](crate::AddJob::outcome).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum AddOutcome {
    /// The job was stored with this id.
    Added(JobId),
    /// This earlier job has the unique key. With `debounce`, it has taken the new arguments.
    Duplicate(JobId),
    /// This earlier job has the unique key and has failed permanently, so **the call will not run**
    /// unless that job is retried with [`Change::Repeat`](crate::admin::Change::Repeat).
    DuplicateOfFailed(JobId),
}
