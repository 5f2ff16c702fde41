//! Simulates a cluster in one thread and in virtual time. It runs the state machines of this crate
//! on a network with faults.
//!
//! One seed determines the whole run, bit for bit. A scenario first causes faults and then ends
//! them. It fails if the cluster does not recover, or if an invariant is violated at any time. A
//! failure prints the command that repeats it. `SEED` selects one seed, and `SIM_SEEDS` sets the
//! number of seeds. By default a few run, for seconds. Measurements and long runs are `#[ignore]`d
//! tests: run them with `cargo test-sim`.
//!
//! Limits: sockets are not simulated. A connection is a dial of three messages that may fail. After
//! that, its datagrams may be lost, and its messages may be delayed.

mod directory;
mod invariants;
mod link;
mod membership;
mod seeds;
mod trace;
mod world;
