//! The send queue for one event type and one peer: batching, a send window and retransmission.
//!
//! Protocol: events are sent in batches that cover contiguous ranges of sequence numbers, so the
//! peer detects a missing batch. A batch is retransmitted until it is acknowledged. The first batch
//! opens the session, and no other is sent until it is acknowledged.
//!
//! The queue is sans-I/O. Publishers `push` events. The peer's task takes `next_batch`, sends it,
//! and passes it back to exactly one of `on_ack`, `retransmit`, `reopen`, `abandon` and `requeue`.
//!
//! Two things concern only a bridge, which republishes the events of another cluster. An *upstream
//! loss* stands for events that never reached the bridge. Its *positions* say how far it has read
//! each original publisher, so that the peer can count a gap across a change of bridges.
//!
//! Limits: [`MAX_EVENTS`] and [`MAX_BYTES`]. The newest event always fits. Beyond the limits the
//! oldest events are dropped, and the next batch reports how many.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::events::imports::logic::positions::Imports;
use crate::events::outcomes::logic::ledger::{Loss, Outcome, settle};
use crate::events::outcomes::logic::receipt::ReceiptSender;
use crate::events::wire::batch::{
    BATCH_BYTES, BatchHeader, EventBatch, MAX_BYTES, MAX_EVENTS, MAX_IN_FLIGHT,
};
use crate::events::wire::frames;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::interest::KeyFilter;
use crate::events::wire::leaf_protocol::RELAYED;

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
/// Beyond this many upstream losses among the queued events, the oldest is reported early.
const MAX_UPSTREAM_LOSSES: usize = 256;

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

#[derive(Debug)]
pub(crate) struct QueuedEvent {
    seq: u64,
    pub(crate) event: EncodedEvent,
    receipt: Option<ReceiptSender>,
}

/// The parameters shared by all batches of a session.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SendSession {
    /// As in [`BatchHeader`].
    pub(crate) run: u64,
    /// The sequence number at which the session starts.
    pub(crate) start: u64,
    /// As in [`BatchHeader`].
    pub(crate) type_key: Option<u64>,
}

/// The send queue for one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerQueue {
    pub(crate) filter: KeyFilter,
    /// Wakes the task that sends the batches, and identifies the queue for that task.
    pub(crate) wake: Arc<Notify>,
    pub(crate) session: SendSession,
    /// Whether the peer has acknowledged the batch that opens the session.
    is_open: bool,
    /// Whether any batch has been built.
    has_built_batch: bool,
    /// The events that are in no batch yet. `bytes` is their total length.
    events: VecDeque<QueuedEvent>,
    bytes: usize,
    /// The end of the last batch.
    batched_until: u64,
    /// How many lost events the next batch reports.
    lost: u64,
    /// The sequence number and the count of each [upstream loss](Self::add_lost) that follows
    /// queued events, and so cannot be reported yet.
    upstream_losses: VecDeque<(u64, u64)>,
    /// The end of the sequence numbers that stand for the upstream losses in `lost`.
    lost_until: u64,
    /// Whether the session has begun or lost events since the queue was last emptied.
    needs_positions: bool,
    /// The sequence number that the peer expects next, according to its acknowledgements.
    acked_until: u64,
    /// Since when the queue has waited for `acked_until` to advance. Set by [`Self::stamp`].
    waiting_since: Option<Instant>,
    /// The end and the number of events of each batch that is not confirmed.
    unacked: VecDeque<(u64, usize)>,
    /// The number of batches whose call has not returned.
    in_flight: usize,
    /// The minimum recent round-trip time.
    min_rtt: Duration,
    /// The size limit of the next batch, in bytes. A single event may exceed it.
    max_batch_bytes: usize,
    /// Batches to retransmit, by their first sequence number.
    to_resend: BTreeMap<u64, EventBatch>,
    /// Batches that arrived out of order and wait in the peer's reorder buffer. They count as in
    /// flight, and are kept in case the session ends.
    out_of_order: BTreeMap<u64, EventBatch>,
    /// Receipts of events that were sent, by number.
    receipts: BTreeMap<u64, ReceiptSender>,
}

impl PeerQueue {
    /// Creates a queue for a session, seeded with the retained events.
    pub(crate) fn new(session: SendSession, retained: Vec<(u64, EncodedEvent)>) -> Self {
        let batched_until = retained.first().map_or(session.start, |(seq, _)| *seq);
        let bytes = retained.iter().map(|(_, event)| event.len()).sum();
        let events =
            retained.into_iter().map(|(seq, event)| QueuedEvent { seq, event, receipt: None });
        Self {
            session,
            events: events.collect(),
            bytes,
            batched_until,
            needs_positions: true,
            max_batch_bytes: BATCH_BYTES,
            ..Self::default()
        }
    }

    /// Whether an event of this length fits without dropping others.
    pub(crate) fn has_capacity(&self, length: usize) -> bool {
        self.events.is_empty()
            || (self.events.len() < MAX_EVENTS && self.bytes + length <= MAX_BYTES)
    }

    /// Whether publishers that wait for capacity should resume.
    pub(crate) fn is_half_empty(&self) -> bool {
        self.events.len() <= MAX_EVENTS / 2 && self.bytes <= MAX_BYTES / 2
    }

    /// Whether everything was sent and acknowledged.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_unsent() && self.in_flight == 0 && self.to_resend.is_empty()
    }

    /// Whether the peer has acknowledged everything before the sequence number `end`.
    pub(crate) fn has_delivered(&self, end: u64) -> bool {
        self.acked_until >= end || self.is_idle()
    }

    /// Starts to time the wait for the next acknowledgement, unless the queue is idle.
    pub(crate) fn stamp(&mut self, now: Instant) {
        self.waiting_since = (!self.is_idle()).then(|| self.waiting_since.unwrap_or(now));
    }

    /// For how long the peer has acknowledged nothing new. Zero unless the sender stamps the queue.
    pub(crate) fn stall_time(&self, now: Instant) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// The sequence number that the peer expects next; zero until it has the session's first batch.
    pub(crate) fn acked_until(&self) -> u64 {
        self.acked_until
    }

    /// The number of events that are queued, or sent but not acknowledged. Withdrawn events do not count.
    pub(crate) fn backlog(&self) -> usize {
        let is_wanted =
            |e: &&QueuedEvent| !e.receipt.as_ref().is_some_and(ReceiptSender::is_withdrawn);
        self.events.iter().filter(is_wanted).count()
            + self.unacked.iter().map(|(_, events)| events).sum::<usize>()
    }

    /// Makes room by a `policy`, which returns how many events it has dropped, and how many the
    /// next batch must report as lost. Returns the former.
    pub(crate) fn shed(&mut self, policy: fn(&mut VecDeque<QueuedEvent>) -> (u64, u64)) -> u64 {
        let (dropped, lost) = policy(&mut self.events);
        self.bytes = self.events.iter().map(|queued| queued.event.len()).sum();
        self.lost += lost;
        self.needs_positions = true;
        dropped
    }

    /// Whether events or upstream losses remain that no batch covers.
    fn has_unsent(&self) -> bool {
        !self.is_drained() || self.lost_until > self.batched_until
    }

    /// Whether no events are queued, and no upstream losses wait behind them.
    fn is_drained(&self) -> bool {
        self.events.is_empty() && self.upstream_losses.is_empty()
    }

    /// Appends an event. Returns how many older ones were dropped to make room.
    pub(crate) fn push(
        &mut self,
        seq: u64,
        event: EncodedEvent,
        receipt: Option<ReceiptSender>,
    ) -> u64 {
        let before = self.lost;
        while !self.has_capacity(event.len()) {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.event.len();
            let loss = settle(oldest.receipt, Outcome::Lost(Loss::Overflow, None));
            self.lost += u64::from(loss.is_some());
        }

        self.bytes += event.len();
        self.events.push_back(QueuedEvent { seq, event, receipt });
        if self.has_batch() {
            self.wake.notify_one();
        }
        self.lost - before
    }

    /// Counts events that were lost upstream of this node. The loss takes the unused sequence
    /// number `seq`, so that a batch can report it even if no event follows.
    pub(crate) fn add_lost(&mut self, seq: u64, count: u64) {
        self.upstream_losses.push_back((seq, count));
        self.collect_upstream_losses();
        self.wake.notify_one();
    }

    /// Makes the next batch report the upstream losses that no queued event precedes.
    fn collect_upstream_losses(&mut self) {
        let next = self.events.front().map_or(u64::MAX, |queued| queued.seq);
        while let Some(&(seq, count)) = self.upstream_losses.front()
            && (seq < next || self.upstream_losses.len() > MAX_UPSTREAM_LOSSES)
        {
            self.upstream_losses.pop_front();
            self.lost_until = seq + 1;
            self.needs_positions = true;
            // Capped, because the count comes from a peer and later additions must not overflow.
            self.lost = self.lost.saturating_add(count).min(u64::MAX / 4);
        }
    }

    /// Whether there is a batch to send. As in Nagle's algorithm, only full batches are sent while
    /// others are in flight, so an idle connection sends events immediately and a busy connection
    /// sends large batches.
    fn has_batch(&self) -> bool {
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

    /// Records the acknowledgement of a batch. `next` is the sequence number that the peer expects
    /// next.
    pub(crate) fn on_ack(&mut self, batch: EventBatch, next: u64) {
        self.in_flight -= 1;
        self.is_open = true;
        if batch.head.end > next {
            self.out_of_order.insert(batch.head.first, batch);
        }

        // The acknowledgement is cumulative: it confirms everything before `next`.
        if next > self.acked_until {
            self.acked_until = next;
            self.waiting_since = None;
        }
        self.unacked.retain(|(end, _)| *end > next);
        self.out_of_order = self.out_of_order.split_off(&next);

        let waiting = self.receipts.split_off(&next);
        for (_, receipt) in std::mem::replace(&mut self.receipts, waiting) {
            settle(Some(receipt), Outcome::Acknowledged);
        }
    }

    /// Fails the receipts of the events that the peer could not decode.
    pub(crate) fn fail_undecodable(&mut self, undecodable: &[u64]) {
        for receipt in undecodable.iter().filter_map(|seq| self.receipts.remove(seq)) {
            let reason = if self.session.type_key == Some(RELAYED) {
                "the subscriber cannot decode the event, or a later event has overtaken it"
            } else {
                "cannot decode the event: the subscriber has an incompatible event type"
            };
            settle(Some(receipt), Outcome::Failed(reason));
        }
    }

    /// Whether the event with this number was sent with a receipt.
    pub(crate) fn has_receipt(&self, seq: u64) -> bool {
        self.receipts.contains_key(&seq)
    }

    /// Takes the receipts of the events that were sent, by their sequence numbers.
    pub(crate) fn take_receipts(&mut self) -> BTreeMap<u64, ReceiptSender> {
        std::mem::take(&mut self.receipts)
    }

    /// Schedules retransmission of a batch that may not have arrived.
    pub(crate) fn retransmit(&mut self, batch: EventBatch) {
        self.in_flight -= 1;
        self.to_resend.insert(batch.head.first, batch);
    }

    /// Drops the events of a batch that cannot be sent. They count as lost, and the batch is resent
    /// without them. Returns their number.
    pub(crate) fn abandon(&mut self, mut batch: EventBatch) -> u64 {
        let events = frames::read_with_positions(&batch.events).map_or(0, |read| read.0.len());
        self.needs_positions = true;
        batch.head.lost += events as u64;

        for (_, receipt) in self.receipts.extract_if(batch.head.first..batch.head.end, |_, _| true)
        {
            receipt.mark_queued();
            settle(Some(receipt), Outcome::Lost(Loss::Rejected, None));
        }

        batch.events = Bytes::new();
        self.retransmit(batch);
        events as u64
    }

    /// Undoes `next_batch` for the only batch in flight, which is known not to have arrived. Only a
    /// leaf's uploads use this.
    pub(crate) fn requeue(&mut self, batch: UnencodedBatch) {
        self.in_flight -= 1;
        self.unacked.pop_back();
        self.batched_until = batch.head.first;
        self.lost += batch.head.lost;

        for (seq, event) in batch.events.into_iter().rev() {
            let receipt = self.receipts.remove(&seq).inspect(ReceiptSender::mark_queued);
            self.bytes += event.len();
            self.events.push_front(QueuedEvent { seq, event, receipt });
        }
    }

    /// Tells the waiting publishers that the peer denies their events.
    pub(crate) fn note_denial(&self, reason: &Arc<str>) {
        let receipts = self.events.iter().filter_map(|queued| queued.receipt.as_ref());
        receipts.for_each(|receipt| receipt.note_denial(reason));
    }

    /// Resends the batch in a new session, because the peer does not recognize the current session.
    pub(crate) fn reopen(&mut self, batch: EventBatch) {
        self.is_open = false;
        self.needs_positions = true;
        self.to_resend.append(&mut self.out_of_order);
        self.retransmit(batch);
    }

    /// Closes the queue because the peer has left or has no subscribers any more.
    pub(crate) fn close(&mut self) {
        let sent = std::mem::take(&mut self.receipts).into_values().map(Some);
        for receipt in sent.chain(self.events.drain(..).map(|queued| queued.receipt)) {
            settle(receipt, Outcome::Lost(Loss::NoReceiver, None));
        }
        self.bytes = 0;
        self.wake.notify_one();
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

#[cfg(test)]
mod tests {
    use nebula_codec::Format;

    use super::*;
    use crate::events::wire::frames::tests::encoded;

    #[test]
    fn batches_are_larger_while_replies_are_fast() {
        let session = SendSession { run: 1, start: 0, type_key: None };
        let mut queue = PeerQueue::new(session, Vec::new());
        for seq in 0..100 {
            queue.push(seq, encoded(Format::Postcard, None, &[], &[7; 10_000]), None);
        }
        let events = [1, 1, 3, 1].map(|milliseconds| {
            let batch = queue.next_batch().unwrap().encode();
            let BatchHeader { first, end, .. } = batch.head;
            queue.record_round_trip(Duration::from_millis(milliseconds));
            queue.on_ack(batch, end);
            end - first
        });
        assert_eq!(events, [3, 9, 9, 3]);
    }
}
