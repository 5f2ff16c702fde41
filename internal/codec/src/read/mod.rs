//! Decodes values in both formats, and determines the shapes of types.
//!
//! A `TypeProbe` records what a `Deserialize` impl requests, and feeds it postcard samples. So each
//! application type is monomorphized once for all three uses: both formats and shape probing.
//!
//! In postcard, a list element takes at least one byte, unless its type has only one value, such as
//! `()`. A few bytes could declare an arbitrary number of such elements, so the total length of all
//! lists and maps in a message may exceed the message size by at most `MAX_EMPTY_ELEMENTS`.

mod deserializer;
mod entries;
pub(crate) mod error;
mod raw_json;

use std::any::type_name;

use serde::de::{DeserializeOwned, Error as _, Visitor};

use self::entries::EntryReader;
pub use self::error::ReadError;
use crate::cbor::{self, CborToken, take_array, take_slice, unexpected};
use crate::probe::TypeProbe;
use crate::samples::TypeKind;
use crate::{Format, MAX_DEPTH, dropped_fields, too_deep};

/// The maximum number of zero-byte elements in a message.
const MAX_EMPTY_ELEMENTS: usize = 4096;

type Result<T> = std::result::Result<T, ReadError>;

/// Decodes a value from the start of `bytes`, and returns it with the remaining bytes.
pub fn take<T: DeserializeOwned>(bytes: &[u8], format: Format) -> Result<(T, &[u8])> {
    let elements = bytes.len().saturating_add(MAX_EMPTY_ELEMENTS);
    let mut reader = ValueReader { bytes, format, depth: 0, elements, ignored: 0, probe: None };
    let value = read_next(&mut reader)?;
    Ok((value, reader.bytes))
}

/// Decodes the next value. Never inlined, so that it is compiled once per type.
#[inline(never)]
pub(super) fn read_next<T: DeserializeOwned>(reader: &mut ValueReader<'_>) -> Result<T> {
    T::deserialize(reader)
}

/// Decodes a byte string from the start of `bytes`, and returns it with the remaining bytes.
/// Returns `None` if the bytes are encoded as a list of numbers.
#[inline]
pub(crate) fn take_bytes(mut bytes: &[u8], format: Format) -> Result<Option<(&[u8], &[u8])>> {
    if format == Format::Postcard {
        if let Some((length @ 0..=0x7f, rest)) = bytes.split_first()
            && let Some(short) = rest.split_at_checked(usize::from(*length))
        {
            return Ok(Some(short));
        }
        let mut reader =
            ValueReader { bytes, format, depth: 0, elements: 0, ignored: 0, probe: None };
        return Ok(Some((reader.slice()?, reader.bytes)));
    }
    match cbor::take(&mut bytes)? {
        CborToken::Bytes(taken) => Ok(Some((taken, bytes))),
        _ => Ok(None),
    }
}

/// Decodes the head of a map in CBOR. Returns the number of entries and the remaining bytes.
pub fn take_map_head(mut bytes: &[u8]) -> Result<(usize, &[u8])> {
    match cbor::take(&mut bytes)? {
        CborToken::Map(Some(entries)) => Ok((entries, bytes)),
        _ => Err(ReadError::new("invalid arguments: expected a map")),
    }
}

/// Decodes one value from the start of a byte slice.
pub(crate) struct ValueReader<'de> {
    bytes: &'de [u8],
    format: Format,
    depth: usize,
    /// The remaining budget of elements that the lists of this message may declare.
    elements: usize,
    /// The number of entries that the innermost struct has ignored.
    ignored: usize,
    probe: Option<Box<TypeProbe>>,
}

impl ValueReader<'static> {
    /// Creates a reader that decodes a probe's samples.
    pub(super) fn probing(probe: Box<TypeProbe>) -> Self {
        let (format, elements) = (Format::Postcard, usize::MAX);
        Self { bytes: &[], format, depth: 0, elements, ignored: 0, probe: Some(probe) }
    }

    /// Returns the probe with the types that it has recorded.
    pub(super) fn into_probe(self) -> Option<Box<TypeProbe>> {
        self.probe
    }
}

impl<'de> ValueReader<'de> {
    /// Starts a scalar.
    #[inline]
    fn begin_leaf<V: Visitor<'de>>(&mut self, kind: TypeKind) -> Result<()> {
        if let Some(probe) = &mut self.probe {
            self.bytes = probe.leaf(kind, type_name::<V>())?;
        }
        Ok(())
    }

    /// Finishes the scalar from [`begin_leaf`](Self::begin_leaf), after the visitor has accepted
    /// it.
    #[inline]
    fn end_leaf(&mut self) {
        if let Some(probe) = &mut self.probe {
            probe.accept();
        }
    }

    /// Starts a value with these field or variant names, or with this number of elements.
    #[inline]
    fn begin<V: Visitor<'de>>(
        &mut self,
        kind: TypeKind,
        names: &'static [&'static str],
        length: usize,
    ) -> Result<()> {
        if let Some(probe) = &mut self.probe {
            let (visitor, value) = (type_name::<V>(), type_name::<V::Value>());
            self.bytes = probe.enter(kind, (visitor, value), names, length)?;
        }
        Ok(())
    }

    /// Finishes the value that [`begin`](Self::begin) started.
    #[inline]
    fn end(&mut self) {
        if let Some(probe) = &mut self.probe {
            probe.leave();
        }
    }

    /// Enters a nested value. Must be paired with [`ascend`](Self::ascend).
    fn descend(&mut self) -> Result<&mut Self> {
        // One level more than the writer allows, for an empty list in the innermost value.
        if self.depth > MAX_DEPTH {
            return Err(ReadError::new(too_deep()));
        }
        self.depth += 1;
        Ok(self)
    }

    fn ascend(&mut self) {
        self.depth -= 1;
    }

    fn byte(&mut self) -> Result<u8> {
        Ok(take_array::<1>(&mut self.bytes)?[0])
    }

    /// Decodes a postcard varint of at most `bits` bits: seven bits per byte, least significant
    /// first.
    fn varint(&mut self, bits: u32) -> Result<u64> {
        match self.bytes.split_first() {
            Some((byte @ 0..=0x7f, rest)) => {
                self.bytes = rest;
                Ok(u64::from(*byte))
            }
            _ => self.long_varint(bits).map(|number| number as u64),
        }
    }

    fn long_varint(&mut self, bits: u32) -> Result<u128> {
        let (mut number, mut shift) = (0_u128, 0);
        loop {
            let byte = self.byte()?;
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

    fn signed(&mut self, bits: u32) -> Result<i64> {
        let number = self.varint(bits)?;
        Ok((number >> 1) as i64 ^ -((number & 1) as i64))
    }

    fn signed_128(&mut self) -> Result<i128> {
        let number = self.long_varint(u128::BITS)?;
        Ok((number >> 1) as i128 ^ -((number & 1) as i128))
    }

    fn flag(&mut self) -> Result<bool> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(ReadError::new("invalid boolean: expected 0 or 1")),
        }
    }

    fn cbor_bool(&mut self) -> Result<bool> {
        match cbor::take(&mut self.bytes)? {
            CborToken::Bool(value) => Ok(value),
            item => Err(ReadError::invalid_type(unexpected(item), &"a boolean")),
        }
    }

    /// Decodes an integer in CBOR, if it fits the type.
    fn integer<T: TryFrom<i128> + TryFrom<u128>>(&mut self, expected: &'static str) -> Result<T> {
        let item = cbor::take(&mut self.bytes)?;
        let number = match item {
            CborToken::Unsigned(number) => T::try_from(u128::from(number)).ok(),
            CborToken::Big(number) => T::try_from(number).ok(),
            CborToken::Negative(number) => T::try_from(!i128::from(number)).ok(),
            CborToken::BigNegative(number) => {
                i128::try_from(number).ok().and_then(|n| T::try_from(!n).ok())
            }
            item => return Err(ReadError::invalid_type(unexpected(item), &expected)),
        };
        number.ok_or_else(|| ReadError::invalid_value(unexpected(item), &expected))
    }

    fn character(&mut self) -> Result<char> {
        let mut chars = self.text()?.chars();
        match (chars.next(), chars.next()) {
            (Some(one), None) => Ok(one),
            _ => Err(ReadError::new("invalid `char`: expected exactly one character")),
        }
    }

    /// Decodes a byte string in postcard: its length and its bytes.
    fn slice(&mut self) -> Result<&'de [u8]> {
        let length = self.varint(u64::BITS)?;
        take_slice(&mut self.bytes, length)
    }

    fn text(&mut self) -> Result<&'de str> {
        if !self.is_postcard() {
            return match cbor::take(&mut self.bytes)? {
                CborToken::Text(text) => Ok(text),
                item => Err(ReadError::invalid_type(unexpected(item), &"a string")),
            };
        }
        std::str::from_utf8(self.slice()?).map_err(|_| ReadError::new("invalid UTF-8 in string"))
    }

    /// Decodes the length of a list or a map in postcard.
    fn length(&mut self) -> Result<usize> {
        let length = self.varint(u64::BITS)? as usize;
        match self.elements.checked_sub(length) {
            Some(left) => {
                self.elements = left;
                Ok(length)
            }
            None => Err(ReadError::new("invalid list length: exceeds the input size")),
        }
    }

    fn is_postcard(&self) -> bool {
        self.format == Format::Postcard
    }

    /// Decodes `length` entries by position.
    fn entries<V: Visitor<'de>>(&mut self, length: usize, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_seq(&mut EntryReader::new(self.descend()?, Some(length)))?;
        self.ascend();
        Ok(value)
    }

    /// Decodes the entries of a value after [`begin`](Self::begin), and finishes the value.
    fn fields<V: Visitor<'de>>(&mut self, length: usize, visitor: V) -> Result<V::Value> {
        let value = self.entries(length, visitor)?;
        self.end();
        Ok(value)
    }

    /// Decodes all entries of a list in CBOR. `length` is `None` if the list has an end marker.
    fn list<V: Visitor<'de>>(&mut self, length: Option<usize>, visitor: V) -> Result<V::Value> {
        let mut entries = EntryReader::new(self.descend()?, length);
        let value = visitor.visit_seq(&mut entries)?;
        entries.finish()?;
        self.ascend();
        Ok(value)
    }

    /// Decodes a struct in CBOR. `names` is the number of its fields and aliases.
    fn named_fields<V: Visitor<'de>>(&mut self, names: usize, visitor: V) -> Result<V::Value> {
        let length = match cbor::take(&mut self.bytes)? {
            CborToken::Map(length) => length,
            item => return Err(ReadError::invalid_type(unexpected(item), &visitor)),
        };
        let outer = std::mem::take(&mut self.ignored);
        let value = self.map(length, visitor)?;
        let ignored = std::mem::replace(&mut self.ignored, outer);
        if ignored > 0 && length.is_none_or(|length| length < names + ignored) {
            dropped_fields::suspect();
        }
        Ok(value)
    }

    fn map<V: Visitor<'de>>(&mut self, length: Option<usize>, visitor: V) -> Result<V::Value> {
        let mut entries = EntryReader::new(self.descend()?, length);
        let value = visitor.visit_map(&mut entries)?;
        entries.finish()?;
        self.ascend();
        Ok(value)
    }
}
