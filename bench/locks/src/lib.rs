//! Benchmark of locks: what taking one costs, how soon others have it after a failure, and etcd in the same run.
//!
//! The main process starts [servers] and [clients](client) as processes of their own, and sends them [`orders`](harness::orders).
//! All connections are on the loopback interface, and all files in temporary directories.

pub mod client;
pub mod disk;
pub mod figures;
pub mod servers;
pub mod steps;
pub mod voter;
