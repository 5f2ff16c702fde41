//! The services through which nodes exchange events. They are ordinary services of nebula.

use bytes::Bytes;
use macula_macros::{api, service};
use serde::{Deserialize, Serialize};

use super::logic::interest::{FilterUpdate, Interest};
use super::logic::peer_queue::BatchHeader;
use crate::context::Context;

/// Served by each node with subscribers, under the name of the event.
#[service(global, name = "nebula.subscriber")]
pub(super) trait EventReceiver {
    /// Takes a batch of events into the buffers of the subscribers. It may be repeated: see
    /// [`sequence`](super::logic::sequence).
    #[api(idempotent, timeout = "10s")]
    async fn receive(&self, cx: &Context, head: BatchHeader, events: Bytes) -> BatchReply;
}

/// The reply to a batch.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) enum BatchReply {
    /// The batch was received. Carries the next expected sequence number.
    Next(u64),
    /// The session is unknown, or the events have a different type. The sender must reopen the
    /// session.
    Reopen,
}

/// Served by each node that publishes events.
#[service(global, name = "nebula.publisher")]
pub(super) trait EventSource {
    /// Sets which events of a type the caller gets. Returns `false` if this node does not publish the
    /// type.
    #[api(idempotent, timeout = "5s")]
    async fn subscribe(&self, cx: &Context, event: String, update: FilterUpdate) -> bool;

    /// The last event of each key that is wanted (`None` for all keys).
    #[api(idempotent, timeout = "5s")]
    async fn last_events(
        &self,
        cx: &Context,
        event: String,
        wanted: Option<Vec<Interest>>,
    ) -> Option<KeptEvents>;
}

/// The last events that a node published.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct KeptEvents {
    pub(super) run: u64,
    /// The sequence number of the next event.
    pub(super) next: u64,
    /// Encoded as [`frames`](super::logic::frames).
    pub(super) events: Bytes,
    /// How many of the requested keys were evicted because the node published too many. Nodes of
    /// release 0.1.0-beta omit this field.
    #[serde(default)]
    pub(super) forgotten: u64,
}

/// Served by each worker of a group, under the name of the event and the group.
#[service(global, name = "nebula.worker", policy = "round_robin")]
pub(super) trait EventWorker {
    /// Handles an event, encoded with names.
    #[api(timeout = "30s", max_extensions = 1000)]
    async fn handle(&self, cx: &Context, event: Bytes) -> HandleReply;

    /// The same for an event that may be handled twice.
    #[api(idempotent, timeout = "30s", max_extensions = 1000)]
    async fn handle_idempotent(&self, cx: &Context, event: Bytes) -> HandleReply;
}

/// What a worker did with an event.
///
/// The type name is part of the key of the methods that return it, so renaming it would break calls
/// from nodes of other releases.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) enum HandleReply {
    /// The event was handled.
    Done,
    /// The handler ran and returned this error.
    Failed(String),
    /// Not handled: the worker is busy.
    Busy,
    /// Not handled: the worker's program has a different type for the event.
    Unreadable(String),
}
