//! Benchmark of streams: nebula, raw quinn, tonic and irpc in the same run.
//!
//! The main process starts one [server] and one [client] process for each turn of a candidate,
//! sends the client [`orders`](harness::orders), and prints the medians of all turns. All connections are on the
//! loopback interface.

pub mod candidates;
pub mod client;
pub mod compare;
pub mod pair;
pub mod report;
pub mod server;
pub mod workloads;
