//! Simulation of events during restarts.

mod restart_simulation;
