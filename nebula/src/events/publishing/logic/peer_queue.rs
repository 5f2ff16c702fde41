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

mod batching;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::batching::UnencodedBatch;
use crate::events::outcomes::logic::ledger::{Loss, Outcome, settle};
use crate::events::outcomes::logic::receipt::ReceiptSender;
use crate::events::wire::batch::{BATCH_BYTES, EventBatch, MAX_BYTES, MAX_EVENTS};
use crate::events::wire::frames;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::interest::KeyFilter;
use crate::events::wire::leaf_protocol::RELAYED;

/// Beyond this many upstream losses among the queued events, the oldest is reported early.
const MAX_UPSTREAM_LOSSES: usize = 256;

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
}

#[cfg(test)]
mod tests {
    use nebula_codec::Format;

    use super::*;
    use crate::events::wire::batch::BatchHeader;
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
