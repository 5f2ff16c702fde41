//! The workers of queue groups, which handle and acknowledge events.
//!
//! Guarantee: a worker runs at most its `concurrency` of handlers. Its reply is the event's
//! acknowledgement.

mod slots;
pub(crate) mod worker;
