//! Reads the contents of values: the entries of lists, maps and structs, and the content of
//! variants.

use serde::de::value::U32Deserializer;
use serde::de::{
    self, DeserializeSeed, Deserializer, Error as _, IntoDeserializer as _, Unexpected, Visitor,
};

use super::{ReadError, Result, ValueReader};
use crate::Format;
use crate::cbor::{self, CborToken};

/// The elements of a list, or the keys and values of a map. Always passed to visitors as `&mut`, so
/// that each visitor is monomorphized once.
pub(super) struct EntryReader<'r, 'de> {
    reader: &'r mut ValueReader<'de>,
    /// The number of remaining entries. `None` if an end marker follows the last one.
    left: Option<usize>,
    is_over: bool,
    /// The input from the start of the last key.
    from_key: &'de [u8],
}

impl<'r, 'de> EntryReader<'r, 'de> {
    pub(super) fn new(reader: &'r mut ValueReader<'de>, left: Option<usize>) -> Self {
        Self { reader, left, is_over: false, from_key: &[] }
    }

    /// Whether another entry follows.
    fn has_next(&mut self) -> Result<bool> {
        match &mut self.left {
            Some(0) => Ok(false),
            Some(left) => {
                *left -= 1;
                Ok(true)
            }
            None if self.is_over => Ok(false),
            None if self.reader.bytes.first() == Some(&cbor::BREAK) => {
                self.is_over = true;
                self.reader.byte().map(|_| false)
            }
            None => Ok(true),
        }
    }

    /// Checks that no entries are left.
    pub(super) fn finish(&mut self) -> Result<()> {
        match self.has_next()? {
            false => Ok(()),
            true => Err(ReadError::new("too many elements for the expected type")),
        }
    }
}

impl<'de> de::SeqAccess<'de> for EntryReader<'_, 'de> {
    type Error = ReadError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        match self.has_next()? {
            true => seed.deserialize(&mut *self.reader).map(Some),
            false => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        self.left.filter(|left| *left <= self.reader.bytes.len())
    }
}

impl<'de> de::MapAccess<'de> for EntryReader<'_, 'de> {
    type Error = ReadError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if !self.has_next()? {
            return Ok(None);
        }
        self.from_key = self.reader.bytes;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        let value = seed.deserialize(&mut *self.reader);
        value.map_err(|error| match (self.reader.format, cbor::take(&mut self.from_key)) {
            (Format::Cbor, Ok(CborToken::Text(field))) => error.within(field),
            _ => error,
        })
    }

    fn size_hint(&self) -> Option<usize> {
        self.left.filter(|left| *left <= self.reader.bytes.len())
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

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let variant = match self.reader.format {
            Format::Postcard => {
                let number = self.reader.varint(u32::BITS)? as u32;
                let number: U32Deserializer<ReadError> = number.into_deserializer();
                let variant = seed.deserialize(number);
                if let Some(probe) = &mut self.reader.probe {
                    probe.choose_variant(variant.is_ok());
                }
                variant?
            }
            Format::Cbor => seed.deserialize(&mut *self.reader)?,
        };
        Ok((variant, self))
    }
}

impl VariantReader<'_, '_> {
    fn check_content(&self, expected: &str) -> Result<()> {
        match self.has_content {
            true => Ok(()),
            false => Err(ReadError::invalid_type(Unexpected::UnitVariant, &expected)),
        }
    }

    /// Reports the variant's kind (unit, newtype, tuple or struct) to the type probe.
    #[inline]
    fn set_form(&mut self, form: &'static str, names: &'static [&'static str]) {
        if let Some(probe) = &mut self.reader.probe {
            probe.set_form(form, names);
        }
    }
}

impl<'de> de::VariantAccess<'de> for VariantReader<'_, 'de> {
    type Error = ReadError;

    fn unit_variant(mut self) -> Result<()> {
        self.set_form("unit", &[]);
        match self.has_content && !self.reader.is_postcard() {
            true => de::Deserialize::deserialize(self.reader),
            false => Ok(()),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value> {
        self.check_content("a variant with content")?;
        self.set_form("newtype", &[]);
        let value = seed.deserialize(self.reader.descend()?)?;
        self.reader.ascend();
        Ok(value)
    }

    fn tuple_variant<V: Visitor<'de>>(mut self, length: usize, visitor: V) -> Result<V::Value> {
        self.check_content("a variant with content")?;
        self.set_form("tuple", &[]);
        match self.reader.format {
            Format::Postcard => self.reader.entries(length, visitor),
            Format::Cbor => self.reader.deserialize_seq(visitor),
        }
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.check_content("a variant with fields")?;
        self.set_form("struct", fields);
        match self.reader.format {
            Format::Postcard => self.reader.entries(fields.len(), visitor),
            Format::Cbor => self.reader.named_fields(fields.len(), visitor),
        }
    }
}
