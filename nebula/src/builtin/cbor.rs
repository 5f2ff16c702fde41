//! Looks into keys that are encoded in CBOR (RFC 8949), so that equal keys get equal bytes.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const FLOAT: u8 = 7;

/// Turns each `-0.0` into `0.0`. Returns whether there was one.
pub(crate) fn clear_negative_zeros(cbor: &mut [u8]) -> bool {
    visit_items(cbor, |kind, _, argument| match argument {
        [sign @ 0x80, rest @ ..]
            if kind == FLOAT && !rest.is_empty() && rest.iter().all(|byte| *byte == 0) =>
        {
            *sign = 0;
            true
        }
        _ => false,
    })
}

/// Whether there is a list or a map with at least so many elements, or with an unknown number of them.
pub(crate) fn has_list(cbor: &[u8], min_length: u64) -> bool {
    visit_items(&mut cbor.to_vec(), |kind, length, _| {
        matches!(kind, ARRAY | MAP) && length >= min_length
    })
}

/// Calls `visit` for each item at any depth: with its major type, its number, and the bytes after the first one that
/// belong to this number. Returns whether it was `true` for one.
fn visit_items(mut cbor: &mut [u8], mut visit: impl FnMut(u8, u64, &mut [u8]) -> bool) -> bool {
    let mut found = false;
    while let Some((first, rest)) = cbor.split_first_mut() {
        let (kind, short) = (*first >> 5, *first & 31);
        let width = match short {
            24..=27 => 1 << (short - 24),
            _ => 0,
        };
        let Some((argument, rest)) = rest.split_at_mut_checked(width) else { break };
        let number = match width {
            0 => u64::from(short),
            _ => argument.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)),
        };
        found |= visit(kind, number, argument);
        // 31 is a text of several parts, which follow as items.
        let text = if matches!(kind, BYTES | TEXT) && short != 31 { number } else { 0 };
        let Some(rest) = usize::try_from(text).ok().and_then(|text| rest.get_mut(text..)) else {
            break;
        };
        cbor = rest;
    }
    found
}
