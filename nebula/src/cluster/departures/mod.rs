//! Keeps the table of departures current, replicated and on disk.

pub(crate) mod sync;
mod file;
pub(crate) mod recorder;
