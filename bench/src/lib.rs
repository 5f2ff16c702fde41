//! Benchmarks: the cost of a call, compared with a raw QUIC echo and other RPC libraries, in the
//! same run.
//!
//! The program runs in three [`roles`](role): the main process starts servers and clients,
//! interleaves the clients' measurements, and writes the results. `bench/README.md` explains how to
//! read the results.

pub mod all;
pub mod bridges;
pub mod cluster;
pub mod compare;
pub mod grow;
pub mod instructions;
pub mod keyed;
pub mod load;
pub mod local;
pub mod micro;
pub mod overload;
pub mod peers;
pub mod process;
pub mod profile;
pub mod report;
pub mod role;
pub mod sample;
pub mod sizes;
pub mod views;
