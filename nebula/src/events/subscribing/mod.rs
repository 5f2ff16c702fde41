//! Receives events, and buffers them for the subscriptions of this node.
//!
//! Guarantee: a subscription gets each event at most once, in its publisher's order, and a `Missed`
//! at the position of a gap.
//!
//! `register.rs` starts a subscription, `announce.rs` tells the publishers its keys, and
//! `receiver.rs` orders and delivers their batches.

pub(crate) mod announce;
pub(crate) mod gaps;
pub(crate) mod logic;
pub(crate) mod receiver;
pub(crate) mod register;
mod seed;
pub(crate) mod subscribe;
pub(crate) mod subscription;
