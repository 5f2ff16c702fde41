//! Reads serde_json's `RawValue`.
//!
//! A `RawValue` serializes as a struct with one field, but deserializes by requesting a newtype and
//! then expecting a map. Both directions use a private name, by which a format is meant to
//! recognise the type.

use std::iter::{self, Once};

use serde::de::value::MapDeserializer;

use super::{ReadError, Result, ValueReader};
use crate::cbor::{self, CborToken};
use crate::read::probe::samples::TypeKind;

pub(super) const RAW_VALUE: &str = "$serde_json::private::RawValue";

type RawValueMap<'de> = MapDeserializer<'de, Once<(&'static str, &'de str)>, ReadError>;

impl<'de> ValueReader<'de> {
    /// Reads the JSON text, and returns it as the map that a `RawValue` expects.
    #[cold]
    pub(super) fn raw_json(&mut self) -> Result<RawValueMap<'de>> {
        if let Some(probe) = &mut self.probe {
            self.bytes = probe.scalar_sample(TypeKind::Text, RAW_VALUE)?;
        }
        if !self.is_postcard() {
            let is_struct = matches!(cbor::take(&mut self.bytes)?, CborToken::Map(Some(1)));
            if !is_struct || self.text()? != RAW_VALUE {
                return Err(ReadError::new("invalid type: expected raw JSON"));
            }
        }
        let json = self.text()?;
        self.end_scalar();
        Ok(MapDeserializer::new(iter::once((RAW_VALUE, json))))
    }
}
