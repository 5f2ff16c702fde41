//! Pub/sub benchmark: nebula, NATS and zenoh in the same run.
//!
//! A round (`turn` in the code) is one measurement of one system under test (a candidate). For each
//! round, the main process starts one publisher process and one or four subscriber processes, and
//! sends them commands ([`orders`](harness::orders)). It prints the medians over all rounds. All
//! connections use the loopback interface.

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
