//! When a [`PeerQueue`] sends a batch, and what the batch contains.

use std::time::Duration;

use bytes::Bytes;

use super::{PeerQueue, QueuedEvent, SendSession};
use crate::events::imports::logic::positions::Imports;
use crate::events::wire::batch::{BATCH_BYTES, BatchHeader, EventBatch, MAX_IN_FLIGHT};
use crate::events::wire::frames;
use crate::events::wire::frames::EncodedEvent;

/// The batch size limit while replies are fast. On a fast path, such a batch still uses the lane,
/// the connection's shared stream for small messages.
const FAST_BATCH_BYTES: usize = 94 << 10;
/// A reply within this time counts as fast.
const FAST_REPLY_TIME: Duration = Duration::from_millis(2);
/// The send window for a nearby peer, in batches. Kept small, because calls queue behind in-flight
/// batches.
const MIN_IN_FLIGHT: usize = 4;
/// Round-trip time per send window slot: each multiple of this adds one batch to the window.
const RTT_PER_WINDOW_SLOT: Duration = Duration::from_micros(500);

/// A batch whose events are not concatenated yet. That step takes time and needs no lock.
#[derive(Debug, Default)]
pub(crate) struct UnencodedBatch {
    pub(crate) head: BatchHeader,
    pub(crate) events: Vec<(u64, EncodedEvent)>,
    /// The already encoded events, if this is a retransmission.
    encoded: Bytes,
    /// Whether the batch empties the queue for the first time in its session, or since a loss.
    needs_positions: bool,
    positions: Option<Bytes>,
}

impl UnencodedBatch {
    /// Adds the positions of a bridge, if the peer needs them. The outbox must still be locked.
    pub(crate) fn add_positions(&mut self, imports: &Imports) {
        self.positions = self.needs_positions.then(|| imports.encode_positions()).flatten();
    }

    /// Rewrites the events. Those of a retransmission were rewritten before.
    pub(crate) fn map_events(&mut self, rewrite: impl Fn(&EncodedEvent) -> EncodedEvent) {
        self.events.iter_mut().for_each(|(_, event)| *event = rewrite(event));
    }

    /// Concatenates the events.
    pub(crate) fn encode(self) -> EventBatch {
        let Self { head, events, encoded, positions, .. } = self;
        if !encoded.is_empty() {
            return EventBatch { head, events: encoded };
        }

        let mut events = frames::write_all(&events);
        if let Some(positions) = positions {
            events.extend_from_slice(frames::POSITIONS_MARKER);
            events.extend_from_slice(&positions);
        }
        EventBatch { head, events: events.into() }
    }
}

impl PeerQueue {
    /// Whether there is a batch to send. As in Nagle's algorithm, only full batches are sent while
    /// others are in flight, so an idle connection sends events immediately and a busy connection
    /// sends large batches.
    pub(super) fn has_batch(&self) -> bool {
        // The batch that opens the session is sent even without events, and alone.
        if !self.is_open {
            return self.in_flight == 0;
        }
        if !self.to_resend.is_empty() {
            return true;
        }

        let is_ready =
            if self.in_flight == 0 { self.has_unsent() } else { self.bytes >= BATCH_BYTES };
        is_ready && self.has_window()
    }

    /// Whether the send window allows another batch.
    fn has_window(&self) -> bool {
        let slots = self.min_rtt.as_micros() / RTT_PER_WINDOW_SLOT.as_micros();
        let window = usize::try_from(slots).unwrap_or(MAX_IN_FLIGHT);
        self.in_flight + self.out_of_order.len() < window.clamp(MIN_IN_FLIGHT, MAX_IN_FLIGHT)
    }

    /// The next batch to send, if there [is one](Self::has_batch).
    pub(crate) fn next_batch(&mut self) -> Option<UnencodedBatch> {
        if !self.has_batch() {
            return None;
        }
        let mut batch = match self.to_resend.pop_first() {
            Some((_, EventBatch { head, events })) => {
                UnencodedBatch { head, encoded: events, ..UnencodedBatch::default() }
            }
            None => self.build_batch(),
        };

        if !self.is_open {
            // A batch that reopens a session carries no retained events.
            batch.head.opened.get_or_insert(batch.head.first);
        }

        self.in_flight += 1;
        Some(batch)
    }

    /// Records a round-trip sample. The estimate falls immediately but rises slowly, because a long
    /// sample may only mean that the peer is busy.
    pub(crate) fn record_round_trip(&mut self, time: Duration) {
        let ceiling = self.min_rtt + self.min_rtt / 16 + Duration::from_micros(10);
        self.min_rtt = time.min(ceiling);
        self.max_batch_bytes = if time <= FAST_REPLY_TIME { FAST_BATCH_BYTES } else { BATCH_BYTES };
    }

    /// Dequeues events for a batch. The first batch contains all retained events.
    fn build_batch(&mut self) -> UnencodedBatch {
        // A batch reports its losses before its events, so it ends at the next loss.
        self.collect_upstream_losses();
        let next_loss = self.upstream_losses.front().map_or(u64::MAX, |(seq, _)| *seq);

        let mut events = Vec::new();
        let mut length = 0;
        let mut end = self.session.start.max(self.batched_until);

        while let Some(QueuedEvent { seq, event, .. }) = self.events.front() {
            // Retained events precede `session.start`, and are exempt from the size limit. So is
            // the first event of a batch.
            let fits = length + event.len() <= self.max_batch_bytes;
            let is_full = !fits && length > 0 && *seq >= self.session.start;
            if *seq > next_loss || is_full {
                break;
            }

            length += event.len();
            end = end.max(seq + 1);
            let Some(sent) = self.events.pop_front() else { break };
            self.bytes -= sent.event.len();
            if let Some(receipt) = sent.receipt {
                if !receipt.try_mark_sent() {
                    // The event was already reported to the publisher as not delivered.
                    continue;
                }
                self.receipts.insert(sent.seq, receipt);
            }
            events.push((sent.seq, sent.event));
        }

        // Also covers the sequence numbers of the upstream losses that no event follows.
        if self.events.is_empty() {
            end = end.max(self.lost_until);
        }

        self.unacked.push_back((end, events.len()));
        let first = std::mem::replace(&mut self.batched_until, end);
        let lost = std::mem::take(&mut self.lost);
        let SendSession { run, start, type_key } = self.session;
        let opened = (!std::mem::replace(&mut self.has_built_batch, true)).then_some(start);
        let head = BatchHeader { run, type_key, first, end, lost, opened };

        // Positions go only into a batch that empties the queue. Until then, the flag stays set.
        self.needs_positions |= lost > 0;
        let needs_positions = self.is_drained() && std::mem::take(&mut self.needs_positions);
        UnencodedBatch { head, events, needs_positions, ..Default::default() }
    }
}
