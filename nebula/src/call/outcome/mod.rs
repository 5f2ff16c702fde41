//! What the end of an attempt or a call means for retries, statistics and statuses.

pub(crate) mod counters;
pub(crate) mod failed;
pub(crate) mod statistics;
mod status;
