//! Pub/sub: typed events, queue groups and retained events.
//!
//! The public path is [`crate::pubsub`], which documents the guarantees.

// Each folder is a role, and its header gives its guarantee. An event passes through `publishing/`,
// `topic/` and `subscribing/`, or through `groups/` and `workers/`, and ends in `outcomes/`.
// `docs/internals/architecture.md` lists which part may import which.

mod contract;
mod error;
pub(crate) mod event;
pub(crate) mod feature;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod groups;
pub(crate) mod imports;
pub(crate) mod leaves;
mod node;
mod outcomes;
pub(crate) mod publishing;
#[cfg(feature = "json")]
mod raw;
#[cfg(feature = "fleets")]
pub(crate) mod relay;
mod retained;
mod shutdown;
mod subscribing;
#[cfg(test)]
mod tests;
pub(crate) mod tools;
pub(crate) mod topic;
pub(crate) mod wire;
mod workers;

pub use crate::node::support::key::IntoKey;
pub use error::{NotReceived, PublishError, SameName, SubscribeError};
pub use event::{Event, EventInfo, KeyedEvent, NoKey, TextKey};
pub use outcomes::missed::{Missed, MissedReason};
pub use publishing::publish::{Publish, Publishing};
#[cfg(feature = "json")]
pub use raw::RawEvent;
pub use subscribing::subscribe::{AllKeys, SomeKeys, Subscribe};
pub use subscribing::subscription::{Received, Subscription};
pub use topic::logic::outbox::Published;
pub use wire::keys::{BadPattern, Pattern};
pub use workers::worker::{JoinGroup, StartWorker, WorkerResult};
