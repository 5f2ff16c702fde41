//! Leases from an arbiter, on which actors, coherent caches and `resync` providers rely.
//!
//! [Leases](crate::guide::leases) states the guarantee, and how a node chooses its arbiter. A
//! program needs this module only to use [its own store](Arbiter).

// Control flow: a feature asks the node's `registry` for a `Lease`. That chooses the `arbiter`,
// serves the hidden service of `wire.rs`, and spawns the `driver`, which does the I/O for the state
// machine in `logic/`. The feature follows the lease's state, and checks its `Tenure` before each
// piece of work.

pub(crate) mod arbiter;
pub(crate) mod clock;
mod driver;
pub(crate) mod handle;
pub(crate) mod logic;
pub(crate) mod registry;
pub(crate) mod tenure;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

pub use arbiter::Arbiter;
