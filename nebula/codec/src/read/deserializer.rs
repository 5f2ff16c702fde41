//! Implements serde's `Deserializer` for the reader.

use std::hint::cold_path;

use serde::de::{Deserializer, Error as _, Expected, Visitor};

use super::entries::{EntryReader, VariantReader};
use super::packed::{is_byte_array, visit_each_byte};
use super::raw_json::RAW_VALUE;
use super::visitors::keeps_duplicates;
use super::{ReadError, Result, ValueReader};
use crate::cbor::{self, CborToken, take_array, unexpected};
use crate::read::notes;
use crate::read::probe::samples::TypeKind;
use crate::{Format, SAFE_DEPTH};

/// Scalars. `$fast` is inlined, and reads valid postcard. If it returns `None`, it has consumed
/// nothing, and a function that all fields of the type share handles CBOR, probing and errors.
macro_rules! scalars {
    ($($method:ident $kind:ident $visit:ident($reader:ident)
        $fast:expr, $postcard:expr, $cbor:expr;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            #[inline(never)]
            fn slow_path<'de, V: Visitor<'de>>(
                $reader: &mut ValueReader<'de>,
                visitor: V,
            ) -> Result<V::Value> {
                if !$reader.is_postcard() {
                    return visitor.$visit($cbor);
                }
                $reader.begin_scalar::<V>(TypeKind::$kind)?;
                let value = visitor.$visit($postcard)?;
                $reader.end_scalar();
                Ok(value)
            }
            let $reader = self;
            if $reader.is_fast_path && let Some(value) = $fast {
                return visitor.$visit(value);
            }
            cold_path();
            slow_path($reader, visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut ValueReader<'de> {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_postcard() {
            return Err(self.not_self_describing());
        }
        match cbor::take_inline(&mut self.bytes)? {
            CborToken::Unsigned(number) => visitor.visit_u64(number),
            CborToken::Negative(number) => match i64::try_from(number) {
                Ok(number) => visitor.visit_i64(!number),
                Err(_) => visitor.visit_i128(!i128::from(number)),
            },
            CborToken::Big(number) => visitor.visit_u128(number),
            CborToken::BigNegative(number) => match i128::try_from(number) {
                Ok(number) => visitor.visit_i128(!number),
                Err(_) => Err(ReadError::new("integer out of range")),
            },
            CborToken::Float32(number) => visitor.visit_f32(number),
            CborToken::Float64(number) => visitor.visit_f64(number),
            CborToken::Bool(value) => visitor.visit_bool(value),
            CborToken::Null => visitor.visit_unit(),
            CborToken::Text(text) => visitor.visit_borrowed_str(text),
            CborToken::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            // serde may buffer such a value, and then decodes it out of the reader's sight.
            CborToken::Array(_) | CborToken::Map(_)
                if self.depth > SAFE_DEPTH && !self.is_skipping =>
            {
                Err(too_deep_to_buffer())
            }
            CborToken::Array(length) => self.read_list(length, visitor),
            CborToken::Map(length) => self.read_unnamed_map(length, visitor),
            CborToken::Some => {
                let value = visitor.visit_some(self.descend()?)?;
                self.ascend();
                Ok(value)
            }
        }
    }

    scalars! {
        deserialize_u8 U8 visit_u8(reader) reader.try_array().map(u8::from_le_bytes),
            reader.byte()?, reader.cbor_integer("u8")?;
        deserialize_u16 U16 visit_u16(reader) reader.try_varint::<16>().map(|n| n as u16),
            reader.varint(16)? as u16, reader.cbor_integer("u16")?;
        deserialize_u32 U32 visit_u32(reader) reader.try_varint::<32>().map(|n| n as u32),
            reader.varint(32)? as u32, reader.cbor_integer("u32")?;
        deserialize_u64 U64 visit_u64(reader) reader.try_varint::<64>(),
            reader.varint(64)?, reader.cbor_integer("u64")?;
        deserialize_u128 U128 visit_u128(reader) reader.try_varint::<64>().map(u128::from),
            reader.varint_128()?, reader.cbor_integer("u128")?;
        deserialize_i8 I8 visit_i8(reader) reader.try_array().map(i8::from_le_bytes),
            reader.byte()? as i8, reader.cbor_integer("i8")?;
        deserialize_i16 I16 visit_i16(reader) reader.try_signed_varint::<16>().map(|n| n as i16),
            reader.signed_varint(16)? as i16, reader.cbor_integer("i16")?;
        deserialize_i32 I32 visit_i32(reader) reader.try_signed_varint::<32>().map(|n| n as i32),
            reader.signed_varint(32)? as i32, reader.cbor_integer("i32")?;
        deserialize_i64 I64 visit_i64(reader) reader.try_signed_varint::<64>(),
            reader.signed_varint(64)?, reader.cbor_integer("i64")?;
        deserialize_i128 I128 visit_i128(reader) reader.try_signed_varint::<64>().map(i128::from),
            reader.signed_varint_128()?, reader.cbor_integer("i128")?;
        deserialize_f32 F32 visit_f32(reader) reader.try_array().map(f32::from_le_bytes),
            f32::from_le_bytes(take_array(&mut reader.bytes)?), reader.cbor_f32()?;
        deserialize_f64 F64 visit_f64(reader) reader.try_array().map(f64::from_le_bytes),
            f64::from_le_bytes(take_array(&mut reader.bytes)?), reader.cbor_f64()?;
        deserialize_bool Bool visit_bool(reader) reader.try_bool(),
            reader.postcard_bool()?, reader.cbor_bool()?;
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.begin_scalar::<V>(TypeKind::Char)?;
        let value = visitor.visit_char(self.character()?)?;
        self.end_scalar();
        Ok(value)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.probe.is_none() {
            return visitor.visit_borrowed_str(self.text()?);
        }
        cold_path();
        self.begin_scalar::<V>(TypeKind::Text)?;
        let value = visitor.visit_borrowed_str(self.text()?)?;
        self.end_scalar();
        Ok(value)
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if !self.is_postcard() {
            // The bytes may be encoded as a list.
            return self.deserialize_any(visitor);
        }
        self.begin_scalar::<V>(TypeKind::Bytes)?;
        let value = visitor.visit_borrowed_bytes(self.byte_string()?)?;
        self.end_scalar();
        Ok(value)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_bytes(visitor)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_some = if self.is_fast_path
            && let Some(is_some) = self.try_bool()
        {
            is_some
        } else {
            self.begin_container::<V>(TypeKind::Option, &[], 0)?;
            self.option_tag()?
        };
        let value = if is_some {
            let value = visitor.visit_some(self.descend()?)?;
            self.ascend();
            value
        } else {
            visitor.visit_none()?
        };
        Ok(self.end_container(value))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.begin_scalar::<V>(TypeKind::Unit)?;
        if !self.is_postcard() {
            match cbor::take(&mut self.bytes)? {
                CborToken::Null => {}
                item => return Err(ReadError::invalid_type(unexpected(item), &"unit")),
            }
        }
        let value = visitor.visit_unit()?;
        self.end_scalar();
        Ok(value)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.deserialize_unit(visitor)
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &str,
        visitor: V,
    ) -> Result<V::Value> {
        if name == RAW_VALUE {
            return visitor.visit_map(&mut self.raw_json()?);
        }
        let value = visitor.visit_newtype_struct(self.descend()?)?;
        self.ascend();
        Ok(value)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if !self.is_postcard() {
            if keeps_duplicates::<V::Value>() {
                return self.cbor_list(visitor);
            }
            return self.read_unique(|reader| reader.cbor_list(visitor));
        }
        self.begin_container::<V>(TypeKind::List, &[], 0)?;
        let length = self.read_length()?;
        if let Some(value) = self.try_read_packed::<V>(length)? {
            return Ok(value);
        }
        self.read_entries_and_end(length, visitor)
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        if self.is_fast_path {
            if is_byte_array::<V>() {
                return visit_each_byte(self.take_chunks::<1>(length)?.as_flattened(), visitor);
            }
            return self.read_entries(length, visitor);
        }
        cold_path();
        self.read_tuple_slow(length, visitor)
    }

    #[inline]
    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_postcard() {
            self.begin_container::<V>(TypeKind::Map, &[], 0)?;
            let length = self.read_length()?;
            let value = visitor.visit_map(&mut EntryReader::new(self.descend()?, Some(length)))?;
            self.ascend();
            return Ok(self.end_container(value));
        }
        let length = self.read_map_head(&visitor)?;
        self.read_unique(|reader| reader.read_unnamed_map(length, visitor))
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        if !self.is_fast_path {
            cold_path();
            if !self.is_postcard() {
                return self.read_named_fields(fields.len(), visitor);
            }
            self.begin_container::<V>(TypeKind::Struct, fields, fields.len())?;
        }
        self.read_entries_and_end(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.begin_container::<V>(TypeKind::Enum, variants, variants.len())?;
        let has_content = self.is_postcard() || self.cbor_variant_head(&visitor)?;
        let value = visitor.visit_enum(VariantReader { reader: &mut *self, has_content })?;
        Ok(self.end_container(value))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.format {
            Format::Postcard => Err(self.not_self_describing()),
            Format::Cbor if self.is_at_text() => visitor.visit_borrowed_str(self.cbor_text()?),
            Format::Cbor => match cbor::take(&mut self.bytes)? {
                // A map with number keys may be flattened into a struct.
                CborToken::Unsigned(key) => visitor.visit_u64(key),
                CborToken::Negative(key) if let Ok(key) = i64::try_from(key) => {
                    visitor.visit_i64(!key)
                }
                item => Err(ReadError::invalid_type(unexpected(item), &visitor)),
            },
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        notes::note_unknown(self.bytes.len());
        // The parts of an ignored value do not count.
        let ignored_entries = self.ignored_entries + 1;
        let was_skipping = std::mem::replace(&mut self.is_skipping, true);
        let value = self.deserialize_any(visitor);
        self.is_skipping = was_skipping;
        self.ignored_entries = ignored_entries;
        self.all_ignored_entries += 1;
        value
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        !self.is_postcard()
    }
}

impl<'de> ValueReader<'de> {
    #[cold]
    fn not_self_describing(&mut self) -> ReadError {
        let reason = "type requires a self-describing format";
        if let Some(probe) = &mut self.probe {
            probe.fail(reason);
        }
        ReadError::new(reason)
    }

    /// Starts a variant in CBOR, and returns whether it has content.
    fn cbor_variant_head(&mut self, expected: &dyn Expected) -> Result<bool> {
        if self.is_at_text() {
            return Ok(false);
        }
        match cbor::take(&mut self.bytes)? {
            CborToken::Map(Some(1)) => Ok(true),
            CborToken::Map(Some(0)) => Err(ReadError::new("missing enum variant")),
            item => Err(ReadError::invalid_type(unexpected(item), expected)),
        }
    }

    /// Decodes a tuple in CBOR or for a probe.
    #[inline(never)]
    fn read_tuple_slow<V: Visitor<'de>>(&mut self, length: usize, visitor: V) -> Result<V::Value> {
        if !self.is_postcard() {
            return self.cbor_list(visitor);
        }
        self.begin_container::<V>(TypeKind::Tuple, &[], length)?;
        self.read_entries_and_end(length, visitor)
    }

    pub(super) fn cbor_list<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value> {
        match cbor::take(&mut self.bytes)? {
            CborToken::Array(length) => self.read_list(length, visitor),
            // A list of bytes may be encoded as a byte string.
            CborToken::Bytes(bytes) => visit_each_byte(bytes, visitor),
            item => Err(ReadError::invalid_type(unexpected(item), &visitor)),
        }
    }
}

#[cold]
fn too_deep_to_buffer() -> ReadError {
    ReadError::new(format!(
        "value is nested deeper than {SAFE_DEPTH} levels, which is the limit for `flatten`, `tag`, \
         `untagged` and `serde_json::Value`"
    ))
}
