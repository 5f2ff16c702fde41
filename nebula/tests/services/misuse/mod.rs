//! Wrong use of services: operations in any order, with broken plugins, cancelled half-way, two at
//! once, and on nodes that leave. The tests use virtual time and an in-memory network.

mod callers;
mod faulty_plugins;
mod hooks;
mod model;
mod restarts;
mod sequences;
mod start_and_stop;
