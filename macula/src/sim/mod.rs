//! Deterministic simulation of a cluster, on one thread and in virtual time. It runs this crate's
//! state machines on a network with fault injection.
//!
//! One seed determines the whole run, bit for bit. A scenario first injects faults and then removes
//! them. It fails if the cluster does not recover, or if an invariant is ever violated. A failure
//! prints the command that reproduces it. `SEED` selects one seed, and `SIM_SEEDS` sets the number
//! of seeds. By default a few seeds run, taking seconds. Measurements and long runs are
//! `#[ignore]`d tests: run them with `.ci/run test-sim`.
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
