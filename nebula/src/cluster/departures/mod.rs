//! Keeps the table of departures current, replicated and on disk.
//!
//! Majorities depend on this table, because a lost member still counts towards the total. The
//! table itself is in `logic/departures.rs`.

mod file;
pub(super) mod namesakes;
pub(crate) mod recorder;
mod sync;
