//! Reads the contents of values: the entries of lists, maps and structs, and the content of
//! variants.

use serde::de::value::U32Deserializer;
use serde::de::{self, DeserializeSeed, Error as _, IntoDeserializer as _, Unexpected, Visitor};

use super::{ReadError, Result, ValueReader};
use crate::Format;
use crate::cbor::{self, CborToken};

/// The elements of a list, or the keys and values of a map. Always passed to visitors as `&mut`, so
/// that each visitor is monomorphized once.
pub(super) struct EntryReader<'r, 'de> {
    reader: &'r mut ValueReader<'de>,
    /// The number of remaining entries, or zero if the length is indefinite.
    remaining: usize,
    /// Whether the entries continue until an end marker.
    is_indefinite: bool,
    /// The input from the start of the last key.
    last_key_input: &'de [u8],
}

impl<'r, 'de> EntryReader<'r, 'de> {
    #[inline]
    pub(super) fn new(reader: &'r mut ValueReader<'de>, length: Option<usize>) -> Self {
        Self {
            reader,
            remaining: length.unwrap_or(0),
            is_indefinite: length.is_none(),
            last_key_input: &[],
        }
    }

    /// Whether another entry follows.
    #[inline]
    fn has_next(&mut self) -> bool {
        if self.remaining > 0 {
            self.remaining -= 1;
            return true;
        }
        if self.is_indefinite
            && let [cbor::BREAK, rest @ ..] = self.reader.bytes
        {
            self.reader.bytes = rest;
            self.is_indefinite = false;
        }
        self.is_indefinite
    }

    /// The number of remaining entries, if the input is long enough for them.
    #[inline]
    fn plausible_length(&self) -> Option<usize> {
        (!self.is_indefinite && self.remaining <= self.reader.bytes.len()).then_some(self.remaining)
    }

    /// Adds the last key to the path of an error in its value.
    #[cold]
    fn add_key_to_path(&mut self, error: ReadError) -> ReadError {
        match (self.reader.format, cbor::take(&mut self.last_key_input)) {
            (Format::Cbor, Ok(CborToken::Text(field))) => error.in_field(field),
            _ => error,
        }
    }

    /// Checks that no entries are left.
    pub(super) fn finish(&mut self) -> Result<()> {
        if self.has_next() {
            return Err(ReadError::new("too many elements for the expected type"));
        }
        Ok(())
    }
}

impl<'de> de::SeqAccess<'de> for EntryReader<'_, 'de> {
    type Error = ReadError;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if !self.has_next() {
            return Ok(None);
        }
        Ok(Some(seed.deserialize(&mut *self.reader)?))
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.plausible_length()
    }
}

impl<'de> de::MapAccess<'de> for EntryReader<'_, 'de> {
    type Error = ReadError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if !self.has_next() {
            return Ok(None);
        }
        self.last_key_input = self.reader.bytes;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    #[inline(never)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader).map_err(|error| self.add_key_to_path(error))
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.plausible_length()
    }
}

/// A variant of an enum with its content.
pub(super) struct VariantReader<'r, 'de> {
    pub(super) reader: &'r mut ValueReader<'de>,
    pub(super) has_content: bool,
}

impl<'r, 'de> de::EnumAccess<'de> for VariantReader<'r, 'de> {
    type Error = ReadError;
    type Variant = Self;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let variant = match self.reader.format {
            Format::Postcard => {
                let number = self.reader.varint(u32::BITS)? as u32;
                let number: U32Deserializer<ReadError> = number.into_deserializer();
                let variant = seed.deserialize(number);
                if let Some(probe) = &mut self.reader.probe {
                    probe.record_variant_exists(variant.is_ok());
                }
                variant?
            }
            Format::Cbor => seed.deserialize(&mut *self.reader)?,
        };
        Ok((variant, self))
    }
}

impl VariantReader<'_, '_> {
    #[inline]
    fn check_content(&self, expected: &str) -> Result<()> {
        if self.has_content {
            Ok(())
        } else {
            Err(ReadError::invalid_type(Unexpected::UnitVariant, &expected))
        }
    }

    /// Reports the variant's kind (unit, newtype, tuple or struct) to the type probe.
    #[inline]
    fn set_variant_kind(&mut self, kind: &'static str, names: &'static [&'static str]) {
        if let Some(probe) = &mut self.reader.probe {
            probe.set_variant_kind(kind, names);
        }
    }
}

impl<'de> de::VariantAccess<'de> for VariantReader<'_, 'de> {
    type Error = ReadError;

    #[inline]
    fn unit_variant(mut self) -> Result<()> {
        self.set_variant_kind("unit", &[]);
        if self.has_content && !self.reader.is_postcard() {
            de::Deserialize::deserialize(self.reader)
        } else {
            Ok(())
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value> {
        self.check_content("a variant with content")?;
        self.set_variant_kind("newtype", &[]);
        let value = seed.deserialize(self.reader.descend()?)?;
        self.reader.ascend();
        Ok(value)
    }

    fn tuple_variant<V: Visitor<'de>>(mut self, length: usize, visitor: V) -> Result<V::Value> {
        self.check_content("a variant with content")?;
        self.set_variant_kind("tuple", &[]);
        match self.reader.format {
            Format::Postcard => self.reader.read_entries(length, visitor),
            Format::Cbor => self.reader.cbor_list(visitor),
        }
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.check_content("a variant with fields")?;
        self.set_variant_kind("struct", fields);
        match self.reader.format {
            Format::Postcard => self.reader.read_entries(fields.len(), visitor),
            Format::Cbor => self.reader.read_named_fields(fields.len(), visitor),
        }
    }
}
