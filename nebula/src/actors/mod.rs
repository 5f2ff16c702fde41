//! Actors: one object for each key of a service.
//!
//! The public path is [`crate::keyed`], which documents the guarantees.

// Control flow:
//
// 1. The generated `key(..)` sets a header, and pins the call to the key's owner (`client.rs`).
// 2. On the server, `registry.rs` queues the call in the actor's mailbox (`logic/mailbox.rs`).
// 3. If the actor is not active, `activation.rs` spawns a task that waits until the lease gives the
//    key to this node (`placement/`, `logic/placement.rs`), and runs the loader.
// 4. `handler.rs` waits for exclusive access (`turn.rs`) and then for a slot, runs the method, and
//    moves it to a task if the caller leaves.
//
// `plugin.rs` starts the task of `upkeep.rs`, which follows the lease and deactivates actors. The
// core's `Sequencer` keeps the calls of a key in order, on both sides.

// Nearly all of this module is generic over the actor type, so that it generates no machine code in
// programs without keyed services.

mod activation;
pub(crate) mod client;
pub(crate) mod feature;
mod handler;
mod key;
pub(crate) mod logic;
pub(crate) mod node;
pub(crate) mod placement;
mod plugin;
pub(crate) mod registry;
pub(crate) mod report;
mod supervise;
mod timer;
pub(crate) mod turn;
mod upkeep;

pub use client::{NoKey, OneObject, WithKey};
pub use key::Key;
pub use logic::deactivation::LeaveReason;
pub use timer::{Timer, TimerMethod};

pub use crate::node::report::{ObjectReport, ObjectsReport};
