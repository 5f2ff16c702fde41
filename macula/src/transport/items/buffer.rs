use std::collections::VecDeque;

use bytes::Bytes;

use crate::wire::FrameDecoder;

/// The size in bytes at which a buffer must be flushed before more is appended.
const FLUSH_THRESHOLD: usize = 64 << 10;

/// Write buffer for the items of a stream.
///
/// Small items are coalesced. The tail of a large item can keep its own allocation, to avoid a
/// copy.
#[derive(Debug, Default)]
pub struct ItemBuffer {
    /// Complete, non-empty chunks, oldest first.
    chunks: VecDeque<Bytes>,
    /// The trailing bytes that follow `chunks`.
    tail: Vec<u8>,
    len: usize,
    max_item_bytes: Option<u32>,
}

impl ItemBuffer {
    pub(super) fn new(max_item_bytes: Option<u32>) -> Self {
        Self { max_item_bytes, ..Self::default() }
    }

    /// The receiver rejects any longer item by its length alone, so the rest of such an item need
    /// not be written.
    pub fn max_item_bytes(&self) -> usize {
        self.max_item_bytes.map_or(usize::MAX, |limit| limit as usize)
    }

    /// Appends an item. `write` writes the item or a prefix of it, and returns any remainder that
    /// should not be copied. On error, nothing is appended.
    #[inline]
    pub fn push<E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<Option<Bytes>, E>,
    ) -> Result<(), E> {
        let before = self.tail.len();
        self.tail.extend_from_slice(&[0; 4]);
        let rest = write(&mut self.tail).inspect_err(|_| self.tail.truncate(before))?;

        let frame_len = self.tail.len() - before + rest.as_ref().map_or(0, Bytes::len);
        let length = u32::try_from(frame_len - 4).unwrap_or(u32::MAX);
        if let Some(prefix) = self.tail.get_mut(before..before + 4) {
            prefix.copy_from_slice(&length.to_le_bytes());
        }
        self.len += frame_len;

        if let Some(rest) = rest.filter(|rest| !rest.is_empty()) {
            self.freeze_tail();
            self.chunks.push_back(rest);
        }
        Ok(())
    }

    /// Whether the buffer must be flushed before more is appended.
    pub fn is_full(&self) -> bool {
        self.len >= FLUSH_THRESHOLD
    }

    /// Whether everything is written.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Takes all items.
    pub fn take_items(&mut self) -> Vec<Bytes> {
        let mut frames = FrameDecoder::new(usize::MAX);
        frames.push(self.take_all());
        std::iter::from_fn(|| frames.next_frame().ok().flatten()).collect()
    }

    /// The number of bytes that are not written yet.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends the end-of-stream marker: an empty frame. Items are never empty, so the marker is
    /// unambiguous.
    pub fn push_end(&mut self) {
        self.tail.extend_from_slice(&[0; 4]);
        self.len += 4;
    }

    /// Moves up to `max_bytes` bytes from the front into `chunks`, limited by that slice's length.
    pub(super) fn take(&mut self, max_bytes: usize, chunks: &mut [Bytes]) -> usize {
        self.freeze_tail();
        let mut taken = 0;
        let mut remaining = max_bytes;
        for slot in chunks {
            let Some(chunk) = self.chunks.front_mut().filter(|_| remaining > 0) else { break };
            *slot = chunk.split_to(chunk.len().min(remaining));
            remaining -= slot.len();
            taken += 1;
            if chunk.is_empty() {
                self.chunks.pop_front();
            }
        }
        self.len -= max_bytes - remaining;
        taken
    }

    /// Returns an unwritten chunk to the buffer.
    pub(super) fn put_back(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.len += chunk.len();
            self.chunks.push_front(chunk);
        }
    }

    /// Takes all bytes as one contiguous buffer.
    pub(super) fn take_all(&mut self) -> Bytes {
        self.freeze_tail();
        self.len = 0;
        match self.chunks.len() {
            0 | 1 => self.chunks.pop_front().unwrap_or_default(),
            _ => {
                let mut all = Vec::new();
                for chunk in std::mem::take(&mut self.chunks) {
                    all.extend_from_slice(&chunk);
                }
                all.into()
            }
        }
    }

    fn freeze_tail(&mut self) {
        if !self.tail.is_empty() {
            // The next chunk is about as long. Without a margin, its last item would reallocate it.
            let next_buffer = Vec::with_capacity(self.tail.len().min(FLUSH_THRESHOLD) * 9 / 8);
            self.chunks.push_back(std::mem::replace(&mut self.tail, next_buffer).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Items keep their order regardless of how the bytes are split.
        #[test]
        fn item_buffer_preserves_all_items_and_their_order_for_any_split(
            items in prop::collection::vec((prop::collection::vec(any::<u8>(), 1..50), any::<bool>()), 0..30),
            cuts in prop::collection::vec(1..200_usize, 1..20),
        ) {
            let (mut buffer, mut frames) = (ItemBuffer::default(), FrameDecoder::new(1000));
            for (item, is_shared) in &items {
                let Ok(()) = buffer.push(|out| {
                    let (begin, rest) = item.split_at(if *is_shared { item.len() / 2 } else { item.len() });
                    out.extend_from_slice(begin);
                    Ok::<_, std::convert::Infallible>(is_shared.then(|| Bytes::copy_from_slice(rest)))
                });
            }
            let refused = buffer.push(|out| { out.push(1); Err(()) });
            prop_assert_eq!(refused, Err(()));
            let mut read = Vec::new();
            for cut in cuts.iter().cycle() {
                let mut chunks = [Bytes::new(), Bytes::new()];
                let before = buffer.len();
                let taken = buffer.take(*cut, &mut chunks);
                let bytes: usize = chunks.iter().map(Bytes::len).sum();
                prop_assert!(bytes <= *cut && before - buffer.len() == bytes);
                for chunk in chunks.into_iter().take(taken) {
                    frames.push(chunk);
                    while let Some(item) = frames.next_frame().unwrap() {
                        read.push(item.to_vec());
                    }
                }
                if buffer.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(read, items.into_iter().map(|(item, _)| item).collect::<Vec<_>>());
        }
    }
}
