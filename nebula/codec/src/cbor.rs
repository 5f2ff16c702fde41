//! The subset of CBOR (RFC 8949) in which values are encoded.
//!
//! A `Some` whose content is itself null, such as `Some(None)`, is marked with tag 6, so that it is
//! not decoded as `None`. Floats have 32 or 64 bits. Text and byte strings always have a definite
//! length. Tag 7 and a byte string before a list or a map are an [annotation](crate::annotations).

use serde::de::Unexpected;

use crate::error::ReadError;

/// The major type of unsigned integers.
pub const UNSIGNED: u8 = 0;
pub(crate) const NEGATIVE: u8 = 1;
/// The major type of byte strings.
pub const BYTES: u8 = 2;
pub(crate) const TEXT: u8 = 3;
/// The major type of lists.
pub const ARRAY: u8 = 4;
/// The major type of maps.
pub const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE_OR_FLOAT: u8 = 7;

pub(crate) const FALSE: u8 = 0xf4;
pub(crate) const TRUE: u8 = 0xf5;
/// `None` and `()`.
pub const NULL: u8 = 0xf6;
pub(crate) const FLOAT_32: u8 = 0xfa;
pub(crate) const FLOAT_64: u8 = 0xfb;
/// The stop code that terminates an indefinite-length list or map.
pub const BREAK: u8 = 0xff;
/// The initial bytes of an indefinite-length list and map.
pub(crate) const ARRAY_INDEFINITE: u8 = 0x9f;
pub(crate) const MAP_INDEFINITE: u8 = 0xbf;
/// The bignum tags, for integers wider than 64 bits.
pub(crate) const BIGNUM: u8 = 0xc2;
pub(crate) const NEGATIVE_BIGNUM: u8 = 0xc3;
/// The tag of a `Some` whose content is null.
pub const SOME: u8 = 0xc6;

/// The tag of an annotation.
pub(crate) const ANNOTATION: u8 = 0xc7;

/// Appends the head of a value: its major type, and its length or its number.
#[inline]
pub fn put_head(major_type: u8, number: u64, out: &mut Vec<u8>) {
    match number {
        0..=23 => out.push((major_type << 5) | number as u8),
        24..=0xff => out.extend_from_slice(&[(major_type << 5) | 24, number as u8]),
        _ => put_long_head(major_type << 5, number, out),
    }
}

fn put_long_head(major_bits: u8, number: u64, out: &mut Vec<u8>) {
    match number {
        0..=0xffff => put_fixed(major_bits | 25, (number as u16).to_be_bytes(), out),
        0x1_0000..=0xffff_ffff => put_fixed(major_bits | 26, (number as u32).to_be_bytes(), out),
        _ => put_fixed(major_bits | 27, number.to_be_bytes(), out),
    }
}

/// Appends an initial byte and its argument.
#[inline]
pub(crate) fn put_fixed<const N: usize>(initial_byte: u8, argument: [u8; N], out: &mut Vec<u8>) {
    let mut bytes = [initial_byte; 9];
    bytes[1..=N].copy_from_slice(&argument);
    out.extend_from_slice(&bytes[..=N]);
}

/// Appends a CBOR string (major type 3), including its head.
#[inline]
pub fn put_text(text: &str, out: &mut Vec<u8>) {
    put_head(TEXT, text.len() as u64, out);
    out.extend_from_slice(text.as_bytes());
}

/// A scalar, or the start of a container.
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(missing_docs, reason = "the names are those of RFC 8949")]
pub enum CborToken<'de> {
    Unsigned(u64),
    /// The number is `-1 - n`.
    Negative(u64),
    Big(u128),
    BigNegative(u128),
    Float32(f32),
    Float64(f64),
    Bool(bool),
    Null,
    Text(&'de str),
    Bytes(&'de [u8]),
    /// The number of elements, or `None` if the length is indefinite.
    Array(Option<usize>),
    Map(Option<usize>),
    /// The following value is the content of a `Some`.
    Some,
}

/// Decodes the next item, and removes it from `bytes`.
pub fn take<'de>(bytes: &mut &'de [u8]) -> Result<CborToken<'de>, ReadError> {
    take_inline(bytes)
}

/// [`take`] for hot callers. Once inlined, the caller's `match` merges with the one here, and the
/// token is never built.
#[inline(always)]
pub(crate) fn take_inline<'de>(bytes: &mut &'de [u8]) -> Result<CborToken<'de>, ReadError> {
    let initial_byte = take_array::<1>(bytes)?[0];
    let major_type = initial_byte >> 5;
    let additional_info = initial_byte & 31;
    if major_type == SIMPLE_OR_FLOAT {
        return Ok(match initial_byte {
            FALSE => CborToken::Bool(false),
            TRUE => CborToken::Bool(true),
            NULL => CborToken::Null,
            FLOAT_32 => CborToken::Float32(f32::from_be_bytes(take_array(bytes)?)),
            FLOAT_64 => CborToken::Float64(f64::from_be_bytes(take_array(bytes)?)),
            _ => return Err(invalid_initial_byte(initial_byte)),
        });
    }
    let number = match additional_info {
        0..=23 => u64::from(additional_info),
        24 => u64::from(take_array::<1>(bytes)?[0]),
        25 => u64::from(u16::from_be_bytes(take_array(bytes)?)),
        26 => u64::from(u32::from_be_bytes(take_array(bytes)?)),
        27 => u64::from_be_bytes(take_array(bytes)?),
        31 if major_type == ARRAY => return Ok(CborToken::Array(None)),
        31 if major_type == MAP => return Ok(CborToken::Map(None)),
        _ => return Err(invalid_initial_byte(initial_byte)),
    };
    Ok(match major_type {
        UNSIGNED => CborToken::Unsigned(number),
        NEGATIVE => CborToken::Negative(number),
        BYTES => CborToken::Bytes(take_slice(bytes, number)?),
        TEXT => CborToken::Text(utf8(take_slice(bytes, number)?)?),
        // Each element has at least one byte.
        ARRAY | MAP if number > bytes.len() as u64 => return Err(ReadError::unexpected_end()),
        ARRAY => CborToken::Array(Some(number as usize)),
        MAP => CborToken::Map(Some(number as usize)),
        TAG => match initial_byte {
            SOME => CborToken::Some,
            ANNOTATION => take_annotated(bytes)?,
            BIGNUM => CborToken::Big(take_bignum(bytes)?),
            NEGATIVE_BIGNUM => CborToken::BigNegative(take_bignum(bytes)?),
            _ => return Err(invalid_initial_byte(initial_byte)),
        },
        _ => return Err(invalid_initial_byte(initial_byte)),
    })
}

/// Skips the content of an annotation, and decodes the head that follows it.
#[cold]
fn take_annotated<'de>(bytes: &mut &'de [u8]) -> Result<CborToken<'de>, ReadError> {
    let invalid = || ReadError::new("invalid annotation");
    let length = try_take_head(BYTES, bytes).ok_or_else(invalid)?;
    take_slice(bytes, length)?;
    bytes.first().filter(|head| matches!(*head >> 5, ARRAY | MAP)).ok_or_else(invalid)?;

    crate::suspect::mark();
    take(bytes)
}

/// Decodes the number or the definite length in a head of this major type. Returns `None`, and
/// consumes nothing, if `bytes` start with anything else.
#[inline]
pub(crate) fn try_take_head(major_type: u8, bytes: &mut &[u8]) -> Option<u64> {
    let (initial_byte, rest) = bytes.split_first()?;
    let (number, length) = match initial_byte ^ (major_type << 5) {
        additional_info @ 0..=23 => (additional_info.into(), 0),
        24 => ((*rest.first()?).into(), 1),
        25 => (u16::from_be_bytes(*rest.first_chunk()?).into(), 2),
        26 => (u32::from_be_bytes(*rest.first_chunk()?).into(), 4),
        27 => (u64::from_be_bytes(*rest.first_chunk()?), 8),
        _ => return None,
    };
    *bytes = rest.get(length..)?;
    Some(number)
}

#[inline]
pub(crate) fn utf8(bytes: &[u8]) -> Result<&str, ReadError> {
    str::from_utf8(bytes).map_err(|_| ReadError::new("invalid UTF-8 in string"))
}

/// Iterates over the tokens at all depths, with their offsets. Stops at the first malformed token.
pub(crate) fn tokens(input: &[u8]) -> impl Iterator<Item = (usize, CborToken<'_>)> {
    let mut bytes = input;
    std::iter::from_fn(move || {
        while let Some(rest) = bytes.strip_prefix(&[BREAK]) {
            bytes = rest;
        }
        let offset = input.len() - bytes.len();
        Some((offset, take(&mut bytes).ok()?))
    })
}

/// Whether the values contain a map of indefinite length, as which serde writes a struct with
/// `flatten`.
pub fn has_indefinite_map(bytes: &[u8]) -> bool {
    tokens(bytes).any(|(_, token)| token == CborToken::Map(None))
}

/// Whether the values contain a NaN or an infinite number.
#[cfg(feature = "json")]
pub(crate) fn has_non_finite(bytes: &[u8]) -> bool {
    tokens(bytes).any(|(_, token)| match token {
        CborToken::Float32(number) => !number.is_finite(),
        CborToken::Float64(number) => !number.is_finite(),
        _ => false,
    })
}

/// Decodes the byte string of up to 16 bytes that follows a bignum tag.
fn take_bignum(bytes: &mut &[u8]) -> Result<u128, ReadError> {
    match take_array::<1>(bytes)?[0].checked_sub(BYTES << 5) {
        Some(length @ 0..=16) => {
            let digits = take_slice(bytes, length.into())?;
            Ok(digits.iter().fold(0, |number, byte| (number << 8) | u128::from(*byte)))
        }
        _ => Err(ReadError::new("integer out of range")),
    }
}

#[inline]
pub(crate) fn take_slice<'de>(bytes: &mut &'de [u8], length: u64) -> Result<&'de [u8], ReadError> {
    let length = usize::try_from(length).map_err(|_| ReadError::unexpected_end())?;
    let (taken, rest) = bytes.split_at_checked(length).ok_or_else(ReadError::unexpected_end)?;
    *bytes = rest;
    Ok(taken)
}

#[inline]
pub(crate) fn take_array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], ReadError> {
    let (taken, rest) = bytes.split_first_chunk::<N>().ok_or_else(ReadError::unexpected_end)?;
    *bytes = rest;
    Ok(*taken)
}

#[cold]
fn invalid_initial_byte(initial_byte: u8) -> ReadError {
    ReadError::new(format!("invalid CBOR initial byte {initial_byte:#04x}"))
}

/// Describes an unexpected item for an error.
pub(crate) fn unexpected(item: CborToken<'_>) -> Unexpected<'_> {
    match item {
        CborToken::Unsigned(number) => Unexpected::Unsigned(number),
        CborToken::Negative(_) | CborToken::Big(_) | CborToken::BigNegative(_) => {
            Unexpected::Other("integer")
        }
        CborToken::Float32(number) => Unexpected::Float(number.into()),
        CborToken::Float64(number) => Unexpected::Float(number),
        CborToken::Bool(value) => Unexpected::Bool(value),
        CborToken::Null => Unexpected::Unit,
        CborToken::Text(text) => Unexpected::Str(text),
        CborToken::Bytes(bytes) => Unexpected::Bytes(bytes),
        CborToken::Array(_) => Unexpected::Seq,
        CborToken::Map(_) => Unexpected::Map,
        CborToken::Some => Unexpected::Option,
    }
}
