//! Batches of events, and the limits that publishers and receivers share.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::frames;

/// The maximum number of events queued for a peer.
pub(crate) const MAX_EVENTS: usize = 65_536;

/// The maximum total size of the events queued for a peer, in bytes.
pub(crate) const MAX_BYTES: usize = 4 << 20;

/// The size of a full multi-event batch, in bytes. Such a batch always uses the lane, the
/// connection's shared stream for small messages.
pub(crate) const BATCH_BYTES: usize = 30 << 10;

/// The send window for a distant peer, in batches.
pub(crate) const MAX_IN_FLIGHT: usize = 16;

/// The range of events that a batch covers.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct BatchHeader {
    /// A random id of the publisher, regenerated at each process start.
    pub(crate) run: u64,
    /// The [type key](nebula::codec::type_key) that both nodes share: that of the event type, or
    /// failing that, of the key type. It must match the receiver's. `None` if neither type is known
    /// to match. All events are then encoded with field names, and the receiver must ignore the
    /// event keys in the frames.
    pub(crate) type_key: Option<u64>,
    /// The first sequence number that the batch covers.
    pub(crate) first: u64,
    /// The exclusive end of the covered range.
    pub(crate) end: u64,
    /// How many events were dropped before this batch.
    pub(crate) lost: u64,
    /// Set in the first batch of a session: the number of the first event published in the session.
    /// Events with smaller numbers are retained events.
    pub(crate) opened: Option<u64>,
}

/// A batch of events for a peer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct EventBatch {
    pub(crate) head: BatchHeader,
    /// Encoded as [`frames`].
    pub(crate) events: Bytes,
}

impl EventBatch {
    /// How many of its events have a sequence number in this range.
    pub(crate) fn count(&self, range: Range<u64>) -> u64 {
        let (frames, _) = frames::read_with_positions(&self.events).unwrap_or_default();
        frames.iter().filter(|frame| range.contains(&frame.seq)).count() as u64
    }
}

/// The maximum length of an encoded event, in bytes.
pub(crate) const MAX_EVENT_BYTES: usize = 1 << 20;
