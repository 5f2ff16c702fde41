//! Reads the frames of a lane from a socket.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, ReadHalf};

use super::buffers::BufferPool;
use super::{SocketCloseReason, SocketProgress};
use crate::limits::MAX_LANE_FRAME_BYTES;
use crate::transport::tunnel::ByteStream;
use crate::wire::{LinkMessage, WireError};

/// The bytes that a read may add beyond the current frame.
const READ_AHEAD: usize = 64 << 10;
/// The same after a large frame. Another one is likely to follow, and it is read to the right place
/// only if its length is known first.
const SHORT_READ_AHEAD: usize = 256;
/// The bytes of a body fragment's kind and slot.
const FRAGMENT_HEAD: usize = 2;
/// A shorter frame is copied, so that it does not keep the read buffer alive.
const MIN_SHARED_FRAME: usize = 16 << 10;
/// Frames that arrive together share a block of up to this size, which spares each an allocation.
const BLOCK_BYTES: usize = 1000;

pub(crate) struct SocketReader {
    /// `None` after an error or the end of the stream.
    half: Option<ReadHalf<Box<dyn ByteStream>>>,
    buffer: BytesMut,
    /// Short frames that were copied out of `buffer` together, with their length prefixes.
    block: Bytes,
    pool: BufferPool,
    follows_large_frame: bool,
    pub(super) progress: Arc<SocketProgress>,
}

impl SocketReader {
    pub(super) fn new(half: ReadHalf<Box<dyn ByteStream>>, progress: Arc<SocketProgress>) -> Self {
        let (buffer, block, pool) = Default::default();
        Self { half: Some(half), buffer, block, pool, follows_large_frame: false, progress }
    }

    /// Reads what has arrived. A failed socket stays pending, and makes the writer return to QUIC.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let frame = self.next_length().map_or(4, |length| length.min(MAX_LANE_FRAME_BYTES) + 4);
        let is_large = self.follows_large_frame || frame >= MIN_SHARED_FRAME;
        let ahead = if is_large { SHORT_READ_AHEAD } else { READ_AHEAD };
        let end = frame.max(self.buffer.len()) + ahead;
        if self.buffer.capacity() < end {
            self.pool.refill(&mut self.buffer);
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        let max_bytes = end - buffer.len();
        let polled = self.poll_fill((&mut buffer).limit(max_bytes), cx);
        self.buffer = buffer;
        polled
    }

    /// Like [`poll_read`](Self::poll_read), but appends to `body`, up to a length of `end`.
    pub(crate) fn poll_read_into(
        &mut self,
        body: &mut Vec<u8>,
        end: usize,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let max_bytes = end.saturating_sub(body.len());
        self.poll_fill(body.limit(max_bytes), cx)
    }

    fn poll_fill(&mut self, mut into: impl BufMut, cx: &mut Context<'_>) -> Poll<()> {
        let mut polled = Poll::Pending;
        while into.has_remaining_mut()
            && let Some(half) = &mut self.half
        {
            let read = pin!(half.read_buf(&mut into)).poll(cx);
            let error = match read {
                Poll::Pending => break,
                Poll::Ready(Ok(1..)) => {
                    polled = Poll::Ready(());
                    continue;
                }
                Poll::Ready(Ok(0)) => ErrorKind::UnexpectedEof,
                Poll::Ready(Err(error)) => error.kind(),
            };
            self.half = None;
            self.progress.request_close(SocketCloseReason::from(error));
        }
        polled
    }

    /// Takes the next complete frame.
    #[inline]
    pub(crate) fn next_frame(&mut self) -> Result<Option<Bytes>, WireError> {
        let Some(length) = frame_length(&self.block) else { return self.next_block() };
        self.block.advance(4);
        Ok(Some(self.block.split_to(length)))
    }

    /// Takes the next complete frame from the buffer, and copies those that follow it too.
    fn next_block(&mut self) -> Result<Option<Bytes>, WireError> {
        let Some(length) = self.next_length() else { return Ok(None) };
        if length > MAX_LANE_FRAME_BYTES {
            return Err(WireError::FrameTooLong { length, limit: MAX_LANE_FRAME_BYTES });
        }
        if self.buffer.len() < 4 + length {
            return Ok(None);
        }

        self.follows_large_frame = length >= MIN_SHARED_FRAME;
        self.buffer.advance(4);
        if self.follows_large_frame {
            return Ok(Some(self.buffer.split_to(length).freeze()));
        }

        let limit = BLOCK_BYTES.min(self.buffer.len());
        let frame_end =
            |start: usize| frame_length(self.buffer.get(start..)?)?.checked_add(start + 4);
        let mut end = length;
        while let Some(next) = frame_end(end).filter(|next| *next <= limit) {
            end = next;
        }

        self.block = Bytes::copy_from_slice(self.buffer.get(..end).unwrap_or_default());
        self.buffer.advance(end);
        Ok(Some(self.block.split_to(length)))
    }

    /// The slot and the length of the next frame if it is a body fragment. Call it only after
    /// [`next_frame`](Self::next_frame) has returned `None`.
    pub(crate) fn incomplete_fragment(&self) -> Option<(u8, usize)> {
        let slot = LinkMessage::peek_slot(self.buffer.get(4..)?)?;
        Some((slot, self.next_length()?.checked_sub(FRAGMENT_HEAD)?))
    }

    /// Appends the received bytes of the incomplete fragment to `body`. The rest must be read with
    /// [`poll_read_into`](Self::poll_read_into).
    pub(crate) fn take_incomplete_fragment(&mut self, body: &mut Vec<u8>) {
        body.extend_from_slice(self.buffer.get(4 + FRAGMENT_HEAD..).unwrap_or_default());
        self.buffer.clear();
        self.follows_large_frame = true;
    }

    /// Counts a body fragment with this many bytes as handled.
    pub(crate) fn count_fragment(&self, length: usize) {
        self.count(FRAGMENT_HEAD + length);
    }

    fn next_length(&self) -> Option<usize> {
        frame_length(&self.buffer)
    }

    /// Counts a frame of the peer's lane as handled.
    pub(crate) fn count(&self, frame_length: usize) {
        self.progress.received.store(self.received() + 4 + frame_length as u64, Relaxed);
    }

    /// The bytes of the peer's lane that were handled.
    pub(crate) fn received(&self) -> u64 {
        self.progress.received.load(Relaxed)
    }

    pub(crate) fn on_ack(&self, offset: u64) {
        self.progress.acked.store(offset, Relaxed);
    }
}

/// The length of the frame at the start of `bytes`, without its prefix.
#[inline]
fn frame_length(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|prefix| u32::from_le_bytes(*prefix) as usize)
}

impl fmt::Debug for SocketReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketReader").field("progress", &self.progress).finish_non_exhaustive()
    }
}
