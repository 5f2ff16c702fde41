//! The workers of queue groups, which handle and acknowledge events.
//!
//! Guarantee: a worker runs at most its `concurrency` of handlers, and only a handler's own return
//! acknowledges its event.

mod slots;
pub(crate) mod worker;
