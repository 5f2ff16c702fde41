//! The bounded event buffer of one subscription.
//!
//! Guarantee: each publisher's events are delivered in FIFO order, and dropped events are reported
//! at the position of the gap.
//!
//! Limits: a number of events and a number of encoded bytes. The newest event always fits. Beyond
//! the limits the oldest events are dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use macula::identity::NodeId;

use crate::call::reply::NodeRef;
use crate::contract::context::trace::TraceContext;
use crate::events::outcomes::missed::{Missed, MissedReason};

/// The default buffer capacity of a subscription, in events.
pub(crate) const DEFAULT_BUFFER_CAPACITY: usize = 1024;
/// The maximum number of publishers whose losses are counted separately in an unread subscription.
const MAX_LOSS_ENTRIES: usize = 1024;

/// An event as it was published.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct BufferedEvent<E> {
    pub(crate) publisher: Arc<NodeRef>,
    /// The sequence number among the publisher's events of this type.
    pub(crate) seq: u64,
    pub(crate) event: E,
    /// The span in which it was published.
    pub(crate) trace: Option<Box<TraceContext>>,
    /// The cluster from which a bridge has imported it.
    pub(crate) cluster: Option<Arc<str>>,
    /// Its encoded length.
    pub(crate) bytes: usize,
}

/// The unread events of a subscription. `E` is the event type.
#[derive(Debug)]
pub(crate) struct SubscriptionBuffer<E> {
    /// Losses before the first entry, merged by publisher and reason. Evicted entries are counted
    /// here, where they take no capacity.
    lost_before: Vec<Missed>,
    /// Events and the losses between them, oldest first. Both count towards `max_events`.
    entries: VecDeque<Result<BufferedEvent<E>, Missed>>,
    /// The total encoded length of the events in `entries`.
    bytes: usize,
    max_events: usize,
    max_bytes: usize,
    /// If set, nothing is dropped, and the caller must check [`is_full`](Self::is_full) instead.
    pub(crate) is_lossless: bool,
}

impl<E> SubscriptionBuffer<E> {
    pub(crate) fn new(max_events: usize, max_bytes: usize, is_lossless: bool) -> Self {
        let max_events = max_events.max(1);
        let lost_before = Vec::new();
        let entries = VecDeque::new();
        Self { lost_before, entries, bytes: 0, max_events, max_bytes, is_lossless }
    }

    /// Whether another event would evict an older one.
    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= self.max_events || self.bytes >= self.max_bytes
    }

    /// Whether this many events, with this total size, would evict nothing.
    pub(crate) fn has_capacity(&self, events: usize, bytes: usize) -> bool {
        self.entries.len() + events <= self.max_events && self.bytes + bytes <= self.max_bytes
    }

    /// The number of buffered events and losses.
    pub(crate) fn len(&self) -> usize {
        self.entries.len() + self.lost_before.len()
    }

    /// Appends an event. Events that were dropped to make room are added to `dropped`.
    pub(crate) fn push(&mut self, event: BufferedEvent<E>, dropped: &mut Vec<E>) {
        while !self.is_lossless
            && (self.entries.len() >= self.max_events
                || (self.bytes + event.bytes > self.max_bytes && !self.entries.is_empty()))
        {
            dropped.extend(self.drop_oldest());
        }
        self.bytes += event.bytes;
        self.entries.push_back(Ok(event));
    }

    /// Appends a loss, merging it into the last entry if that is a loss of the same kind. Evicted
    /// events are added to `dropped`.
    pub(crate) fn push_missed(&mut self, missed: Missed, dropped: &mut Vec<E>) {
        if self.entries.is_empty() {
            return merge(&mut self.lost_before, missed);
        }
        match self.entries.back_mut() {
            Some(Err(last)) if is_same_kind(last, &missed) => last.add(missed.count),
            _ => self.entries.push_back(Err(missed)),
        }
        while !self.is_lossless && self.entries.len() > self.max_events {
            dropped.extend(self.drop_oldest());
        }
    }

    /// The next event or loss.
    pub(crate) fn pop(&mut self) -> Option<Result<BufferedEvent<E>, Missed>> {
        if !self.lost_before.is_empty() {
            return Some(Err(self.lost_before.remove(0)));
        }
        let entry = self.entries.pop_front()?;
        if let Ok(event) = &entry {
            self.bytes -= event.bytes;
        }
        Some(entry)
    }

    /// Puts the `retained` events in front of the buffered ones, and the `evictions` in front of
    /// both. The capacity grows by the retained events.
    ///
    /// A new subscription buffers live events while it fetches the retained ones, so the two can
    /// overlap. `start_positions` maps each publisher that has replied to the sequence number at
    /// which its live events start. The reply replaces that publisher's earlier events and its
    /// losses. A retained event that is already buffered keeps its position.
    ///
    /// Returns the discarded entries, so that the caller can drop them outside its lock.
    pub(crate) fn seed_retained(
        &mut self,
        start_positions: &BTreeMap<NodeId, u64>,
        retained: Vec<BufferedEvent<E>>,
        evictions: Vec<Missed>,
    ) -> VecDeque<Result<BufferedEvent<E>, Missed>> {
        self.grow(retained.len());
        self.max_bytes += retained.iter().map(|event| event.bytes).sum::<usize>();

        // Remove what the replies replace. A retained event that is found in the buffer stays,
        // and is taken out of `unbuffered_retained`.
        let id = |event: &BufferedEvent<E>| (event.publisher.id, event.seq);
        let mut unbuffered_retained: BTreeSet<_> = retained.iter().map(id).collect();
        let (rest, mut replaced): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut self.entries).into_iter().partition(|entry| match entry {
                Ok(event) => {
                    let start = start_positions.get(&event.publisher.id);
                    start.is_none_or(|next| event.seq >= *next)
                        || unbuffered_retained.remove(&id(event))
                }
                Err(missed) => !start_positions.contains_key(&missed.publisher.id),
            });
        self.entries = rest;

        self.lost_before.retain(|missed| !start_positions.contains_key(&missed.publisher.id));
        evictions.into_iter().for_each(|missed| merge(&mut self.lost_before, missed));

        // Prepend the other retained events, in reverse so that they keep their order.
        for event in retained.into_iter().rev() {
            if unbuffered_retained.contains(&id(&event)) {
                self.entries.push_front(Ok(event));
            } else {
                replaced.push_back(Ok(event));
            }
        }

        self.bytes = self.entries.iter().flatten().map(|event| event.bytes).sum();
        replaced
    }

    /// Raises the limit on the number of entries.
    pub(crate) fn grow(&mut self, events: usize) {
        self.max_events = self.max_events.saturating_add(events);
    }

    /// Skips past the last loss, if any. Returns the skipped events.
    pub(crate) fn skip_past_losses(&mut self) -> Vec<E> {
        self.lost_before.clear();
        let Some(last) = self.entries.iter().rposition(Result::is_err) else { return Vec::new() };
        let before: Vec<_> = self.entries.drain(..=last).flatten().collect();
        self.bytes -= before.iter().map(|event| event.bytes).sum::<usize>();
        before.into_iter().map(|event| event.event).collect()
    }

    /// Removes the oldest entry and counts it in `lost_before`. Returns it if it is an event.
    fn drop_oldest(&mut self) -> Option<E> {
        match self.entries.pop_front()? {
            Ok(BufferedEvent { publisher, event, bytes, .. }) => {
                self.bytes -= bytes;
                let missed = Missed::new(&publisher, 1, MissedReason::SlowSubscriber);
                merge(&mut self.lost_before, missed);
                Some(event)
            }
            Err(missed) => {
                merge(&mut self.lost_before, missed);
                None
            }
        }
    }
}

/// Merges a loss into the entry of the same kind. Beyond [`MAX_LOSS_ENTRIES`], losses of several
/// publishers are counted together.
fn merge(losses: &mut Vec<Missed>, missed: Missed) {
    let is_full = losses.len() >= MAX_LOSS_ENTRIES;
    let can_merge = |known: &&mut Missed| {
        is_same_kind(known, &missed) || (is_full && known.reason == missed.reason)
    };
    match losses.iter_mut().find(can_merge) {
        Some(known) => known.add(missed.count),
        None => losses.push(missed),
    }
}

fn is_same_kind(a: &Missed, b: &Missed) -> bool {
    a.reason == b.reason && a.publisher.id == b.publisher.id
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u8) -> NodeRef {
        NodeRef { id: NodeId::from_bytes([id; 32]), name: format!("n{id}").into() }
    }

    fn event(publisher: u8, seq: u64, bytes: usize) -> BufferedEvent<u64> {
        let publisher = Arc::new(node(publisher));
        BufferedEvent { publisher, seq, event: seq, trace: None, cluster: None, bytes }
    }

    fn rest(buffer: &mut SubscriptionBuffer<u64>) -> Vec<Result<u64, u64>> {
        let next = || buffer.pop().map(|one| one.map(|e| e.event).map_err(|m| m.count));
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn buffer_drops_the_oldest_events_and_counts_them_when_it_is_full() {
        let mut buffer = SubscriptionBuffer::new(3, 100, false);
        for seq in 0..5 {
            buffer.push(event(1, seq, 10), &mut Vec::new());
        }
        assert!(buffer.is_full());
        assert_eq!(rest(&mut buffer), [Err(2), Ok(2), Ok(3), Ok(4)]);
        for seq in 0..3 {
            buffer.push(event(1, seq, 60), &mut Vec::new());
        }
        assert_eq!(rest(&mut buffer), [Err(2), Ok(2)]);
        // A single event that is larger than the buffer still fits.
        buffer.push(event(1, 0, 1000), &mut Vec::new());
        assert_eq!(rest(&mut buffer), [Ok(0)]);
        assert_eq!(buffer.bytes, 0);
    }

    #[test]
    fn buffer_reports_a_loss_where_it_happened() {
        let mut buffer = SubscriptionBuffer::new(10, 100, false);
        buffer.push(event(1, 0, 1), &mut Vec::new());
        buffer.push_missed(Missed::new(&node(1), 3, MissedReason::Disconnected), &mut Vec::new());
        buffer.push_missed(Missed::new(&node(1), 4, MissedReason::Disconnected), &mut Vec::new());
        buffer.push_missed(Missed::new(&node(2), 5, MissedReason::Disconnected), &mut Vec::new());
        buffer.push(event(1, 8, 1), &mut Vec::new());
        assert_eq!(rest(&mut buffer), [Ok(0), Err(7), Err(5), Ok(8)]);
    }

    #[test]
    fn lossless_buffer_drops_nothing() {
        let mut buffer = SubscriptionBuffer::new(2, 100, true);
        for seq in 0..10 {
            buffer.push(event(1, seq, 50), &mut Vec::new());
        }
        let missed = Missed::new(&node(1), 3, MissedReason::Unreadable);
        buffer.push_missed(missed, &mut Vec::new());
        assert!(buffer.is_full());
        assert_eq!(rest(&mut buffer).len(), 11);
    }

    #[test]
    fn unread_buffer_keeps_a_bounded_number_of_losses() {
        let mut buffer = SubscriptionBuffer::new(4, 100, false);
        for seq in 0..1000 {
            let publisher = (seq % 3) as u8;
            buffer.push(event(publisher, seq, 1), &mut Vec::new());
            buffer.push_missed(
                Missed::new(&node(publisher), 1, MissedReason::Disconnected),
                &mut Vec::new(),
            );
        }
        assert!(buffer.len() <= 4 + 6, "{}", buffer.len());
        let sum: u64 = rest(&mut buffer).iter().map(|one| one.map_or_else(|n| n, |_| 1)).sum();
        assert_eq!(sum, 2000);
    }

    #[test]
    fn buffer_begins_after_the_last_loss_when_a_subscription_is_ready() {
        let mut buffer = SubscriptionBuffer::new(10, 100, false);
        for seq in [1, 2] {
            buffer.push(event(1, seq, 1), &mut Vec::new());
            buffer
                .push_missed(Missed::new(&node(1), 3, MissedReason::Disconnected), &mut Vec::new());
        }
        buffer.push(event(1, 9, 5), &mut Vec::new());
        assert_eq!(buffer.skip_past_losses(), [1, 2]);
        assert_eq!((buffer.bytes, rest(&mut buffer)), (5, vec![Ok(9)]));
    }

    #[test]
    fn buffer_begins_with_the_last_events_and_without_older_ones() {
        let mut buffer = SubscriptionBuffer::new(10, 100, false);
        buffer.push(event(1, 6, 1), &mut Vec::new());
        buffer.push(event(2, 1, 1), &mut Vec::new());
        buffer.push(event(1, 7, 1), &mut Vec::new());
        buffer.push(event(1, 8, 1), &mut Vec::new());
        let start_positions = BTreeMap::from([(node(1).id, 8)]);
        let missed = Missed::new(&node(1), 5, MissedReason::NotKept);
        let retained = vec![event(1, 3, 1), event(1, 7, 1)];
        assert_eq!(buffer.seed_retained(&start_positions, retained, vec![missed]).len(), 2);
        assert_eq!(rest(&mut buffer), [Err(5), Ok(3), Ok(1), Ok(7), Ok(8)]);
    }

    #[test]
    fn buffer_begins_with_the_last_events_of_several_nodes_in_their_order() {
        let mut buffer = SubscriptionBuffer::new(10, 100, false);
        buffer.push(event(3, 1, 1), &mut Vec::new());
        // This retained event is already buffered, and keeps its position.
        buffer.push(event(1, 7, 9), &mut Vec::new());
        buffer.push_missed(Missed::new(&node(2), 4, MissedReason::Disconnected), &mut Vec::new());
        buffer.push(event(2, 5, 1), &mut Vec::new());
        let start_positions = BTreeMap::from([(node(1).id, 8), (node(2).id, 5)]);
        let retained = vec![event(2, 4, 9), event(1, 6, 9), event(1, 7, 9)];
        buffer.seed_retained(&start_positions, retained, Vec::new());
        assert_eq!(buffer.bytes, 29);
        assert_eq!(rest(&mut buffer), [Ok(4), Ok(6), Ok(1), Ok(7), Ok(5)]);
    }
}
