//! Reads the frames of a lane from a socket.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, ReadHalf};

use super::{SocketEnd, SocketProgress};
use crate::limits::LANE_FRAME;
use crate::transport::tunnel::ByteStream;
use crate::wire::WireError;

/// The capacity of the read buffer, in bytes.
const BUFFER: usize = 2 * LANE_FRAME;
/// A shorter frame is copied, so that it does not keep the read buffer alive.
const MIN_SHARED_FRAME: usize = 16 << 10;

pub(crate) struct SocketReader {
    /// `None` after an error or the end of the stream.
    half: Option<ReadHalf<Box<dyn ByteStream>>>,
    buffer: BytesMut,
    pub(super) progress: Arc<SocketProgress>,
}

impl SocketReader {
    pub(super) fn new(half: ReadHalf<Box<dyn ByteStream>>, progress: Arc<SocketProgress>) -> Self {
        Self { half: Some(half), buffer: BytesMut::new(), progress }
    }

    /// Reads what has arrived. A failed socket stays pending, and makes the writer return to QUIC.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Move a partial frame only if it cannot be completed in place.
        let needed = self.next_length().map_or(0, |length| length.min(LANE_FRAME) + 4);
        if self.buffer.capacity() < needed.max(self.buffer.len() + MIN_SHARED_FRAME) {
            self.buffer.reserve(BUFFER.saturating_sub(self.buffer.len()));
        }
        let mut polled = Poll::Pending;
        while self.buffer.len() < self.buffer.capacity()
            && let Some(half) = &mut self.half
        {
            let read = pin!(half.read_buf(&mut self.buffer)).poll(cx);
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
            self.progress.end(SocketEnd::from(error));
        }
        polled
    }

    /// Takes the next complete frame.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Bytes>, WireError> {
        let Some(length) = self.next_length() else { return Ok(None) };
        if length > LANE_FRAME {
            return Err(WireError::FrameTooLong { length, limit: LANE_FRAME });
        }
        let Some(content) = self.buffer.get(4..4 + length) else { return Ok(None) };
        if length < MIN_SHARED_FRAME {
            let frame = Bytes::copy_from_slice(content);
            self.buffer.advance(4 + length);
            return Ok(Some(frame));
        }
        self.buffer.advance(4);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }

    fn next_length(&self) -> Option<usize> {
        self.buffer.first_chunk().map(|prefix| u32::from_le_bytes(*prefix) as usize)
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

impl fmt::Debug for SocketReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketReader").field("progress", &self.progress).finish_non_exhaustive()
    }
}
