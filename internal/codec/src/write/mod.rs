//! Encodes values in both formats.

mod entries;

use std::fmt;

use serde::{Serialize, Serializer, ser};

use self::entries::EntryWriter;
use crate::cbor::{self, put_head};
use crate::{Format, MAX_DEPTH, too_deep};

type Result<T = ()> = std::result::Result<T, WriteError>;

/// Encodes a value, and appends it to `out`. On error `out` may contain a part of the value. The
/// function is not inlined, so that it is compiled once for each type.
#[inline(never)]
pub fn write<T: Serialize + ?Sized>(value: &T, format: Format, out: &mut Vec<u8>) -> Result {
    value.serialize(&mut ValueWriter { out, format, depth: 0, marks_omitted: false })
}

/// The CBOR value that [`write_all_fields`] gives an omitted field.
pub const OMITTED: &[u8] = b"\x68\0omitted";

/// Encodes a value in CBOR, including the fields that `skip_serializing_if` omits, as [`OMITTED`].
/// The result is for comparing structures, and is never sent.
pub fn write_all_fields<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    let format = Format::Cbor;
    value.serialize(&mut ValueWriter { out: &mut out, format, depth: 0, marks_omitted: true })?;
    Ok(out)
}

/// Appends a postcard varint: seven bits per byte, least significant first.
#[inline]
pub(crate) fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends one value to a buffer.
pub(crate) struct ValueWriter<'o> {
    out: &'o mut Vec<u8>,
    format: Format,
    depth: usize,
    marks_omitted: bool,
}

impl ValueWriter<'_> {
    /// Enters a nested value. Must be paired with [`ascend`](Self::ascend).
    fn descend(&mut self) -> Result<&mut Self> {
        if self.depth == MAX_DEPTH {
            return Err(WriteError::TooDeep);
        }
        self.depth += 1;
        Ok(self)
    }

    fn ascend(&mut self) {
        self.depth -= 1;
    }

    fn varint(&mut self, number: u64) {
        put_varint(number, self.out);
    }

    fn unsigned(&mut self, number: u64) {
        match self.format {
            Format::Postcard => self.varint(number),
            Format::Cbor => put_head(cbor::UNSIGNED, number, self.out),
        }
    }

    fn signed(&mut self, number: i64) {
        match self.format {
            Format::Postcard => self.varint(((number << 1) ^ (number >> 63)) as u64),
            Format::Cbor if number < 0 => put_head(cbor::NEGATIVE, !number as u64, self.out),
            Format::Cbor => put_head(cbor::UNSIGNED, number as u64, self.out),
        }
    }

    fn varint_128(&mut self, mut number: u128) {
        while number > u64::MAX.into() {
            self.out.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.varint(number as u64);
    }

    /// Writes a number in CBOR: with this major type if it fits into 64 bits, else with the tag.
    fn big(&mut self, kind: u8, tag: u8, number: u128) {
        match u64::try_from(number) {
            Ok(short) => put_head(kind, short, self.out),
            Err(_) => {
                self.out.push(tag);
                put_head(cbor::BYTES, 16, self.out);
                self.out.extend(number.to_be_bytes());
            }
        }
    }

    fn text(&mut self, text: &str) {
        match self.format {
            Format::Postcard => self.varint(text.len() as u64),
            Format::Cbor => put_head(cbor::TEXT, text.len() as u64, self.out),
        }
        self.out.extend_from_slice(text.as_bytes());
    }

    /// Writes the start of a variant with content.
    fn variant(&mut self, number: u32, name: &str) {
        match self.format {
            Format::Postcard => self.varint(number.into()),
            Format::Cbor => {
                put_head(cbor::MAP, 1, self.out);
                self.text(name);
            }
        }
    }
}

impl<'w, 'o> ValueWriter<'o> {
    /// Starts a list or a map. `entries` is `None` if the length is unknown.
    fn entries(&'w mut self, kind: u8, entries: Option<usize>) -> Result<EntryWriter<'w, 'o>> {
        match (self.format, entries) {
            (Format::Postcard, Some(entries)) => self.varint(entries as u64),
            (Format::Postcard, None) => {
                let reason = "the length of a list or map is unknown";
                return Err(WriteError::NeedsNames(reason.to_owned()));
            }
            (Format::Cbor, Some(entries)) => put_head(kind, entries as u64, self.out),
            (Format::Cbor, None) if kind == cbor::MAP => self.out.push(cbor::MAP_INDEFINITE),
            (Format::Cbor, None) => self.out.push(cbor::ARRAY_INDEFINITE),
        }
        Ok(EntryWriter { writer: self, left: entries })
    }

    /// Starts a sequence of positional fields. Postcard does not write their count.
    fn fields(&'w mut self, kind: u8, fields: usize) -> EntryWriter<'w, 'o> {
        if self.format == Format::Cbor {
            // serde does not count omitted fields.
            if self.marks_omitted && kind == cbor::MAP {
                self.out.push(cbor::MAP_INDEFINITE);
                return EntryWriter { writer: self, left: None };
            }
            put_head(kind, fields as u64, self.out);
        }
        EntryWriter { writer: self, left: Some(fields) }
    }
}

/// Numeric types whose encoding in both formats depends only on the value.
macro_rules! numbers {
    ($($method:ident($type:ty) $way:ident)*) => {$(
        fn $method(self, number: $type) -> Result {
            self.$way(number.into());
            Ok(())
        }
    )*};
}

impl<'w, 'o> Serializer for &'w mut ValueWriter<'o> {
    type Ok = ();
    type Error = WriteError;
    type SerializeSeq = EntryWriter<'w, 'o>;
    type SerializeTuple = EntryWriter<'w, 'o>;
    type SerializeTupleStruct = EntryWriter<'w, 'o>;
    type SerializeTupleVariant = EntryWriter<'w, 'o>;
    type SerializeMap = EntryWriter<'w, 'o>;
    type SerializeStruct = EntryWriter<'w, 'o>;
    type SerializeStructVariant = EntryWriter<'w, 'o>;

    numbers! {
        serialize_u16(u16) unsigned serialize_u32(u32) unsigned serialize_u64(u64) unsigned
        serialize_i16(i16) signed serialize_i32(i32) signed serialize_i64(i64) signed
    }

    fn serialize_u8(self, number: u8) -> Result {
        match self.format {
            Format::Postcard => self.out.push(number),
            Format::Cbor => self.unsigned(number.into()),
        }
        Ok(())
    }

    fn serialize_i8(self, number: i8) -> Result {
        match self.format {
            Format::Postcard => self.out.push(number as u8),
            Format::Cbor => self.signed(number.into()),
        }
        Ok(())
    }

    fn serialize_u128(self, number: u128) -> Result {
        match self.format {
            Format::Postcard => self.varint_128(number),
            Format::Cbor => self.big(cbor::UNSIGNED, cbor::BIG, number),
        }
        Ok(())
    }

    fn serialize_i128(self, number: i128) -> Result {
        match self.format {
            Format::Postcard => self.varint_128(((number << 1) ^ (number >> 127)) as u128),
            Format::Cbor if number < 0 => {
                self.big(cbor::NEGATIVE, cbor::BIG_NEGATIVE, !number as u128);
            }
            Format::Cbor => self.big(cbor::UNSIGNED, cbor::BIG, number as u128),
        }
        Ok(())
    }

    fn serialize_bool(self, value: bool) -> Result {
        self.out.push(match self.format {
            Format::Postcard => u8::from(value),
            Format::Cbor if value => cbor::TRUE,
            Format::Cbor => cbor::FALSE,
        });
        Ok(())
    }

    fn serialize_f32(self, number: f32) -> Result {
        match self.format {
            Format::Postcard => self.out.extend(number.to_le_bytes()),
            Format::Cbor => {
                self.out.push(cbor::FLOAT_32);
                self.out.extend(number.to_be_bytes());
            }
        }
        Ok(())
    }

    fn serialize_f64(self, number: f64) -> Result {
        match self.format {
            Format::Postcard => self.out.extend(number.to_le_bytes()),
            Format::Cbor => {
                self.out.push(cbor::FLOAT_64);
                self.out.extend(number.to_be_bytes());
            }
        }
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result {
        self.text(value.encode_utf8(&mut [0; 4]));
        Ok(())
    }

    fn serialize_str(self, text: &str) -> Result {
        self.text(text);
        Ok(())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result {
        match self.format {
            Format::Postcard => self.varint(bytes.len() as u64),
            Format::Cbor => put_head(cbor::BYTES, bytes.len() as u64, self.out),
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn serialize_none(self) -> Result {
        self.out.push(match self.format {
            Format::Postcard => 0,
            Format::Cbor => cbor::NULL,
        });
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        if self.format == Format::Postcard {
            self.out.push(1);
        }
        let from = self.out.len();
        value.serialize(self.descend()?)?;
        self.ascend();
        if self.format == Format::Cbor
            && let Some(&(cbor::NULL | cbor::SOME)) = self.out.get(from)
        {
            // The insertion is cheap, because it shifts only a few bytes.
            self.out.insert(from, cbor::SOME);
        }
        Ok(())
    }

    fn serialize_unit(self) -> Result {
        if self.format == Format::Cbor {
            self.out.push(cbor::NULL);
        }
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, number: u32, name: &str) -> Result {
        match self.format {
            Format::Postcard => self.varint(number.into()),
            Format::Cbor => self.text(name),
        }
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result {
        value.serialize(self.descend()?)?;
        self.ascend();
        Ok(())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        number: u32,
        name: &str,
        value: &T,
    ) -> Result {
        self.variant(number, name);
        value.serialize(self.descend()?)?;
        self.ascend();
        Ok(())
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<EntryWriter<'w, 'o>> {
        self.entries(cbor::ARRAY, length)
    }

    fn serialize_tuple(self, length: usize) -> Result<EntryWriter<'w, 'o>> {
        Ok(self.fields(cbor::ARRAY, length))
    }

    fn serialize_tuple_struct(self, _: &str, length: usize) -> Result<EntryWriter<'w, 'o>> {
        Ok(self.fields(cbor::ARRAY, length))
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        number: u32,
        name: &str,
        length: usize,
    ) -> Result<EntryWriter<'w, 'o>> {
        self.variant(number, name);
        Ok(self.fields(cbor::ARRAY, length))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<EntryWriter<'w, 'o>> {
        self.entries(cbor::MAP, length)
    }

    fn serialize_struct(self, _: &str, length: usize) -> Result<EntryWriter<'w, 'o>> {
        Ok(self.fields(cbor::MAP, length))
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        number: u32,
        name: &str,
        length: usize,
    ) -> Result<EntryWriter<'w, 'o>> {
        self.variant(number, name);
        Ok(self.fields(cbor::MAP, length))
    }

    /// Type shapes are inferred from the compact form, which postcard uses. In CBOR, which has
    /// field names, some types can be decoded only from their human-readable form.
    fn is_human_readable(&self) -> bool {
        self.format == Format::Cbor
    }
}

/// The reason why a value cannot be encoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum WriteError {
    /// The value omits data, so without field names it would decode as a different value.
    #[error("{0}")]
    NeedsNames(String),
    /// The value exceeds the maximum nesting depth.
    #[error("{}", too_deep())]
    TooDeep,
    /// The value cannot be encoded in any format.
    #[error("{0}")]
    Refused(String),
}

impl ser::Error for WriteError {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        Self::Refused(reason.to_string())
    }
}
