//! The rules of keyed services, in simulated time.
//!
//! It compiles their logic by itself, so that it can be optimised without the rest of nebula.

#![cfg(test)]

#[allow(dead_code, unreachable_pub, reason = "only nodes report on their objects")]
#[path = "../../../nebula/src/keyed/logic/mod.rs"]
mod logic;
mod simulation;
