//! Locks, singletons and periodic jobs, on leases from the Raft voters.
//!
//! The public path is [`crate::lock`], which documents the guarantees.

// Control flow: `acquire.rs` requests locks in the node's single session (`session.rs`), `lease.rs`
// tracks its expiry, and `voters.rs` finds the leader. Singletons and periodic jobs build on locks.

mod acquire;
mod clock;
#[doc(hidden)]
pub mod contract;
mod error;
mod holder;
mod jobs;
mod last_run;
#[doc(hidden)]
pub mod lease;
mod limits;
mod node;
mod session;
mod shutdown;
pub(crate) mod singleton;
mod standby;
mod voters;
pub(crate) mod yielding;

pub use acquire::Acquire;
#[cfg(feature = "actors")]
pub(crate) use acquire::{has_session, lock_shard};
pub use error::{LockError, LockLost};
pub use holder::{FencingToken, HeldLock, Leader, LeaderWatch, Lock};
pub use jobs::RecurringJob;
