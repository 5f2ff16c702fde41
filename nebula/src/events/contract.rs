//! The services through which nodes exchange events. They are ordinary nebula services.
//!
//! Publishers push events: in batches to each subscribing node (`EventReceiver`), and one by one to
//! the workers of a queue group (`EventWorker`). Subscribers call `EventSource` to set their key
//! filter and to fetch retained events. Publishers call each other's `EventRetainer`.
//!
//! - A *run* is a random id that a publisher gets at each start. Sequence numbers count within it.
//! - A *session* is the ordered sequence of batches from one publisher to one subscribing node.
//! - A *retained* event is the last event of its key, which a publisher keeps for new subscribers.
//! - A *claim* tells another publisher the time of a key's newest event.
//! - An *imported* event is one that a bridge republishes from another cluster.

use std::time::Duration;

use bytes::Bytes;
use macula_macros::{api, service};
use serde::{Deserialize, Serialize};

use super::retained::logic::claims::Claim;
use super::wire::batch::BatchHeader;
use super::wire::event_set::EventSet;
use super::wire::interest::{FilterUpdate, Interest};
use crate::contract::context::Context;

/// Receives events. Served by each node with subscribers, under the event name.
#[service(global, name = "nebula.subscriber")]
pub(crate) trait EventReceiver {
    /// Delivers a batch of events to the subscribers' buffers. Also returns the sequence numbers,
    /// from `confirmed` on, of the events that the node could not decode. Safe to retry: see
    /// [`sequence`](super::subscribing::logic::sequence).
    #[api(idempotent, timeout = "10s")]
    async fn deliver(
        &self,
        cx: &Context,
        head: BatchHeader,
        events: Bytes,
        confirmed: u64,
    ) -> (BatchReply, Vec<u64>);

    /// For how many milliseconds the node has been subscribed without a session of the caller's
    /// `run`.
    #[api(idempotent, timeout = "10s")]
    async fn subscribed_for(&self, cx: &Context, run: u64) -> Option<u64>;
}

/// The reply to a batch.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum BatchReply {
    /// The batch was received. Carries the next expected sequence number.
    Next(u64),
    /// The session is unknown, or the events have a different type. The sender must reopen the
    /// session.
    Reopen,
}

/// Served by each node that publishes events.
#[service(global, name = "nebula.publisher")]
pub(crate) trait EventSource {
    /// Updates the caller's filter for an event type. Returns `false` if this node does not publish
    /// the type.
    #[api(idempotent, timeout = "5s")]
    async fn subscribe(&self, cx: &Context, event: String, update: FilterUpdate) -> bool;

    /// Returns the retained event of each requested key (`None` for all keys).
    #[api(idempotent, timeout = "5s")]
    async fn last_events(
        &self,
        cx: &Context,
        event: String,
        wanted: Option<Vec<Interest>>,
    ) -> Option<KeptEvents>;

    /// Returns once the feed with this id has this node's retained events, and will get its next
    /// events.
    #[api(idempotent, timeout = "5s")]
    async fn open_feed(&self, id: u64);

    /// How many events of the last `millis` the caller's key filter may have withheld. It is not
    /// `idempotent`, because a retry needs a new age.
    #[api(timeout = "5s")]
    async fn count_filtered(&self, cx: &Context, event: String, millis: u64) -> u64;
}

/// Served by each publisher of a type with `keep_last`, under a name derived from that type.
#[service(global, name = "nebula.retained")]
pub(crate) trait EventRetainer {
    /// Invalidates the retained events that are older than these [claims](super::retained::logic::claims).
    /// Returns for each claim whether this node retains an equal event, which it keeps.
    #[api(idempotent, timeout = "5s")]
    async fn claim(&self, cx: &Context, claims: Vec<Claim>) -> Vec<bool>;
}

/// A node's retained events.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct KeptEvents {
    /// The publisher's run, to which `next` belongs.
    pub(crate) run: u64,
    /// The sequence number of the next event.
    pub(crate) next: u64,
    /// Encoded as [`frames`](super::wire::frames).
    pub(crate) events: Bytes,
    /// How many of the requested keys were evicted because the node published too many.
    pub(crate) forgotten: u64,
}

/// Handles the events of a queue group. Served by each worker, under the event and group names.
#[service(global, name = "nebula.worker", policy = "round_robin")]
pub(crate) trait EventWorker {
    /// Handles an event that is encoded with field names. The publisher sets the timeout.
    #[api]
    async fn handle(&self, cx: &Context, event: Bytes) -> HandleReply;

    /// Waits for a free slot, and reserves it briefly for the caller's next event. Returns `false`
    /// if the worker stays busy.
    #[api(idempotent, timeout = "5s")]
    async fn reserve(&self, cx: &Context) -> bool;

    /// Returns the imported events of these runs that the worker has accepted, those that it no
    /// longer remembers, and whether their type is idempotent.
    #[api(idempotent, timeout = "2s")]
    async fn accepted(&self, runs: Vec<u64>) -> (EventSet, EventSet, bool);
}

/// What a worker did with an event.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum HandleReply {
    /// The event was handled.
    Done,
    /// The handler ran and returned this error.
    Failed(String),
    /// Not handled: the worker is busy.
    Busy,
    /// Not handled: the worker's program has a different type for the event.
    Unreadable(String),
}

/// How long a publisher waits before it asks a receiver again whose policy has denied its events.
pub(crate) const DENIED_RETRY_DELAY: Duration = Duration::from_secs(1);
