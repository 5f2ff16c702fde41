//! The replicated lock table, and what a voter tracks beside it.

pub(crate) mod runs;
pub(crate) mod session_times;
pub(crate) mod table;
pub(crate) mod waiters;
