//! Deterministic simulation of keyed services.
//!
//! This crate compiles the keyed-service logic separately, so that the logic can be built with
//! optimisations without the rest of nebula.

#![cfg(test)]

#[allow(dead_code, unreachable_pub, reason = "only real nodes report on their actors")]
#[path = "../../../../nebula/src/actors/logic/mod.rs"]
mod logic;
mod simulation;
