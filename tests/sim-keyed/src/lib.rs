//! Deterministic simulation of keyed services.
//!
//! This crate compiles their logic on its own, so that it can be optimised without the rest of
//! nebula.

#![cfg(test)]

#[allow(dead_code, unreachable_pub, reason = "only real nodes report on their actors")]
#[path = "../../../nebula/src/keyed/logic/mod.rs"]
mod logic;
mod simulation;
