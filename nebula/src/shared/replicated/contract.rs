//! The service through which nodes exchange their changes. It is an ordinary service of nebula.

use bytes::Bytes;
use nebula::{Context, api, service};
use serde::{Deserialize, Serialize};

use super::exchange::{Answer, Message};
use super::versions::Seen;

/// Its name, which the directory lists for each node that takes part.
pub(super) const SERVICE: &str = "nebula.replica";

/// Served by each node that uses a counter, a register, a set or a map.
#[service(global, name = "nebula.replica")]
pub(super) trait ReplicaExchange {
    /// Takes changes of the caller, or compares what both have seen. It may be repeated.
    #[api(idempotent, timeout = "10s")]
    async fn exchange(&self, cx: &Context, message: Message) -> Answer;

    /// All that this node has seen after `since`, or the first piece of it.
    #[api(idempotent, timeout = "10s")]
    async fn fetch(&self, cx: &Context, since: Seen) -> FirstPiece;

    /// The piece that begins at this position. `None` if the caller has begun to fetch something else, or has
    /// waited for too long.
    #[api(idempotent, timeout = "10s")]
    async fn fetch_more(&self, cx: &Context, transfer: u64, position: u64) -> Option<Bytes>;
}

/// The first piece of a [`Delta`](super::delta::Delta), encoded with names.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct FirstPiece {
    /// Whether this node has fetched what others had when it started.
    pub(super) is_synced: bool,
    /// A number for [`fetch_more`](ReplicaExchange::fetch_more).
    pub(super) transfer: u64,
    /// The length of all pieces together; 0 if there is nothing new.
    pub(super) length: u64,
    pub(super) bytes: Bytes,
}
