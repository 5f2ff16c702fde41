//! A hub as the publisher of the events that leaves upload.
//!
//! Guarantee: an upload is confirmed only when the subscribers have its events, or the hub has
//! queued them (`uploads.rs`). A hub that stops forwards the queues of its groups (`backlog.rs`).

pub(crate) mod backlog;
pub(crate) mod service;
pub(crate) mod uploads;
