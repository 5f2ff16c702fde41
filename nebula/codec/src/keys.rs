//! Inspects and canonicalizes CBOR-encoded keys (RFC 8949), so that equal keys have equal bytes.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use crate::cbor::{CborToken, tokens};

/// Replaces each `-0.0` with `0.0`. Returns whether any was replaced.
pub fn clear_negative_zeros(cbor: &mut [u8]) -> bool {
    let negative_zeros = tokens(cbor).filter(|(_, token)| match *token {
        CborToken::Float32(number) => number == 0.0 && number.is_sign_negative(),
        CborToken::Float64(number) => number == 0.0 && number.is_sign_negative(),
        _ => false,
    });
    // The sign is in the byte after the head.
    let sign_offsets: Vec<_> = negative_zeros.map(|(offset, _)| offset + 1).collect();
    for offset in &sign_offsets {
        cbor.get_mut(*offset).into_iter().for_each(|sign| *sign = 0);
    }
    !sign_offsets.is_empty()
}

/// Whether `cbor` contains a list or map of indefinite length or with at least `min_length`
/// elements.
pub fn has_list(cbor: &[u8], min_length: usize) -> bool {
    tokens(cbor).any(|(_, token)| {
        matches!(token, CborToken::Array(length) | CborToken::Map(length)
            if length.is_none_or(|length| length >= min_length))
    })
}
