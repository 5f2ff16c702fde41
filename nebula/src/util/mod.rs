//! Small helpers for all modules.

pub(crate) mod fnv;
pub(crate) mod not_a_future;
pub(crate) mod panics;
pub(crate) mod wait;
