//! The services through which bridges exchange events and checkpoints.
//!
//! - `EventFeed`: a reader calls the exporting bridges of another cluster. It `load`s the state of
//!   their logs, `seek`s in one of them, and then `fetch`es page after page.
//! - `Exporter`: a new exporting bridge copies the logs of another one in its cluster.
//! - `Importer`: the importing bridges of a cluster hand over and replicate their checkpoints.
//!
//! The module `log` defines runs, offsets and cursors, and `checkpoint` defines epochs.

use std::time::Duration;

use nebula::extend::events::EventCursor;
use nebula::{Context, api, service};
use serde::{Deserialize, Serialize};

use super::checkpoint::{Checkpoint, CheckpointUpdate};
use super::log::{LogChunk, LogOffset, Page};

/// Name prefix of the [`EventFeed`] of an exported event.
pub(super) const FEED_PREFIX: &str = "nebula.events.";
/// The name of the [`Importer`] service.
pub(super) const IMPORTER: &str = "nebula.importer";

/// The event name, if `service` is the feed of an exported event. The unused parameter gives it the
/// signature of `offers::service_name`.
pub(crate) fn event_name<'v>(service: &'v str, _cluster: &str) -> Option<&'v str> {
    service.strip_prefix(FEED_PREFIX)
}

/// The log of one exported event, in the outer realm.
#[service(global, name = "nebula.events")]
pub(super) trait EventFeed {
    /// Returns what the log has, and where the caller's cluster has read to. `ago` selects the
    /// [baseline](FeedState::baseline).
    #[api(idempotent, timeout = "5s")]
    async fn load(&self, cx: &Context, ago: Option<Duration>) -> Result<FeedState, String>;

    /// Stores the checkpoint of the caller's cluster. Returns `false` if a full update is needed.
    #[api(idempotent, timeout = "5s")]
    async fn store(&self, cx: &Context, update: CheckpointUpdate) -> Result<bool, String>;

    /// Returns the end of the log, and of each run that has advanced `since` an earlier end.
    #[api(idempotent, timeout = "5s")]
    async fn end(
        &self,
        cx: &Context,
        since: Option<LogOffset>,
    ) -> Result<(LogOffset, EventCursor), String>;

    /// Stores the checkpoint, and returns the losses after `position`, followed by the first unread
    /// entries. With `all_retained`, it also returns retained events that are before `position`.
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
    /// The keys whose retained event was evicted.
    pub(super) evicted_keys: u64,
}

/// Served in the inner cluster by each bridge that exports events. The prefix of its name makes an
/// access policy require the grant of a bridge.
#[service(global, name = "nebula.imports.logs")]
pub(super) trait Exporter {
    /// Reads the log of an event from an offset, or else its head. Returns `None` if the bridge
    /// does not export the event, or the caller may not subscribe to it.
    #[api(idempotent, timeout = "3s")]
    async fn read(&self, cx: &Context, from: Option<LogOffset>, event: String) -> Option<LogChunk>;

    /// Returns some checkpoints with their cluster and age, for the clusters that sort `after` one.
    #[api(idempotent, timeout = "3s")]
    async fn checkpoints(
        &self,
        cx: &Context,
        event: String,
        after: String,
    ) -> Vec<(String, Checkpoint, Duration)>;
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

    /// Stores another bridge's copy of a checkpoint.
    #[api(idempotent, timeout = "5s")]
    async fn adopt(&self, event: String, cluster: String, checkpoint: Checkpoint);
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

        // The group `g` lacks the event 5 and two omitted ones, and has the idempotent worker 4.
        let update = b"\x01\x07\x05\x01\x07\x06\x01\x03\x09\x00\
            \x03\x09\x00\x02\x01\x07\x06\x01\x01g\x01\x07\x05\x06\x01\x04\x02\x01\x01";
        let decoded: CheckpointUpdate = decode(update, Format::Postcard).unwrap();
        let Checkpoint { delivered, published, reader, groups, .. } = &decoded.checkpoint;
        assert_eq!((delivered.get(7), published.get(7), reader.epoch), (Some(5), Some(6), 3));
        assert_eq!(groups.backlogs["g"].events.first(7), Some(5));
        assert_eq!(encode(&decoded, Format::Postcard).unwrap(), update[..]);
    }

    #[test]
    fn log_chunk_keeps_its_format() {
        // A position of run 7 that is 2 s old, offset 5 of log 9, the end, and 3 evicted keys.
        let sample = b"\x01\x02\x00\x02\x07\x08\x09\x05\x01\x03";
        let chunk: LogChunk = decode(sample, Format::Postcard).unwrap();
        let (age, item) = &chunk.items[0];
        assert_eq!((age.as_secs(), item.position_after(), chunk.evicted_keys), (2, (7, 8), 3));
        assert_eq!(encode(&chunk, Format::Postcard).unwrap(), sample[..]);
    }
}
