//! What became of an event: its acknowledgement or its loss.
//!
//! Guarantee: an event leaves a queue with exactly one outcome (`logic/ledger.rs`). A waiting
//! publisher learns it from its receipt, and a subscription finds a `Missed` in the place of lost
//! events. `metrics.rs` counts the losses, also for `nebula work` and `nebula doctor`.

pub(crate) mod logic;
pub(crate) mod metrics;
pub(crate) mod missed;
