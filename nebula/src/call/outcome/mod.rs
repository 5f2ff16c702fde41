//! What the end of an attempt or a call means for retries, statistics and statuses.
//!
//! [`failed`] turns a failure into a log entry, a retry hint and an error. [`statistics`] and
//! [`counters`] record it, and [`status`] maps the error to a status.

pub(crate) mod counters;
pub(crate) mod failed;
pub(crate) mod status;
