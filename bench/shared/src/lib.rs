//! Benchmark of shared state: what a change, a newcomer and an idle node cost, and Redis in the same run.
//!
//! The main process starts other processes, each with one node, and sends them [`orders`](harness::orders). All connections
//! are on the loopback interface. Only idle nodes are measured on a network in memory.

pub mod cluster;
pub mod figures;
pub mod node;
pub mod redis;
pub mod steps;
