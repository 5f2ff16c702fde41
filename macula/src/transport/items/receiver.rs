use std::collections::VecDeque;
use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quinn::RecvStream;
use tokio::time::{Instant, Sleep, sleep_until};

use super::credit::ReceiveWindow;
use super::{FirstItems, ItemSource, ItemsError};
use crate::limits::ITEM_WINDOW;
use crate::transport::link::PeerLink;
use crate::wire::{FrameDecoder, ITEMS_MOVED, ItemStreamId, Message, WireError};

/// The number of packets taken from a stream per read.
const CHUNKS_PER_READ: usize = 32;

/// Receives the items of a call sequentially. The reader reads only when polled, so a stalled
/// reader applies backpressure to the sender.
pub struct ItemReader {
    link: Arc<PeerLink>,
    id: ItemStreamId,
    window: ReceiveWindow,
    /// Times the grant interval of an input stream, so that an item costs no clock read.
    grant_timer: Option<Pin<Box<Sleep>>>,
    frames: FrameDecoder,
    /// Received chunks not yet passed to the frame decoder.
    chunks: VecDeque<Bytes>,
    /// `None` until the peer has opened the stream.
    stream: Option<RecvStream>,
    /// The remaining items arrive as fragments on the lane.
    is_on_lane: bool,
    has_ended: bool,
    defers_end: bool,
}

impl ItemReader {
    /// Creates the reader for an outgoing call's response, starting with the items in `first`.
    pub(crate) fn for_reply(
        link: Arc<PeerLink>,
        call: u64,
        first: FirstItems,
    ) -> Result<Self, ItemsError> {
        let id = ItemStreamId { call, is_input: false };
        let mut reader = Self::new(link, id, ITEM_WINDOW);
        reader.record_read(first.items.len())?;
        reader.frames.push(first.items);
        Ok(reader)
    }

    /// Creates the reader for an incoming call's input.
    pub(crate) fn for_input(link: Arc<PeerLink>, call: u64) -> Self {
        let id = ItemStreamId { call, is_input: true };
        link.expect_items(id);
        let mut reader = Self::new(link, id, 0);

        // The timer is never polled, so only `reset` starts it.
        let due = reader.window.next_grant_at();
        reader.grant_timer.insert(Box::pin(sleep_until(due))).as_mut().reset(due);
        reader
    }

    fn new(link: Arc<PeerLink>, id: ItemStreamId, credit: u64) -> Self {
        let window = ReceiveWindow::new(credit, Instant::now());
        let chunks = VecDeque::new();
        let frames = FrameDecoder::new(link.items.max_item_bytes.load(Ordering::Relaxed));
        Self {
            link,
            id,
            window,
            grant_timer: None,
            frames,
            chunks,
            stream: None,
            is_on_lane: false,
            has_ended: false,
            defers_end: false,
        }
    }

    /// For a proxy: tells the sender that its input was read only when this reader is dropped.
    pub fn defer_end(&mut self) {
        self.defers_end = true;
    }

    /// For a proxy: restarts the sender's idle timeout, because the final reader has made progress.
    pub fn report_progress(&mut self) {
        if let Some(bytes) = self.window.grant_for_progress(Instant::now()) {
            self.link.lane.push_if_open(&Message::Credit { id: self.id, bytes });
        }
    }

    /// Polls for the next item, or `None` at the end of the stream. Once the stream is lost, no
    /// more items arrive.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, ItemsError>> {
        loop {
            if self.has_ended {
                return Poll::Ready(Ok(None));
            }
            match self.frames.next_frame() {
                Ok(Some(item)) if item.is_empty() => {
                    self.has_ended = true;
                    if !self.defers_end {
                        self.report_end();
                    }
                    continue;
                }
                Ok(Some(item)) => {
                    if self.grant_timer.as_ref().is_some_and(|timer| timer.is_elapsed()) {
                        self.report_input_progress();
                    }
                    return Poll::Ready(Ok(Some(item)));
                }
                Ok(None) => {}
                Err(WireError::FrameTooLong { length, .. })
                    if length == ITEMS_MOVED as usize && self.stream.is_some() =>
                {
                    self.frames.take_rest();
                    self.chunks.clear();
                    self.stream = None;
                    self.is_on_lane = true;
                }
                Err(WireError::FrameTooLong { limit, .. }) => {
                    return Poll::Ready(Err(ItemsError::TooLarge { limit }));
                }
                Err(_) => return Poll::Ready(Err(ItemsError::Lost)),
            }
            if let Some(chunk) = self.chunks.pop_front() {
                self.frames.push(chunk);
                continue;
            }
            self.grant();
            if self.stream.is_some() {
                ready!(self.poll_read(cx))?;
                continue;
            }
            if self.is_on_lane {
                let starts_item = self.frames.len() == 0;
                let bytes = ready!(self.link.items.poll_fragments(self.id, starts_item, cx))?;
                self.record_read(bytes.len())?;
                self.frames.push(bytes);
                continue;
            }
            let ItemSource::Stream(incoming) = ready!(self.link.items.poll_source(self.id, cx))?
            else {
                self.is_on_lane = true;
                continue;
            };
            let mut frames = incoming.frames;
            // Data that arrived with the stream's first message counts against the window, too.
            let buffered = frames.take_rest();
            self.record_read(buffered.len())?;
            self.frames.push(buffered);
            self.stream = Some(incoming.stream);
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ItemsError>> {
        let Some(stream) = &mut self.stream else { return Poll::Ready(Err(ItemsError::Lost)) };
        let mut chunks: [Bytes; CHUNKS_PER_READ] = std::array::from_fn(|_| Bytes::new());
        // `read_chunks` is cancel-safe, and the waker stays registered with the stream.
        let read = match ready!(pin!(stream.read_chunks(&mut chunks)).poll(cx)) {
            Ok(Some(read)) => read,
            Ok(None) | Err(_) => return Poll::Ready(Err(ItemsError::Lost)),
        };
        self.chunks.extend(chunks.into_iter().take(read));
        let bytes: usize = self.chunks.iter().map(Bytes::len).sum();
        self.link.mark_received();
        Poll::Ready(self.record_read(bytes))
    }

    /// Counts bytes that were read. A peer that exceeds its credit violates the protocol.
    fn record_read(&mut self, bytes: usize) -> Result<(), ItemsError> {
        self.link.socket.record_load(bytes);
        self.window.read(bytes as u64).inspect_err(|_| self.link.close_for_violation())
    }

    /// For an input stream, notifies the caller, which then starts its reply timeout.
    fn report_end(&self) {
        if self.id.is_input && self.window.has_started() {
            self.link.lane.push_if_open(&Message::Credit { id: self.id, bytes: 0 });
        }
    }

    /// The caller's idle timeout sees only credit, and one read can buffer thousands of items.
    #[cold]
    fn report_input_progress(&mut self) {
        if let Some(bytes) = self.window.grant_for_item(Instant::now()) {
            self.link.lane.push_if_open(&Message::Credit { id: self.id, bytes });
        }
        if let Some(timer) = &mut self.grant_timer {
            timer.as_mut().reset(self.window.next_grant_at());
        }
    }

    fn grant(&mut self) {
        if let Some(bytes) = self.window.grant(&self.link.items.budget, Instant::now()) {
            self.link.lane.push_if_open(&Message::Credit { id: self.id, bytes });
        }
    }
}

impl Drop for ItemReader {
    fn drop(&mut self) {
        if self.defers_end || !self.has_ended {
            self.report_end();
        }
        self.link.items.budget.release(self.window.borrowed_bytes());
        self.link.items.forget(self.id);
    }
}

impl fmt::Debug for ItemReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ItemReader").field("id", &self.id).finish_non_exhaustive()
    }
}
