//! Sans-I/O call logic: no clocks, tasks or I/O.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(super) mod call_counters;
pub(super) mod call_terms;
pub(crate) mod service_table;
