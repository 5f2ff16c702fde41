//! Postcard's varints (LEB128): seven bits per byte, least significant first.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use crate::cbor::take_array;
use crate::error::ReadError;

/// The continuation bit of each byte.
const CONTINUATION_BITS: u64 = 0x8080_8080_8080_8080;
/// The number of bits that eight bytes encode.
const WORD_BITS: u32 = 56;

/// The maximum length of a 64-bit varint.
const MAX_LENGTH: usize = 10;

/// Appends a varint.
#[inline]
pub(crate) fn put(number: impl Into<u128>, out: &mut Vec<u8>) {
    let mut number = number.into();
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes a varint to the start of `out`, and returns its length. May overwrite all of `out`,
/// because eight bytes are converted as one word (SWAR).
#[inline]
pub(crate) fn encode(number: u64, out: &mut [u8; MAX_LENGTH]) -> usize {
    if number < 1 << 7 {
        out[0] = number as u8;
        return 1;
    }
    if number < 1 << 14 {
        out[0] = number as u8 | 0x80;
        out[1] = (number >> 7) as u8;
        return 2;
    }
    let [word @ .., ninth, tenth] = out;
    let groups = spread_7bit_groups(number);
    // The loop is unrolled. Its branches let the CPU predict where the next value starts.
    for length in 3..9 {
        if number < 1 << (7 * length) {
            *word = (groups | (CONTINUATION_BITS >> (72 - 8 * length))).to_le_bytes();
            return length;
        }
    }
    *word = (groups | CONTINUATION_BITS).to_le_bytes();
    *ninth = (number >> WORD_BITS) as u8;
    *tenth = 1;
    9 + (number >> 63) as usize
}

/// The fast path of [`take`] for up to 64 bits. Returns `None`, and consumes nothing, if the varint
/// is invalid or too close to the end of `bytes`.
#[inline]
pub(crate) fn try_take<const BITS: usize>(bytes: &mut &[u8]) -> Option<u64> {
    if let [byte @ 0..=0x7f, rest @ ..] = *bytes {
        *bytes = rest;
        return Some(u64::from(*byte));
    }
    let window: &[u8; MAX_LENGTH] = bytes.first_chunk()?;
    let last = BITS / 7;
    let mut number = u64::from(window[0]);
    for index in 1..last + 1 {
        let byte = u64::from(*window.get(index)?);
        // Subtracting one clears the continuation bit of the previous byte.
        number = number.wrapping_add(byte.wrapping_sub(1) << (7 * index));
        if byte < if index == last { 1 << (BITS % 7) } else { 0x80 } {
            *bytes = bytes.get(index + 1..)?;
            return Some(number);
        }
    }
    None
}

/// Decodes a varint of at most `bits` bits, and removes it from `bytes`.
pub(crate) fn take(bytes: &mut &[u8], bits: u32) -> Result<u128, ReadError> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let [byte] = take_array(bytes)?;
        let part = u128::from(byte & 0x7f);
        if shift + 7 > bits && part >> (bits - shift) != 0 {
            return Err(ReadError::new("integer out of range"));
        }
        number |= part << shift;
        shift += 7;
        if byte < 0x80 {
            return Ok(number);
        }
        if shift >= bits {
            return Err(ReadError::new("invalid varint: too many bytes"));
        }
    }
}

/// Maps 0, -1, 1, -2, … to 0, 1, 2, 3, ….
#[inline]
pub(crate) fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

/// The inverse of [`zigzag`].
#[inline]
pub(crate) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// Moves each of the lowest eight groups of seven bits into its own byte.
#[inline]
fn spread_7bit_groups(bits: u64) -> u64 {
    let bits = (bits & 0x0000_0000_0fff_ffff) | ((bits & 0x00ff_ffff_f000_0000) << 4);
    // Adding a part three times shifts it by two bits, and adding it once by one bit.
    let bits = bits + 3 * (bits & 0x0fff_c000_0fff_c000);
    bits + (bits & 0x3f80_3f80_3f80_3f80)
}
