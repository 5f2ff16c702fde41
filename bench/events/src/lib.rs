//! Benchmark of publish and subscribe: nebula, NATS and zenoh in the same run.
//!
//! The main process starts one publisher process and one or four subscriber processes for each turn
//! of a candidate, sends them [`orders`](harness::orders), and prints the medians of all turns. All connections are
//! on the loopback interface.

pub mod candidates;
pub mod compare;
pub mod group;
pub mod payload;
pub mod publisher;
pub mod report;
pub mod round_trips;
pub mod sample;
pub mod subscriber;
pub mod turn;
pub mod versions;
pub mod workload;
