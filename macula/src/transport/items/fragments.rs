//! Queues the items that arrive as fragments on the lane, until their reader takes them.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// Shorter fragments are joined, so that the queue's overhead stays small beside its content.
const MIN_CHUNK: usize = 4 << 10;

#[derive(Debug, Default)]
pub(super) struct ItemFragments {
    /// The fragments continue a QUIC stream, which must be read first.
    pub(super) follows_stream: bool,
    /// The sender has truncated the stream after these fragments.
    pub(super) is_truncated: bool,
    chunks: VecDeque<Bytes>,
    /// The bytes that follow `chunks`.
    last: BytesMut,
    len: usize,
}

impl ItemFragments {
    /// The number of queued bytes.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push(&mut self, bytes: Bytes) {
        self.len += bytes.len();
        self.is_truncated |= bytes.is_empty();
        if bytes.len() < MIN_CHUNK {
            return self.last.extend_from_slice(&bytes);
        }
        self.close_last();
        self.chunks.push_back(bytes);
    }

    /// Moves the queued bytes to `chunks`, and returns their number.
    pub(super) fn take(&mut self, chunks: &mut VecDeque<Bytes>) -> usize {
        self.close_last();
        chunks.append(&mut self.chunks);
        std::mem::take(&mut self.len)
    }

    fn close_last(&mut self) {
        if !self.last.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.last).freeze());
        }
    }
}
