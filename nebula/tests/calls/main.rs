//! Calls between nodes: discovery, choice of targets, and failures.

mod discovery;
mod failures;
mod hedging;
mod io_thread;
mod large_cluster;
mod policies;
mod targets;
