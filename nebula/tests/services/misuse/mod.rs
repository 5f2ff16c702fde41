//! Misuse of services: operations in any order, with broken plugins, cancelled midway, two running
//! concurrently, and on nodes that are leaving. The tests use virtual time and an in-memory
//! network.

mod callers;
mod faulty_plugins;
mod hooks;
mod model;
mod restarts;
mod sequences;
mod start_and_stop;
