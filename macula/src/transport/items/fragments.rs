//! Queues the items that arrive as fragments on the lane, until their reader takes them.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// Shorter fragments are joined, so that the queue's overhead stays small beside its content.
const MIN_CHUNK: usize = 4 << 10;
/// The size of a read. The reader grants credit between reads, and the sender's idle timeout takes
/// that credit as progress, so a slow reader must not take everything in one read.
const READ_BYTES: usize = 32 << 10;

#[derive(Debug, Default)]
pub(super) struct ItemFragments {
    /// The fragments continue a QUIC stream, which must be read first.
    pub(super) follows_stream: bool,
    /// The sender has truncated the stream after these fragments.
    pub(super) is_truncated: bool,
    chunks: VecDeque<Bytes>,
    /// The bytes that follow `chunks`.
    tail: BytesMut,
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
            return self.tail.extend_from_slice(&bytes);
        }
        self.freeze_tail();
        self.chunks.push_back(bytes);
    }

    /// Takes the next bytes. If they start an item, they are not cut within that item, which the
    /// reader would then have to copy.
    pub(super) fn take(&mut self, starts_item: bool) -> Option<Bytes> {
        if self.chunks.is_empty() {
            self.freeze_tail();
        }
        let chunk = self.chunks.front_mut()?;
        let prefix = chunk.first_chunk().filter(|_| starts_item);
        let item_len = prefix.map_or(0, |prefix| u32::from_le_bytes(*prefix).saturating_add(4));
        let taken = chunk.split_to(chunk.len().min(READ_BYTES.max(item_len as usize)));
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        self.len -= taken.len();
        Some(taken)
    }

    fn freeze_tail(&mut self) {
        if !self.tail.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.tail).freeze());
        }
    }
}
