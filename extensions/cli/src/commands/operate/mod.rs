//! Commands that change nodes, voters and jobs, or hold a lock.

pub(crate) mod drain;
pub(crate) mod jobs;
pub(crate) mod lock;
pub(crate) mod voters;
