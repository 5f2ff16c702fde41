//! Sends the events of this node to the subscribing nodes.
//!
//! Guarantee: each node gets a publisher's events in order. A batch is retransmitted until it is
//! acknowledged, and the next batch reports the events that a full queue has dropped.
//!
//! `publish.rs` hands an event to its topic, or to `pending.rs` if it has to wait. `receivers.rs`
//! opens and closes queues as the directory changes, and one task per queue sends the batches (`sender.rs`).

mod encode;
pub(crate) mod logic;
pub(crate) mod pending;
pub(crate) mod publish;
pub(crate) mod receivers;
pub(crate) mod sender;
pub(crate) mod service;
pub(crate) mod span;
