//! The types that only bridges need, which `crate::bridging` exports.

pub use super::imports::logic::opaque_event::OpaqueBatch;
pub use super::imports::opaque::ObserverGuard;
pub use super::imports::republish::{GroupBacklog, WorkerReplies};
pub use super::topic::logic::outbox::Delivery;
pub use super::wire::cursor::EventCursor;
pub use super::wire::event_set::EventSet;
