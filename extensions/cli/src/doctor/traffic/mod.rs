//! Checks of calls, jobs and other work.

pub(crate) mod calls;
pub(crate) mod changes;
pub(crate) mod cycles;
pub(crate) mod jobs;
mod outliers;
pub(crate) mod slots;
pub(crate) mod symptoms;
mod timeouts;
mod work;
