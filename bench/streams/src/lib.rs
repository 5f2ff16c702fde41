//! Streaming benchmark: nebula, raw quinn, tonic and irpc in the same run.
//!
//! A round (`turn` in the code) is one measurement of one system under test (a candidate). For each
//! round, the main process starts one [server] and one [client] process, and sends the client
//! commands ([`orders`](harness::orders)). It prints the medians over all rounds. All connections
//! use the loopback interface.

pub mod candidates;
pub mod client;
pub mod compare;
pub mod pair;
pub mod report;
pub mod server;
pub mod workloads;
