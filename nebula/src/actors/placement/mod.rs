//! The I/O by which actors move between the holders of their service's lease.
//!
//! [`handoff`] waits until a key may be activated, and [`reactivation`] activates a key that has
//! moved. [`exchange`] has the messages of both. The decisions are in `logic/placement.rs`.

pub(crate) mod exchange;
pub(super) mod handoff;
pub(super) mod reactivation;
