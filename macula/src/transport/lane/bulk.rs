//! Bulk data on a lane: large frames and stream items, in fragments.
//!
//! The writer takes a few fragments with each batch of small messages, so that a small message
//! never waits for a whole transfer. Nothing is copied.

use std::collections::VecDeque;

use bytes::Bytes;
use nebula_util::discard::Discard as _;
use tokio::sync::oneshot;

use crate::limits::{BODY_SLOTS, MAX_FRAGMENT_BYTES};
use crate::wire::LinkMessage;

/// The bytes of large frames, and those of items, after which a batch is complete.
const BATCH_BYTES: usize = 2 * MAX_FRAGMENT_BYTES;
/// Senders of items wait while more than this many bytes of items are queued.
const ITEMS_HIGH_WATER: usize = 512 << 10;

/// Resolves when the writer has taken the data, and fails if the lane closes first.
pub(crate) type DequeueSignal = oneshot::Receiver<()>;

#[derive(Debug, Default)]
pub(crate) struct BulkQueue {
    /// The frames that take turns, with their slots.
    active: VecDeque<(u8, LargeFrame)>,
    /// The frames that wait for a slot.
    waiting: VecDeque<LargeFrame>,
    /// Encoded frames of item streams, in order.
    items: VecDeque<(Vec<Bytes>, Option<oneshot::Sender<()>>)>,
    item_bytes: usize,
}

#[derive(Debug)]
struct LargeFrame {
    /// What is not taken yet.
    chunks: VecDeque<Bytes>,
    has_started: bool,
    dequeued: oneshot::Sender<()>,
}

impl LargeFrame {
    /// Appends the next fragment to `out`, and returns the number of the frame's bytes in it.
    fn take(&mut self, fragment: &LinkMessage, out: &mut VecDeque<Bytes>) -> usize {
        let start = out.len();
        let mut remaining = MAX_FRAGMENT_BYTES;
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| chunk.len() <= remaining) {
            remaining -= chunk.len();
            out.push_back(chunk);
        }
        if let Some(chunk) = self.chunks.front_mut().filter(|_| remaining > 0) {
            out.push_back(chunk.split_to(std::mem::take(&mut remaining)));
        }
        out.insert(start, fragment.frame(MAX_FRAGMENT_BYTES - remaining));
        self.has_started = true;
        MAX_FRAGMENT_BYTES - remaining
    }
}

impl BulkQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.waiting.is_empty() && self.items.is_empty()
    }

    /// Queues a large frame. Dropping the result abandons the frame.
    pub(crate) fn push_frame(&mut self, chunks: Vec<Bytes>) -> DequeueSignal {
        if self.waiting.len() == self.waiting.capacity() {
            // While the writer is blocked, abandoned frames must not accumulate.
            self.waiting.retain(|frame| !frame.dequeued.is_closed());
        }
        let (dequeued, receiver) = oneshot::channel();
        self.waiting.push_back(LargeFrame { chunks: chunks.into(), has_started: false, dequeued });
        receiver
    }

    /// Queues an encoded frame behind all items. If the queue is full, the sender must await the
    /// result before it queues more.
    pub(crate) fn push_items(&mut self, frame: Vec<Bytes>) -> Option<DequeueSignal> {
        self.item_bytes += frame.iter().map(Bytes::len).sum::<usize>();
        let (dequeued, receiver) =
            (self.item_bytes > ITEMS_HIGH_WATER).then(oneshot::channel).unzip();
        self.items.push_back((frame, dequeued));
        receiver
    }

    /// Appends the next fragments to `out`.
    pub(super) fn take(&mut self, out: &mut VecDeque<Bytes>) {
        let bytes_to_leave = self.item_bytes.saturating_sub(BATCH_BYTES);
        while self.item_bytes > bytes_to_leave
            && let Some((frame, dequeued)) = self.items.pop_front()
        {
            self.item_bytes -= frame.iter().map(Bytes::len).sum::<usize>();
            out.extend(frame);
            // The sender may have stopped waiting.
            let _ = dequeued.map(|dequeued| dequeued.send(()));
        }
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some((slot, mut frame)) = self.next_frame()
        {
            let fragment = LinkMessage::BodyFragment { slot, bytes: Bytes::new() };
            if frame.dequeued.is_closed() {
                out.extend(frame.has_started.then(|| fragment.frame(0)));
                continue;
            }
            bytes += frame.take(&fragment, out);
            if frame.chunks.is_empty() {
                frame.dequeued.send(()).discard("the receiver may be gone");
            } else {
                self.active.push_back((slot, frame));
            }
        }
    }

    /// Removes the frame whose turn it is.
    fn next_frame(&mut self) -> Option<(u8, LargeFrame)> {
        if !self.waiting.is_empty()
            && let Some(slot) =
                (0..BODY_SLOTS).find(|slot| self.active.iter().all(|(used, _)| used != slot))
        {
            return Some((slot, self.waiting.pop_front()?));
        }
        self.active.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{FrameDecoder, Message};

    /// The slot and the length of each fragment of the next batch.
    fn take(queue: &mut BulkQueue) -> Vec<(u8, usize)> {
        let (mut out, mut frames) = (VecDeque::new(), FrameDecoder::new(usize::MAX));
        queue.take(&mut out);
        frames.push(out.make_contiguous().concat().into());
        let fragment = |frame| match Message::decode(frame) {
            Ok(Message::Link(LinkMessage::BodyFragment { slot, bytes })) => (slot, bytes.len()),
            other => panic!("{other:?}"),
        };
        std::iter::from_fn(|| frames.next_frame().unwrap()).map(fragment).collect()
    }

    #[test]
    fn large_frames_take_turns_and_an_abandoned_frame_frees_its_slot() {
        let mut queue = BulkQueue::default();
        let mut push = |length| queue.push_frame(vec!["h".into(), vec![0; length].into()]);
        let (long, mut short, unsent) =
            (push(9 * MAX_FRAGMENT_BYTES), push(MAX_FRAGMENT_BYTES + 5), push(MAX_FRAGMENT_BYTES));
        drop(unsent);
        assert_eq!(take(&mut queue), [(0, MAX_FRAGMENT_BYTES), (1, MAX_FRAGMENT_BYTES)]);
        assert!(short.try_recv().is_err());
        drop(long);
        assert_eq!(take(&mut queue), [(0, 0), (1, 6)]);
        assert!(short.try_recv().is_ok() && queue.is_empty());
    }

    #[test]
    fn sender_of_items_waits_while_the_queue_is_full() {
        let mut queue = BulkQueue::default();
        let frame = || vec![Bytes::from(vec![0; ITEMS_HIGH_WATER])];
        assert!(queue.push_items(frame()).is_none());
        let mut dequeued = queue.push_items(frame()).unwrap();
        queue.take(&mut VecDeque::new());
        assert!(dequeued.try_recv().is_err());
        queue.take(&mut VecDeque::new());
        assert!(dequeued.try_recv().is_ok());
    }
}
