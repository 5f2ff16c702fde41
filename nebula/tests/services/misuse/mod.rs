//! Misuse of services: operations in arbitrary order, broken plugins, cancelled operations,
//! concurrent operations, and operations on nodes that are leaving. The tests use virtual time and
//! an in-memory network.

mod callers;
mod faulty_plugins;
mod hooks;
mod model;
mod restarts;
mod sequences;
mod start_and_stop;
