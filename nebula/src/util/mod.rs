//! Small helpers for all modules.

pub(crate) mod fnv;
pub(crate) mod panics;
pub(crate) mod wait;
