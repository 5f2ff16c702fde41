//! The types that only bridges need, which `crate::bridging` exports.

pub use super::imports::opaque::{ObserverGuard, OpaqueBatch};
pub use super::imports::republish::{GroupBacklog, WorkerReplies};
pub use super::topic::logic::outbox::Delivery;
pub use super::wire::cursor::EventCursor;
pub use super::wire::event_set::EventSet;
