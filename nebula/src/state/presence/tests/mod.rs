//! Simulation of presence.

mod simulation;
