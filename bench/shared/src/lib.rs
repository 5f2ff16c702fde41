//! CRDT (shared state) benchmark: the cost of a change, a joining node and an idle node, with Redis
//! in the same run.
//!
//! The main process starts child processes with one node each, and sends them commands
//! ([`orders`](harness::orders)). All connections use the loopback interface. Only idle nodes are
//! measured on an in-memory network.

pub mod cluster;
pub mod figures;
pub mod node;
pub mod redis;
pub mod steps;
