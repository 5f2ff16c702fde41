//! Events by name, for a program that does not have their types.
//!
//! A bridge moves them undecoded with [`OpaqueEvents`], and a gateway reads them as JSON from an
//! [`event_feed`].

pub use crate::events::imports::logic::opaque_event::{OpaqueBatch, OpaqueEvent};
pub use crate::events::imports::opaque::{ObserverGuard, OpaqueEvents};
pub use crate::events::imports::republish::{GroupBacklog, WorkerReplies};
#[cfg(feature = "json")]
pub use crate::events::tools::feed::FeedItem;
#[cfg(feature = "json")]
pub use crate::events::tools::gateway_feed::{EventFeed, event_feed};
pub use crate::events::topic::logic::outbox::Delivery;
pub use crate::events::wire::cursor::EventCursor;
pub use crate::events::wire::event_set::EventSet;
