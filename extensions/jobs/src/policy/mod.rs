//! The sans-I/O rules for fairness, schedules and retries, which the runner and both stores share.

pub(crate) mod flow;
pub(crate) mod isolation;
pub(crate) mod limits;
pub(crate) mod priority;
pub(crate) mod retry;
pub(crate) mod schedule;
pub(crate) mod settings;
