//! Locks, singletons and periodic jobs, on leases from the Raft voters.
//!
//! The public path is [`crate::lock`], which documents the guarantees.

// Control flow: `acquire.rs` requests locks in the node's single `session`, which tracks its lease
// and finds the Raft leader. Singletons and `periodic` jobs build on locks.

mod acquire;
mod arbiter;
pub(crate) mod contract;
mod error;
mod holder;
mod node;
mod periodic;
mod session;
mod shutdown;
pub(crate) mod singleton;
pub(crate) mod yielding;

pub use acquire::Acquire;
pub use error::{LockError, LockLost};
pub use holder::{FencingToken, HeldLock, Leader, LeaderWatch, Lock};
pub use periodic::RecurringJob;
