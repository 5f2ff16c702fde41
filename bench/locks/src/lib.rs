//! Lock benchmark: acquisition cost and failover time, with etcd in the same run.
//!
//! The main process starts [servers] and [clients](client) as separate processes, and sends them
//! commands ([`orders`](harness::orders)). All connections use the loopback interface, and all
//! files are in temporary directories.

pub mod client;
pub mod disk;
pub mod figures;
pub mod servers;
pub mod steps;
pub mod voter;
