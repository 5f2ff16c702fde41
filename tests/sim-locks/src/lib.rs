//! The rules of the sessions of locks, in simulated time.
//!
//! It compiles the table and the times of `nebula-voter` by themselves: optimised, they run a hundred thousand schedules
//! in a minute, while the agreement beside them would take as long to optimise.

#[allow(dead_code, reason = "only the simulation uses it")]
#[path = "../../../nebula-voter/src/runs.rs"]
pub mod runs;
#[allow(dead_code, reason = "only the simulation uses it")]
#[path = "../../../nebula-voter/src/session_times.rs"]
pub mod session_times;
#[cfg(test)]
mod simulation;
#[allow(dead_code, reason = "only the voters ask who holds a lock")]
#[path = "../../../nebula-voter/src/table.rs"]
pub mod table;
