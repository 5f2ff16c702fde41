//! Deterministic simulation of lock sessions.
//!
//! This crate compiles the lock table and the timers of `nebula-voter` separately. With
//! optimisations, they run a hundred thousand schedules in a minute. Compiling the Raft code with
//! optimisations would take another minute.

#[allow(dead_code, reason = "only the simulation uses it")]
#[path = "../../../../extensions/voter/src/runs.rs"]
pub mod runs;
#[allow(dead_code, reason = "only the simulation uses it")]
#[path = "../../../../extensions/voter/src/session_times.rs"]
pub mod session_times;
#[cfg(test)]
mod simulation;
#[allow(dead_code, reason = "only real voters look up lock holders")]
#[path = "../../../../extensions/voter/src/table.rs"]
pub mod table;
