//! Job ids.

/// The id of a job within its queue.
pub type JobId = i64;
