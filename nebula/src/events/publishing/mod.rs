//! Sends the events of this node to the subscribing nodes.
//!
//! Guarantee: each node gets a publisher's events in order. A batch is retransmitted until it is
//! acknowledged, and the next batch reports the events that a full queue has dropped.
//!
//! `publish.rs` encodes an event, and hands it to its topic. `receivers.rs` opens and closes queues
//! as the directory changes, and one task per queue sends the batches (`sender.rs`).

pub(crate) mod logic;
pub(crate) mod publish;
pub(crate) mod receivers;
pub(crate) mod sender;
pub(crate) mod service;
pub(crate) mod span;
