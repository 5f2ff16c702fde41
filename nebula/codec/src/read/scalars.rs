//! Reads scalars, and converts numbers that were written with another type.
//!
//! Each method consumes its value from the front of `self.bytes`. Postcard has no type tags, so
//! only CBOR numbers can be converted. The `cbor_` methods are for CBOR and the varints for
//! postcard, whereas `option_tag`, `character` and `text` read either format.
//!
//! The `try_` methods are the fast paths for postcard. They consume nothing if they fail.

use serde::de::Error as _;

use super::{ReadError, Result, ValueReader};
use crate::cbor::{self, CborToken, take_array, take_slice, unexpected};
use crate::{Format, varint};

/// The initial bytes of the CBOR strings of 0 to 23 bytes, which encode the length in that byte.
const SHORT_TEXT_FIRST: u8 = 0x60;
const SHORT_TEXT_LAST: u8 = 0x77;

impl<'de> ValueReader<'de> {
    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8> {
        let [byte] = take_array(&mut self.bytes)?;
        Ok(byte)
    }

    #[inline]
    pub(super) fn try_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.bytes.split_first_chunk()?;
        self.bytes = rest;
        Some(*array)
    }

    #[inline]
    pub(super) fn try_bool(&mut self) -> Option<bool> {
        let [flag @ (0 | 1), rest @ ..] = self.bytes else { return None };
        self.bytes = rest;
        Some(*flag == 1)
    }

    #[inline]
    pub(super) fn try_varint<const BITS: usize>(&mut self) -> Option<u64> {
        varint::try_take::<BITS>(&mut self.bytes)
    }

    #[inline]
    pub(super) fn try_signed_varint<const BITS: usize>(&mut self) -> Option<i64> {
        self.try_varint::<BITS>().map(varint::unzigzag)
    }

    /// Decodes a varint of at most `bits` bits that is usually short, such as a length.
    #[inline]
    pub(super) fn varint(&mut self, bits: u32) -> Result<u64> {
        let [byte @ 0..=0x7f, rest @ ..] = self.bytes else { return self.long_varint(bits) };
        self.bytes = rest;
        Ok(u64::from(*byte))
    }

    /// Decodes a varint that does not end with its first byte.
    #[inline(never)]
    fn long_varint(&mut self, bits: u32) -> Result<u64> {
        // Two bytes hold 14 bits, which fit every varint type, so no range check is needed.
        if let [low, high @ 0..=0x7f, rest @ ..] = self.bytes {
            self.bytes = rest;
            return Ok(u64::from(low & 0x7f) | (u64::from(*high) << 7));
        }
        varint::take(&mut self.bytes, bits).map(|number| number as u64)
    }

    pub(super) fn varint_128(&mut self) -> Result<u128> {
        varint::take(&mut self.bytes, u128::BITS)
    }

    pub(super) fn signed_varint(&mut self, bits: u32) -> Result<i64> {
        self.varint(bits).map(varint::unzigzag)
    }

    pub(super) fn signed_varint_128(&mut self) -> Result<i128> {
        let number = self.varint_128()?;
        // Zigzag decoding: 0, 1, 2, 3 stand for 0, -1, 1, -2.
        Ok((number >> 1) as i128 ^ -((number & 1) as i128))
    }

    pub(super) fn postcard_bool(&mut self) -> Result<bool> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(ReadError::new("invalid boolean: expected 0 or 1")),
        }
    }

    /// Starts an `Option`, and returns whether it is `Some`.
    pub(super) fn option_tag(&mut self) -> Result<bool> {
        match (self.format, self.bytes.first()) {
            (_, None) => Err(ReadError::unexpected_end()),
            (Format::Cbor, Some(&(cbor::NULL | cbor::SOME))) => Ok(self.byte()? == cbor::SOME),
            // Any other byte already belongs to the value inside `Some`, and is not consumed.
            (Format::Cbor, Some(_)) => Ok(true),
            (Format::Postcard, _) => self
                .try_bool()
                .ok_or_else(|| ReadError::new("invalid `Option` tag: expected 0 or 1")),
        }
    }

    #[inline]
    pub(super) fn cbor_f32(&mut self) -> Result<f32> {
        let [cbor::FLOAT_32, rest @ ..] = self.bytes else {
            return nearest_f32(cbor::take(&mut self.bytes)?);
        };
        self.bytes = rest;
        take_array(&mut self.bytes).map(f32::from_be_bytes)
    }

    #[inline]
    pub(super) fn cbor_f64(&mut self) -> Result<f64> {
        let [cbor::FLOAT_64, rest @ ..] = self.bytes else {
            return exact_f64(cbor::take(&mut self.bytes)?);
        };
        self.bytes = rest;
        take_array(&mut self.bytes).map(f64::from_be_bytes)
    }

    pub(super) fn cbor_bool(&mut self) -> Result<bool> {
        match cbor::take(&mut self.bytes)? {
            CborToken::Bool(value) => Ok(value),
            item => Err(ReadError::invalid_type(unexpected(item), &"a boolean")),
        }
    }

    /// Decodes an integer in CBOR, if it fits the type.
    #[inline]
    pub(super) fn cbor_integer<T: TryFrom<i128> + TryFrom<u128>>(
        &mut self,
        expected: &'static str,
    ) -> Result<T> {
        // Fast path: an unsigned integer that fits.
        let mut rest = self.bytes;
        if let Some(number) = cbor::try_take_head(cbor::UNSIGNED, &mut rest)
            && let Ok(number) = T::try_from(u128::from(number))
        {
            self.bytes = rest;
            return Ok(number);
        }

        let item = cbor::take(&mut self.bytes)?;
        let number = match item {
            CborToken::Unsigned(number) => T::try_from(u128::from(number)).ok(),
            CborToken::Big(number) => T::try_from(number).ok(),
            // CBOR stores a negative integer as -1 - n, which is the bitwise complement.
            CborToken::Negative(number) => T::try_from(!i128::from(number)).ok(),
            CborToken::BigNegative(number) => {
                i128::try_from(number).ok().and_then(|n| T::try_from(!n).ok())
            }
            item => return Err(ReadError::invalid_type(unexpected(item), &expected)),
        };
        number.ok_or_else(|| ReadError::invalid_value(unexpected(item), &expected))
    }

    pub(super) fn character(&mut self) -> Result<char> {
        let mut chars = self.text()?.chars();
        match (chars.next(), chars.next()) {
            (Some(character), None) => Ok(character),
            _ => Err(ReadError::new("invalid `char`: expected exactly one character")),
        }
    }

    /// Decodes a byte string in postcard: its length and its bytes.
    #[inline]
    pub(super) fn byte_string(&mut self) -> Result<&'de [u8]> {
        let length = self.varint(u64::BITS)?;
        take_slice(&mut self.bytes, length)
    }

    #[inline]
    pub(super) fn text(&mut self) -> Result<&'de str> {
        if !self.is_postcard() {
            return self.cbor_text();
        }
        cbor::utf8(self.byte_string()?)
    }

    /// Whether the next CBOR value is a string.
    #[inline]
    pub(super) fn is_at_text(&self) -> bool {
        // The top three bits of the initial byte are the major type.
        self.bytes.first().is_some_and(|first| first >> 5 == cbor::TEXT)
    }

    pub(super) fn cbor_text(&mut self) -> Result<&'de str> {
        // Most names and strings have their length in the initial byte.
        if let [head @ SHORT_TEXT_FIRST..=SHORT_TEXT_LAST, rest @ ..] = self.bytes
            && let Some((text, rest)) = rest.split_at_checked(usize::from(head - SHORT_TEXT_FIRST))
        {
            self.bytes = rest;
            return cbor::utf8(text);
        }
        self.long_cbor_text()
    }

    #[inline(never)]
    fn long_cbor_text(&mut self) -> Result<&'de str> {
        match cbor::try_take_head(cbor::TEXT, &mut self.bytes) {
            Some(length) => cbor::utf8(take_slice(&mut self.bytes, length)?),
            None => {
                Err(ReadError::invalid_type(unexpected(cbor::take(&mut self.bytes)?), &"a string"))
            }
        }
    }
}

/// Converts a number to `f64`. Fails if the conversion is lossy.
fn exact_f64(item: CborToken<'_>) -> Result<f64> {
    let (number, is_exact) = match item {
        CborToken::Float64(number) => (number, true),
        CborToken::Float32(number) => (number.into(), true),
        CborToken::Unsigned(number) => (number as f64, (number as f64) as u128 == number.into()),
        CborToken::Negative(number) => {
            let number = !i128::from(number);
            (number as f64, (number as f64) as i128 == number)
        }
        item => return Err(ReadError::invalid_type(unexpected(item), &"a number")),
    };

    if is_exact {
        Ok(number)
    } else {
        Err(ReadError::new("cannot convert number to `f64` without loss of precision"))
    }
}

/// Converts a number to `f32`. An `f64` is rounded, because hardly any decimal has an exact form in
/// both types. Fails if it overflows, or if an integer would change.
fn nearest_f32(item: CborToken<'_>) -> Result<f32> {
    if let CborToken::Float32(number) = item {
        return Ok(number);
    }

    let is_float = matches!(item, CborToken::Float64(_));
    let number = exact_f64(item)?;
    let narrowed = number as f32;
    let is_exact = f64::from(narrowed) == number;
    let may_round = is_float && !narrowed.is_infinite();
    if is_exact || may_round {
        Ok(narrowed)
    } else {
        Err(ReadError::new("cannot convert number to `f32` without loss of precision"))
    }
}
