//! Payloads with a leading sequence number, so that a subscriber can detect loss and reordering.

use bytes::{BufMut, Bytes, BytesMut};
use harness::Failure;

/// Size in bytes of one allocation, which many payloads share.
const CHUNK: usize = 64 << 10;

/// Creates payloads of one size.
#[derive(Debug)]
pub struct Payloads {
    size: usize,
    buffer: BytesMut,
}

impl Payloads {
    /// Creates payloads of at least 8 bytes.
    pub fn new(size: usize) -> Self {
        Self { size: size.max(size_of::<u64>()), buffer: BytesMut::new() }
    }

    /// Creates a payload with this sequence number.
    pub fn create(&mut self, number: u64) -> Bytes {
        if self.buffer.capacity() < self.size {
            self.buffer.reserve(CHUNK.max(self.size));
        }
        self.buffer.put_u64(number);
        self.buffer.put_bytes(7, self.size - size_of::<u64>());
        self.buffer.split().freeze()
    }
}

/// Reads the leading sequence number of a payload.
///
/// # Errors
/// The payload is too short to contain a sequence number.
pub fn number(payload: &[u8]) -> Result<u64, Failure> {
    let first = payload.first_chunk().ok_or("invalid event: missing sequence number")?;
    Ok(u64::from_be_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_have_their_size_and_number() {
        let mut payloads = Payloads::new(128);
        for expected in 0..2_000 {
            let payload = payloads.create(expected);
            assert_eq!((payload.len(), number(&payload).unwrap()), (128, expected));
        }
        assert!(number(&[1, 2, 3]).is_err());
    }
}
