//! Length-prefixed framing of the datagrams in a tunnel.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use crate::limits::MAX_TUNNEL_DATAGRAM_BYTES;

/// Appends a length-prefixed datagram. An empty or oversized datagram is dropped.
pub(crate) fn put_datagram(out: &mut Vec<u8>, datagram: &[u8]) {
    if let Ok(len @ 1..=MAX_TUNNEL_DATAGRAM_BYTES) = u16::try_from(datagram.len()) {
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(datagram);
    }
}

/// Splits off the first datagram, if it is complete.
pub(crate) fn first_datagram(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_le_bytes(*len).into())
}

/// The total length of the leading complete datagrams, or `None` if a length prefix is invalid.
pub(crate) fn complete_len(bytes: &[u8]) -> Option<usize> {
    let mut remaining = bytes;
    while let Some(len) = remaining.first_chunk() {
        if !(1..=MAX_TUNNEL_DATAGRAM_BYTES).contains(&u16::from_le_bytes(*len)) {
            return None;
        }
        let Some((_, rest)) = first_datagram(remaining) else { break };
        remaining = rest;
    }
    Some(bytes.len() - remaining.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_is_rejected_when_a_length_is_zero_or_too_large() {
        assert_eq!(complete_len(&[1, 0, 9, 2, 0, 9]), Some(3));
        assert_eq!(complete_len(&[1, 0, 9, 2]), Some(3));
        assert_eq!(complete_len(&[1, 0, 9, 0, 0]), None);
        assert_eq!(complete_len(&MAX_TUNNEL_DATAGRAM_BYTES.to_le_bytes()), Some(0));
        assert_eq!(complete_len(&(MAX_TUNNEL_DATAGRAM_BYTES + 1).to_le_bytes()), None);
    }
}
