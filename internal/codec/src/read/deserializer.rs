//! Implements serde's `Deserializer` for the reader, and converts numbers that were written with
//! another type.

use std::any::type_name;

use serde::de::value::SeqDeserializer;
use serde::de::{Deserializer, Error as _, Visitor};

use super::entries::{EntryReader, VariantReader};
use super::raw_json::RAW_VALUE;
use super::{ReadError, Result, ValueReader};
use crate::cbor::{self, CborToken, take_array, unexpected};
use crate::samples::TypeKind;
use crate::{Format, dropped_fields};

/// Scalars. Postcard encodes them without a type tag.
macro_rules! leaves {
    ($($method:ident $kind:ident $visit:ident($reader:ident) $read:expr, $named:expr;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.begin_leaf::<V>(TypeKind::$kind)?;
            let $reader = &mut *self;
            let value = visitor.$visit(if $reader.is_postcard() { $read } else { $named })?;
            self.end_leaf();
            Ok(value)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut ValueReader<'de> {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_postcard() {
            let reason = "type requires a self-describing format";
            if let Some(probe) = &mut self.probe {
                probe.give_up(reason);
            }
            return Err(ReadError::new(reason));
        }
        // serde buffers the input of `flatten`, `tag` and `untagged`, and decodes it out of sight.
        if type_name::<V>().starts_with("serde::") {
            dropped_fields::suspect();
        }
        match cbor::take(&mut self.bytes)? {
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
            CborToken::Array(length) => self.list(length, visitor),
            CborToken::Map(length) => self.map(length, visitor),
            CborToken::Some => {
                let value = visitor.visit_some(self.descend()?)?;
                self.ascend();
                Ok(value)
            }
        }
    }

    leaves! {
        deserialize_u8 U8 visit_u8(reader) reader.byte()?, reader.integer("u8")?;
        deserialize_u16 U16 visit_u16(reader)
            reader.varint(u16::BITS)? as u16, reader.integer("u16")?;
        deserialize_u32 U32 visit_u32(reader)
            reader.varint(u32::BITS)? as u32, reader.integer("u32")?;
        deserialize_u64 U64 visit_u64(reader) reader.varint(u64::BITS)?, reader.integer("u64")?;
        deserialize_u128 U128 visit_u128(reader)
            reader.long_varint(u128::BITS)?, reader.integer("u128")?;
        deserialize_i8 I8 visit_i8(reader) reader.byte()? as i8, reader.integer("i8")?;
        deserialize_i16 I16 visit_i16(reader)
            reader.signed(i16::BITS)? as i16, reader.integer("i16")?;
        deserialize_i32 I32 visit_i32(reader)
            reader.signed(i32::BITS)? as i32, reader.integer("i32")?;
        deserialize_i64 I64 visit_i64(reader) reader.signed(i64::BITS)?, reader.integer("i64")?;
        deserialize_i128 I128 visit_i128(reader) reader.signed_128()?, reader.integer("i128")?;
        deserialize_f32 F32 visit_f32(reader) f32::from_le_bytes(take_array(&mut reader.bytes)?),
            exact_f32(cbor::take(&mut reader.bytes)?)?;
        deserialize_f64 F64 visit_f64(reader) f64::from_le_bytes(take_array(&mut reader.bytes)?),
            exact_f64(cbor::take(&mut reader.bytes)?)?;
        deserialize_bool Bool visit_bool(reader) reader.flag()?, reader.cbor_bool()?;
        deserialize_char Char visit_char(reader) reader.character()?, reader.character()?;
        deserialize_str Text visit_borrowed_str(reader) reader.text()?, reader.text()?;
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if !self.is_postcard() {
            // The bytes may be encoded as a list.
            return self.deserialize_any(visitor);
        }
        self.begin_leaf::<V>(TypeKind::Bytes)?;
        let value = visitor.visit_borrowed_bytes(self.slice()?)?;
        self.end_leaf();
        Ok(value)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.begin::<V>(TypeKind::Option, &[], 0)?;
        let is_some = match (self.format, self.bytes.first()) {
            (_, None) => return Err(ReadError::end()),
            (Format::Cbor, Some(&(cbor::NULL | cbor::SOME))) => self.byte()? == cbor::SOME,
            (Format::Cbor, Some(_)) => true,
            (Format::Postcard, Some(0 | 1)) => self.byte()? == 1,
            (Format::Postcard, Some(_)) => {
                return Err(ReadError::new("invalid `Option` tag: expected 0 or 1"));
            }
        };
        let value = match is_some {
            true => {
                let value = visitor.visit_some(self.descend()?)?;
                self.ascend();
                value
            }
            false => visitor.visit_none()?,
        };
        self.end();
        Ok(value)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.begin_leaf::<V>(TypeKind::Unit)?;
        if !self.is_postcard() {
            match cbor::take(&mut self.bytes)? {
                CborToken::Null => {}
                item => return Err(ReadError::invalid_type(unexpected(item), &"unit")),
            }
        }
        let value = visitor.visit_unit()?;
        self.end_leaf();
        Ok(value)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.deserialize_unit(visitor)
    }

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
        if self.is_postcard() {
            self.begin::<V>(TypeKind::List, &[], 0)?;
            let length = self.length()?;
            return self.fields(length, visitor);
        }
        match cbor::take(&mut self.bytes)? {
            CborToken::Array(length) => self.list(length, visitor),
            // A list of bytes may be encoded as a byte string.
            CborToken::Bytes(bytes) => {
                let mut each = SeqDeserializer::new(bytes.iter().copied());
                let value = visitor.visit_seq(&mut each)?;
                each.end()?;
                Ok(value)
            }
            item => Err(ReadError::invalid_type(unexpected(item), &visitor)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        if !self.is_postcard() {
            return self.deserialize_seq(visitor);
        }
        self.begin::<V>(TypeKind::Tuple, &[], length)?;
        self.fields(length, visitor)
    }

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
            self.begin::<V>(TypeKind::Map, &[], 0)?;
            let length = self.length()?;
            let value = visitor.visit_map(&mut EntryReader::new(self.descend()?, Some(length)))?;
            self.ascend();
            self.end();
            return Ok(value);
        }
        match cbor::take(&mut self.bytes)? {
            CborToken::Map(length) => self.map(length, visitor),
            // Fields are identified by their names only.
            item => Err(ReadError::invalid_type(unexpected(item), &visitor)),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        if !self.is_postcard() {
            return self.named_fields(fields.len(), visitor);
        }
        self.begin::<V>(TypeKind::Struct, fields, fields.len())?;
        self.fields(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.begin::<V>(TypeKind::Enum, variants, variants.len())?;
        let has_content = match (self.format, self.bytes.first()) {
            (Format::Postcard, _) => true,
            (Format::Cbor, Some(first)) if first >> 5 == cbor::TEXT => false,
            (Format::Cbor, _) => match cbor::take(&mut self.bytes)? {
                CborToken::Map(Some(1)) => true,
                CborToken::Map(Some(0)) => return Err(ReadError::new("missing enum variant")),
                item => return Err(ReadError::invalid_type(unexpected(item), &visitor)),
            },
        };
        let value = visitor.visit_enum(VariantReader { reader: &mut *self, has_content })?;
        self.end();
        Ok(value)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.format {
            Format::Postcard => self.deserialize_any(visitor),
            Format::Cbor => match cbor::take(&mut self.bytes)? {
                CborToken::Text(name) => visitor.visit_borrowed_str(name),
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
        // The parts of an ignored value do not count.
        let ignored = self.ignored + 1;
        let value = self.deserialize_any(visitor);
        self.ignored = ignored;
        value
    }

    fn is_human_readable(&self) -> bool {
        !self.is_postcard()
    }
}

/// Converts a number to `f64`. Fails if the conversion is lossy.
pub(super) fn exact_f64(item: CborToken<'_>) -> Result<f64> {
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
    match is_exact {
        true => Ok(number),
        false => Err(ReadError::new("cannot convert number to `f64` without loss of precision")),
    }
}

/// Converts a number to `f32`. Fails if the conversion is lossy.
pub(super) fn exact_f32(item: CborToken<'_>) -> Result<f32> {
    if let CborToken::Float32(number) = item {
        return Ok(number);
    }
    let number = exact_f64(item)?;
    let short = number as f32;
    match f64::from(short) == number || number.is_nan() {
        true => Ok(short),
        false => Err(ReadError::new("cannot convert number to `f32` without loss of precision")),
    }
}
