//! The requests that carry events from and to leaves, encoded with postcard.
//!
//! A *leaf* is no member of the cluster, and exchanges events through the *hub* to which it is
//! attached. A *run* is one process of a publisher, with a random id and its own sequence numbers.
//!
//! | purpose | messages |
//! |---|---|
//! | a publisher adds its events to each hub's log | `Append` |
//! | publishers and hubs fill the gaps in a hub's log | `Replicate` |
//! | a hub pushes its log to a leaf | `Subscribe`, `Page` |
//! | a leaf publishes through its hub | `Upload`, `Confirm`, `UploadSession` |
//! | the unhandled events of a queue group move to another node | `Backlog` |
//!
//! An `event` field is the event name, with its version unless that is 1: `Sold` or `Sold:2`.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

use super::batch::{BATCH_BYTES, BatchHeader};
use super::cursor::EventCursor;
use super::frames::{self, EncodedEvent, EventFrame};
use super::interest::{Interest, decode_string_key};

/// The type key of the batches in which a hub relays the events of its leaves.
pub(crate) const RELAYED: u64 = u64::from_be_bytes(*b"fromleaf");
pub(crate) const MAX_SUBSCRIPTIONS_PER_LEAF: u8 = 32;
/// The maximum number of events in an upload. A full batch of the smallest events has fewer.
pub(crate) const MAX_UPLOADED_EVENTS: usize = 2048;
/// The maximum length of `open_runs` in an `Absence` or a `Continuity`.
pub(crate) const MAX_OPEN_RUNS: usize = 256;

/// A reading of one node's monotonic clock. Times before that node's start are negative.
pub(crate) type Millis = i64;

/// Subtracts a duration from a time, saturating.
pub(crate) fn before(time: Millis, by: Duration) -> Millis {
    time.saturating_sub(by.as_millis().try_into().unwrap_or(Millis::MAX))
}

/// From a publisher to a hub. The reply is a `BatchReply`.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Append {
    pub(crate) event: String,
    pub(crate) source: Source,
    pub(crate) head: BatchHeader,
    pub(crate) events: Bytes,
}

/// A publisher, and its version of the event type.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Source {
    pub(crate) name: String,
    /// The fingerprint of the key type, if it has one.
    pub(crate) key_type: Option<u64>,
    /// Whether each leaf gets only the keys of which it is the `owner`.
    pub(crate) own_keys: bool,
}

/// From a publisher or a hub to a hub. The request is `(Millis, Replicate)`: the sender's current
/// time lets the hub convert all times in the message to its own clock.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Replicate {
    /// Asks for the next sequence number of each run.
    Offer {
        event: String,
        runs: Vec<u64>,
        /// The time of the last event whose whole log the sending hub has evicted.
        forgotten_at: Option<Millis>,
    },
    /// Carries a part of what the hub lacks. `hub_run` is from the reply to the offer.
    Segment { event: String, hub_run: u64, run: Run, segment: Segment },
    /// The sender has offered all runs that had events since this time.
    Complete { hub_run: u64, since: Millis },
}

/// The reply to [`Replicate`].
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct ReplicaState {
    /// Random, so that a transfer cannot continue across a restart of the hub.
    pub(crate) hub_run: u64,
    /// The next sequence number of each run that the request names.
    pub(crate) next: Vec<u64>,
}

/// One process of a publisher.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Run {
    pub(crate) id: u64,
    pub(crate) publisher: NodeId,
    pub(crate) source: Source,
}

/// A part of the log of a run. Each `u64` is a sequence number.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Segment {
    /// The keys of which the log has lost events.
    Losses(Vec<(u64, Bytes, Loss)>),
    /// The retained events that are older than the tail.
    Retained(Vec<(u64, Millis, EncodedEvent)>),
    /// The recent events. It comes last, and only it advances the hub's copy of the log.
    Tail(Tail),
}

/// The last event of a key that a log no longer has.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Loss {
    pub(crate) at: Millis,
    /// Whether it was evicted as the retained event of its key.
    pub(crate) was_retained: bool,
}

/// The events from `first` on. The segments before it cover `from..first`, which ends by `at`.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Tail {
    pub(crate) from: u64,
    pub(crate) first: u64,
    pub(crate) at: Millis,
    /// The sequence number and the time of the last lost event whose key is no longer known.
    pub(crate) unkeyed_loss: Option<(u64, Millis)>,
    pub(crate) events: Vec<(Millis, EncodedEvent)>,
}

/// What a hub must know to prove that a returning leaf has missed nothing.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Absence {
    pub(crate) duration: Duration,
    pub(crate) open_runs: Vec<u64>,
    /// How long the leaf has waited for this hub's first page, over all its attachments.
    pub(crate) waited: Duration,
}

/// What a leaf needs to prove at its next hub that it has missed nothing.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Continuity {
    /// The name of the hub, if its logs do not cover the leaf's absence.
    pub(crate) broken_at: Option<String>,
    /// The runs of which the leaf may get more events.
    pub(crate) open_runs: Vec<u64>,
}

/// The times of an upload, in the hub's clock.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct UploadTimes {
    /// When the hub received this upload.
    pub(crate) this: Millis,
    /// When the leaf sent its previous upload, if any. It tells a subscriber whether it was already
    /// subscribed then, and so should have received that upload.
    pub(crate) previous: Option<Millis>,
}

/// From a leaf to its hub. It replaces the leaf's subscription with the same slot.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Subscribe {
    pub(crate) slot: u8,
    /// Random, so that the pages of an earlier request are recognized.
    pub(crate) id: u64,
    pub(crate) event: String,
    pub(crate) key_type: Option<u64>,
    pub(crate) only: Option<Vec<Interest>>,
    /// The age and the position of a subscription that has started at another hub.
    pub(crate) resume: Option<(Duration, EventCursor)>,
    /// Set together with `resume`.
    pub(crate) absence: Option<Absence>,
}

/// From a hub to a leaf, which replies whether it still has the subscription.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Page {
    pub(crate) subscription: u64,
    /// Counts from 1. A retransmission has the same number.
    pub(crate) number: u64,
    /// The positions that have changed since the previous page. Zero stands for a run that the hub
    /// has evicted.
    pub(crate) cursor: EventCursor,
    pub(crate) parts: Vec<PagePart>,
    /// Set in the first page, and in each that changes it.
    pub(crate) continuity: Option<Continuity>,
}

impl Page {
    /// The size of all events.
    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().flat_map(|part| &part.events).map(EncodedEvent::len).sum()
    }
}

/// The losses, and then the events, of one publisher.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct PagePart {
    pub(crate) publisher: (NodeId, String),
    /// The number of lost events.
    pub(crate) missed: u64,
    /// The number of retained events that the leaf does not get, reported as `NotKept`.
    pub(crate) not_kept: u64,
    pub(crate) events: Vec<EncodedEvent>,
}

/// From a leaf to its hub.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Upload {
    pub(crate) event: String,
    pub(crate) run: u64,
    /// The id of the [`UploadSession`].
    pub(crate) session: u64,
    /// The age of the leaf's previous upload, if any.
    pub(crate) previous_age: Option<Duration>,
    /// The end of the previous upload, if this one must not overtake it.
    pub(crate) previous_position: Option<QueuePosition>,
    /// The number of events that the leaf has dropped before these.
    pub(crate) lost: u64,
    /// Workers may have these events already, and must not get them twice.
    pub(crate) skips_groups: bool,
    /// The sequence numbers of the events that need receipts, in ascending order.
    pub(crate) acknowledged: Vec<u64>,
    pub(crate) events: Bytes,
}

/// A session in which a leaf uploads to one hub. After an interrupted upload, the leaf closes the
/// session, and learns from the `LastUpload` whether the hub has queued that upload.
///
/// It is the reply to `open`, whose request is the run, and the request of `close`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct UploadSession {
    pub(crate) hub: NodeId,
    pub(crate) leaf: NodeId,
    pub(crate) run: u64,
    /// Random, so that no other leaf can close the session, and a restarted hub does not know it.
    pub(crate) id: u64,
}

/// The first sequence number and the groups of the last upload that was queued in a session.
pub(crate) type LastUpload = Option<(u64, Vec<String>)>;

/// A session that a node hands over when it stops. A request has a list of them.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct SealedSession {
    pub(crate) leaf: NodeId,
    pub(crate) run: u64,
    pub(crate) id: u64,
    pub(crate) last: LastUpload,
    /// The time since its hub has stopped.
    pub(crate) age: Duration,
}

/// The reply to an [`Upload`].
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct UploadReply {
    pub(crate) groups: Groups,
    /// For how long the oldest event of any group has waited, unless their queues are idle.
    pub(crate) backlog_age: Option<Duration>,
    /// The end of the upload, unless all subscribers have its events.
    pub(crate) position: Option<QueuePosition>,
    /// The hub's `leaf_calls_per_second`.
    pub(crate) quota: u32,
}

/// The end of an upload in the subscriber queues of a hub, and the request of `is_queued`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct QueuePosition {
    pub(crate) hub: NodeId,
    /// The run of the hub's relay, and a sequence number in it.
    pub(crate) run: u64,
    pub(crate) end: u64,
}

/// The queue groups of an [`Upload`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Groups {
    /// The groups for which the hub has queued the events.
    pub(crate) queued: Vec<String>,
    /// The groups that lack the events, but whose workers may return.
    pub(crate) absent: Vec<String>,
}

/// Events of leaves that one group has yet to handle: from a hub that stops to another hub or to
/// their leaf, and from a leaf to its hub. Without events, it asks whether some would be accepted.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Backlog {
    pub(crate) event: String,
    pub(crate) group: String,
    pub(crate) events: Vec<EncodedEvent>,
}

impl Backlog {
    /// Replaces the events by the next batch of a queue.
    pub(crate) fn refill(&mut self, queue: &mut VecDeque<EncodedEvent>) {
        let mut bytes = 0;
        let fitting = queue.iter().take(MAX_UPLOADED_EVENTS).take_while(|event| {
            let is_first = bytes == 0;
            bytes += event.len();
            is_first || bytes <= BATCH_BYTES
        });
        let count = fitting.count();
        self.events = queue.drain(..count).collect();
    }

    /// Gives the events a leaf's proved identity. Returns `None` if they are invalid.
    pub(crate) fn relayed(&self, id: NodeId, name: &str) -> Option<Vec<EncodedEvent>> {
        // Workers read no positions.
        let origin = LeafOrigin { id, name, run: 0, seq: 0, lost: 0, times: None };
        self.events.iter().map(|event| with_origin(&event.frame()?, &origin)).collect()
    }
}

/// From a leaf to its hub: the run and the sequence number of an uploaded event that needs a
/// receipt. The reply is its `DeliveryOutcome`, and the names of its groups.
pub(crate) type Confirm = (u64, u64);

/// The key of a relayed event. Subscribers take the real key from the event, because a leaf could
/// send any.
#[derive(Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct LeafOrigin<'a> {
    pub(crate) id: NodeId,
    pub(crate) name: &'a str,
    pub(crate) run: u64,
    pub(crate) seq: u64,
    /// The number of events that the leaf has dropped just before this one.
    pub(crate) lost: u64,
    /// Set in the first event of an upload.
    pub(crate) times: Option<UploadTimes>,
}

impl<'a> LeafOrigin<'a> {
    pub(crate) fn read(key: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(key).ok()
    }
}

impl Upload {
    pub(crate) fn first_seq(&self) -> Option<u64> {
        self.events.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Re-encodes the events with the leaf's proved identity. Returns `None` if they are invalid.
    pub(crate) fn relayed(
        &self,
        id: NodeId,
        name: &str,
        times: UploadTimes,
    ) -> Option<Vec<(u64, EncodedEvent)>> {
        let frames = frames::read(&self.events).filter(|all| all.len() <= MAX_UPLOADED_EVENTS)?;
        let mut lost = self.lost;
        // Only the first event carries the leaf's losses and the upload's times.
        let mut times = Some(times);

        let relay = |frame: EventFrame<'_>| {
            let origin = LeafOrigin {
                id,
                name,
                run: self.run,
                seq: frame.seq,
                lost: std::mem::take(&mut lost),
                times: times.take(),
            };
            Some((frame.seq, with_origin(&frame, &origin)?))
        };
        frames.into_iter().map(relay).collect()
    }
}

/// Re-encodes a leaf's event with `origin` in place of its key.
fn with_origin(frame: &EventFrame<'_>, origin: &LeafOrigin<'_>) -> Option<EncodedEvent> {
    let key = postcard::to_vec(origin).ok()?;
    let relayed = EventFrame::new(nebula_codec::Format::Cbor, &key, frame.body);
    Some(EventFrame { trace: frame.trace, ..relayed }.encode())
}

/// The name of the leaf that owns a string key: the part before the first `/`.
pub(crate) fn owner(key: &[u8]) -> Option<&str> {
    decode_string_key(key)?.split('/').next()
}

/// The maximum length of a name in these requests, such as that of a queue group.
pub(crate) const MAX_NAME_BYTES: usize = 255;

/// How long a slow subscriber may delay a leaf's next batch.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
