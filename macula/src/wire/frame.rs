//! Splits a byte stream into frames, and a frame into fields.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};

use super::{Message, WireError};

const LENGTH_PREFIX_BYTES: usize = 4;
/// The size of a message's kind and call id.
const HEAD_BYTES: usize = 11;
/// Limit on the capacity reserved for a frame, as a multiple of the bytes received so far.
const MAX_RESERVE_FACTOR: usize = 16;

/// Splits a byte stream into frames.
#[derive(Debug)]
pub(crate) struct FrameDecoder {
    /// A partial frame that spans several reads.
    partial: BytesMut,
    /// The received bytes that follow the partial frame.
    rest: Bytes,
    limit: usize,
}

impl FrameDecoder {
    /// Creates a decoder that rejects a frame longer than `limit` bytes as soon as its length is
    /// read.
    pub(crate) fn new(limit: usize) -> Self {
        Self { partial: BytesMut::new(), rest: Bytes::new(), limit }
    }

    /// Appends received bytes. The caller drains all frames before pushing more, so the buffer
    /// never holds more than one frame and one read.
    pub(crate) fn push(&mut self, bytes: Bytes) {
        self.partial.extend_from_slice(&self.rest);
        self.rest = bytes;
    }

    /// The number of buffered bytes not yet returned as a frame.
    pub(crate) fn len(&self) -> usize {
        self.partial.len() + self.rest.len()
    }

    /// Takes the buffered bytes not yet returned as a frame.
    pub(crate) fn take_rest(&mut self) -> Bytes {
        if self.partial.is_empty() {
            return std::mem::take(&mut self.rest);
        }
        self.fill_partial(usize::MAX);
        std::mem::take(&mut self.partial).freeze()
    }

    /// The call id of the partially received message, if its frame is longer than `limit`: `Ok` for
    /// a request, `Err` for a reply.
    pub(crate) fn oversized_call_id(&mut self, limit: usize) -> Option<Result<u64, u64>> {
        self.fill_partial(LENGTH_PREFIX_BYTES + HEAD_BYTES);
        let length =
            u32::from_le_bytes(*self.partial.first_chunk::<LENGTH_PREFIX_BYTES>()?) as usize;
        let head = self.partial.get(LENGTH_PREFIX_BYTES..).filter(|_| length > limit)?;
        Message::peek_call_id(head)
    }

    /// The next complete frame, if any. Zero-copy unless the frame spans several reads.
    #[inline]
    pub(crate) fn next_frame(&mut self) -> Result<Option<Bytes>, WireError> {
        if self.partial.is_empty() {
            let Some(prefix) = self.rest.first_chunk::<LENGTH_PREFIX_BYTES>() else {
                return Ok(None);
            };
            let length = self.length(*prefix)?;
            if self.rest.len() < LENGTH_PREFIX_BYTES + length {
                return Ok(None);
            }
            self.rest.advance(LENGTH_PREFIX_BYTES);
            return Ok(Some(self.rest.split_to(length)));
        }
        self.fill_partial(LENGTH_PREFIX_BYTES);
        let Some(prefix) = self.partial.first_chunk::<LENGTH_PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = self.length(*prefix)?;
        if self.len() < LENGTH_PREFIX_BYTES + length {
            // Reserve capacity for the rest, but not much more than the peer has actually sent.
            let missing = LENGTH_PREFIX_BYTES + length - self.partial.len();
            self.partial.reserve(missing.min(MAX_RESERVE_FACTOR * self.len()));
            return Ok(None);
        }
        self.fill_partial(LENGTH_PREFIX_BYTES + length);
        self.partial.advance(LENGTH_PREFIX_BYTES);
        let frame = self.partial.split_to(length).freeze();
        if self.partial.is_empty() {
            // The remaining capacity is too small for another frame.
            self.partial = BytesMut::new();
        }
        Ok(Some(frame))
    }

    fn length(&self, prefix: [u8; LENGTH_PREFIX_BYTES]) -> Result<usize, WireError> {
        let length = u32::from_le_bytes(prefix) as usize;
        if length > self.limit {
            Err(WireError::FrameTooLong { length, limit: self.limit })
        } else {
            Ok(length)
        }
    }

    /// Fills the partial frame up to `bytes` bytes, as far as data is available.
    fn fill_partial(&mut self, bytes: usize) {
        let missing = bytes.saturating_sub(self.partial.len()).min(self.rest.len());
        self.partial.extend_from_slice(&self.rest.split_to(missing));
    }
}

/// Appends a frame, calling `write` to produce its content. Returns the frame's total length.
pub(crate) fn put_frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_PREFIX_BYTES]);
    write(out);
    let frame_len = out.len() - start;
    let content_len = u32::try_from(frame_len - LENGTH_PREFIX_BYTES).unwrap_or(u32::MAX);
    if let Some(prefix) = out.get_mut(start..start + LENGTH_PREFIX_BYTES) {
        prefix.copy_from_slice(&content_len.to_le_bytes());
    }
    frame_len
}

/// The number of bytes in these chunks.
#[inline]
pub(crate) fn total_len(chunks: &[Bytes]) -> usize {
    chunks.iter().map(Bytes::len).sum()
}

/// Bounds-checked reader for the fields of a message.
#[derive(Debug)]
pub(super) struct FieldReader {
    bytes: Bytes,
    /// The number of bytes that were read. Moving it is cheaper than advancing `bytes`.
    position: usize,
}

impl FieldReader {
    #[inline]
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { bytes, position: 0 }
    }

    #[inline(always)]
    fn unread(&self) -> &[u8] {
        self.bytes.get(self.position..).unwrap_or_default()
    }

    #[inline(always)]
    pub(super) fn u8(&mut self) -> Result<u8, WireError> {
        self.array().map(u8::from_le_bytes)
    }

    #[inline(always)]
    pub(super) fn u16(&mut self) -> Result<u16, WireError> {
        self.array().map(u16::from_le_bytes)
    }

    #[inline(always)]
    pub(super) fn u64(&mut self) -> Result<u64, WireError> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline(always)]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let array = *self.unread().first_chunk().ok_or(WireError::Truncated)?;
        self.position += N;
        Ok(array)
    }

    /// A LEB128 number of at most ten bytes.
    #[inline(always)]
    pub(super) fn varint(&mut self) -> Result<u64, WireError> {
        let mut value = 0;
        for shift in (0..63).step_by(7) {
            let byte = self.u8()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }

        match self.u8()? {
            last @ 0..=1 => Ok(value | u64::from(last) << 63),
            _ => Err(WireError::BadField),
        }
    }

    /// The next `length` bytes, without a copy.
    pub(super) fn bytes(&mut self, length: u64) -> Result<Bytes, WireError> {
        let length = usize::try_from(length).ok().filter(|length| *length <= self.unread().len());
        let start = self.position;
        self.position += length.ok_or(WireError::Truncated)?;
        Ok(self.bytes.slice(start..self.position))
    }

    /// A duration in microseconds.
    #[inline(always)]
    pub(super) fn micros(&mut self) -> Result<Duration, WireError> {
        self.varint().map(Duration::from_micros)
    }

    /// The remaining bytes.
    #[inline]
    pub(super) fn rest(mut self) -> Bytes {
        self.bytes.advance(self.position);
        self.bytes
    }

    /// Fails if there are trailing bytes.
    pub(super) fn end(self) -> Result<(), WireError> {
        if self.unread().is_empty() { Ok(()) } else { Err(WireError::Trailing) }
    }
}

/// The fixed fields of a request, which are cheaper to assemble here than in a growing buffer.
pub(super) struct Head {
    bytes: [u8; 64],
    len: usize,
}

impl Head {
    #[inline(always)]
    pub(super) fn new() -> Self {
        Self { bytes: [0; 64], len: 0 }
    }

    #[inline(always)]
    pub(super) fn put<const N: usize>(&mut self, field: [u8; N]) {
        if let Some(space) = self.bytes.get_mut(self.len..).and_then(<[u8]>::first_chunk_mut) {
            *space = field;
        }
        self.len += N;
    }

    #[inline(always)]
    pub(super) fn put_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.put([value as u8 | 0x80]);
            value >>= 7;
        }
        self.put([value as u8]);
    }

    /// Copying all bytes and dropping the unused ones is faster than a copy of a variable length.
    #[inline(always)]
    pub(super) fn append_to(&self, out: &mut Vec<u8>) {
        let end = out.len() + self.len;
        out.extend_from_slice(&self.bytes);
        out.truncate(end);
    }
}

/// A duration in microseconds, or the largest number.
#[inline]
pub(super) fn micros(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1_000_000).saturating_add(duration.subsec_micros().into())
}

#[inline]
pub(super) fn put_micros(out: &mut Vec<u8>, duration: Duration) {
    put_varint(out, micros(duration));
}

#[inline]
pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn frames_are_restored_from_pieces_of_any_length(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..8),
            cut in 1..64_usize,
        ) {
            let mut wire = Vec::new();
            for frame in &frames {
                put_frame(&mut wire, |out| out.extend_from_slice(frame));
            }
            let mut buffer = FrameDecoder::new(300);
            let mut seen = Vec::new();
            for piece in wire.chunks(cut) {
                buffer.push(Bytes::copy_from_slice(piece));
                while let Some(frame) = buffer.next_frame().unwrap() {
                    seen.push(frame.to_vec());
                }
            }
            prop_assert_eq!(seen, frames);
        }

        #[test]
        fn frame_decoder_never_panics_or_returns_frames_over_its_limit(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let mut buffer = FrameDecoder::new(64);
            buffer.push(bytes.into());
            while let Ok(Some(frame)) = buffer.next_frame() {
                prop_assert!(frame.len() <= 64);
            }
        }
    }

    #[test]
    fn oversized_frame_is_rejected_by_its_length_prefix() {
        let mut buffer = FrameDecoder::new(10);
        buffer.push(Bytes::copy_from_slice(&u32::MAX.to_le_bytes()));
        let refused = WireError::FrameTooLong { length: u32::MAX as usize, limit: 10 };
        assert_eq!(buffer.next_frame(), Err(refused));
    }

    proptest! {
        #[test]
        fn varints_round_trip(value: u64) {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            prop_assert!(out.len() <= 10);
            let mut fields = FieldReader::new(out.into());
            prop_assert_eq!(fields.varint(), Ok(value));
            prop_assert_eq!(fields.end(), Ok(()));
        }
    }

    #[test]
    fn unterminated_varint_is_rejected() {
        assert_eq!(
            FieldReader::new(Bytes::from(vec![0xff; 20])).varint(),
            Err(WireError::BadField)
        );
    }
}
