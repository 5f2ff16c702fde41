//! A deterministic simulation of callers and servers on one thread, in virtual time. It tests load
//! balancing and retries.
//!
//! It uses the real state machines: policies, outlier detection, the retry rule and its budget, the
//! hedge delay, the multicast strategies, and each server's admission gate. A run is determined by
//! its seed, bit for bit. A scenario injects faults into its servers and then removes them. The
//! invariants (`invariants`) are checked after each event, and the results that callers receive are
//! compared with what the servers ran. A failure prints the command that reproduces it. The
//! environment variable `SEED` selects one seed, and `SIM_SEEDS` the number of seeds; the default
//! is a few, which take seconds.
//!
//! Limits: messages between two nodes arrive in order, with a constant latency. An unresponsive
//! peer is detected after half a second, as in links, and pinged once a second. All callers know
//! all servers at all times, since membership is tested separately.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod call;
mod caller;
mod calling;
mod cluster;
mod fanout;
mod figures;
mod invariants;
mod leases;
mod scenarios;
mod seeds;
mod server;
mod serving;
mod unicast;
mod world;
