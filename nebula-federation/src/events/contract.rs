//! The services through which bridges exchange events and checkpoints.

use std::time::Duration;

use futures_util::Stream;
use nebula::bridging::EventCursor;
use nebula::pubsub::OpaqueEvent;
use nebula::{Context, api, service};
use serde::{Deserialize, Serialize};

use super::checkpoint::{Checkpoint, CheckpointUpdate};
use super::log::{LogOffset, Page};

/// Name prefix of the [`EventFeed`] of an exported event.
pub(super) const FEED_PREFIX: &str = "nebula.events.";
/// The header by which a reader accepts keys that are annotated with their CBOR form.
pub(super) const ANNOTATED_KEYS_HEADER: &str = "nebula-annotated-keys";

/// The event name, if `service` is the feed of an exported event.
pub(crate) fn event_name<'v>(service: &'v str, _cluster: &str) -> Option<&'v str> {
    service.strip_prefix(FEED_PREFIX)
}

/// The log of one exported event, in the outer realm. Bridges of 0.1.0 have only `follow`.
#[service(global, name = "nebula.events")]
pub(super) trait EventFeed {
    /// Streams the events that the cluster's nodes publish from now on.
    #[api(idempotent)]
    async fn follow(&self, cx: &Context) -> Result<impl Stream<Item = OpaqueEvent>, String>;

    /// Returns what the log has, and where the caller's cluster has read to. `ago` selects the
    /// [baseline](FeedState::baseline).
    #[api(idempotent, timeout = "5s")]
    async fn load(&self, cx: &Context, ago: Option<Duration>) -> Result<FeedState, String>;

    /// Stores the checkpoint of the caller's cluster. Returns `false` if a full update is needed.
    #[api(idempotent, timeout = "5s")]
    async fn store(&self, cx: &Context, update: CheckpointUpdate) -> Result<bool, String>;

    /// Stores the checkpoint, and returns the losses before `position` and the offset to fetch
    /// from. With `all_retained`, it also returns retained events that are before `position`.
    #[api(idempotent, timeout = "2m")]
    async fn seek(
        &self,
        cx: &Context,
        checkpoint: Checkpoint,
        position: EventCursor,
        all_retained: bool,
    ) -> Result<Page, String>;

    /// Long-polls the entries from an offset. Returns `None` if they were evicted.
    #[api(idempotent, timeout = "2m")]
    async fn fetch(
        &self,
        cx: &Context,
        epoch: u64,
        from: LogOffset,
    ) -> Result<Option<Page>, String>;
}

/// The reply of [`EventFeed::load`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct FeedState {
    pub(super) checkpoint: Option<Checkpoint>,
    /// The epoch of the last reader of this log in the caller's cluster, and what it was sent.
    pub(super) sent: Option<(u64, EventCursor)>,
    /// The start of the log.
    pub(super) first: EventCursor,
    /// The end of the log.
    pub(super) end: EventCursor,
    /// The end of the log as of the requested time.
    pub(super) baseline: EventCursor,
}

/// Served in the inner cluster by each bridge that imports events.
#[service(global, name = "nebula.importer")]
pub(super) trait Importer {
    /// Stops reading an event from a cluster. Returns this bridge's reader id and its checkpoint.
    #[api(idempotent, timeout = "3s")]
    async fn release(&self, event: String, cluster: String) -> (u64, Option<Checkpoint>);

    /// Stores the checkpoint of the bridge that reads. Returns `false` if a full update is needed.
    #[api(idempotent, timeout = "5s")]
    async fn store(&self, event: String, cluster: String, update: CheckpointUpdate) -> bool;

    /// Stores another bridge's copy of a checkpoint, which expires there after `ttl`.
    #[api(idempotent, timeout = "5s")]
    async fn adopt(&self, event: String, cluster: String, checkpoint: Checkpoint, ttl: Duration);
}

#[cfg(test)]
mod tests {
    use nebula::codec::{Format, decode, encode};

    use super::*;

    #[test]
    fn page_and_checkpoint_keep_their_format() {
        // An event, a retained event and a position of run 7, and offset 5 of log 9.
        let page =
            b"\x03\x00\x07\x02\x01k\x01v\x00\x04\x01\x07\x01\x01k\x01v\x00\x03\x02\x07\x08\x09\x05";
        let decoded: Page = decode(page, Format::Postcard).unwrap();
        let ends = Vec::from_iter(decoded.items.iter().map(|item| item.position_after()));
        assert_eq!((ends, decoded.next.index), (vec![(7, 3), (7, 2), (7, 8)], 5));
        assert_eq!(encode(&decoded, Format::Postcard).unwrap(), page[..]);

        let update = b"\x01\x07\x05\x01\x07\x06\x01\x03\x09\x00\x01";
        let decoded: CheckpointUpdate = decode(update, Format::Postcard).unwrap();
        let Checkpoint { delivered, published, reader, .. } = &decoded.checkpoint;
        assert_eq!((delivered.get(7), published.get(7), reader.epoch), (Some(5), Some(6), 3));
        assert_eq!(encode(&decoded, Format::Postcard).unwrap(), update[..]);
    }
}
