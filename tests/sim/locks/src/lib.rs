//! Deterministic simulation of lock sessions.
//!
//! This crate compiles the lease of a session, and the lock table and the timers of `nebula-voter`,
//! separately. With optimisations, they run a hundred thousand schedules in a minute. Compiling the
//! Raft code with optimisations would take another minute.

use nebula::extend::locks::LEASE_DURATION;

#[allow(dead_code, reason = "only the simulation uses it")]
#[path = "../../../../nebula/src/locks/session/lease.rs"]
pub mod lease;
#[allow(dead_code, reason = "only the simulation uses it")]
#[path = "../../../../extensions/voter/src/state_machine/runs.rs"]
pub mod runs;
#[allow(dead_code, reason = "only the simulation uses it")]
#[path = "../../../../extensions/voter/src/state_machine/session_times.rs"]
pub mod session_times;
#[cfg(test)]
mod simulation;
#[allow(dead_code, reason = "only real voters look up lock holders")]
#[path = "../../../../extensions/voter/src/state_machine/table.rs"]
pub mod table;
