//! Serializes the values that contain others: arrays and tables.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use macula::sorted::SortedMap;
use serde::ser::{self, Serialize};
use toml::Value;

use super::{ABSENT, PathStep, TomlSerializeError, TomlSerializeResult, TomlValueSerializer};
use crate::service::config::written::Written;

/// Puts the content of an enum variant into a table with the name of the variant.
pub(super) fn of_variant(variant: Option<&'static str>, value: Written) -> Written {
    match variant {
        Some(name) => {
            Written::Table { entries: [(name.to_owned(), value)].into(), struct_type: None }
        }
        None => value,
    }
}

pub(super) struct TomlArraySerializer<'a> {
    pub(super) to: TomlValueSerializer<'a>,
    pub(super) items: Vec<Written>,
    pub(super) variant: Option<&'static str>,
}

impl TomlArraySerializer<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), TomlSerializeError> {
        let (outer, step) =
            (self.to.place.of_variant(self.variant), PathStep::Item(self.items.len()));
        match (TomlValueSerializer { place: &outer, ..self.to }).below(step, value)? {
            Written::None => return Err(outer.below(step).refuse(ABSENT)),
            value => self.items.push(value),
        }
        Ok(())
    }

    fn whole(self) -> TomlSerializeResult {
        Ok(of_variant(self.variant, Written::Array(self.items)))
    }
}

pub(super) struct TomlTableSerializer<'a> {
    pub(super) to: TomlValueSerializer<'a>,
    pub(super) entries: SortedMap<String, Written>,
    pub(super) key: Option<String>,
    pub(super) variant: Option<&'static str>,
    pub(super) struct_type: Option<&'static str>,
    pub(super) is_date: bool,
}

impl TomlTableSerializer<'_> {
    fn add<T: Serialize + ?Sized>(
        &mut self,
        key: &str,
        value: &T,
    ) -> Result<(), TomlSerializeError> {
        let outer = self.to.place.of_variant(self.variant);
        let to = TomlValueSerializer { place: &outer, ..self.to };
        self.entries.insert(key.to_owned(), to.below(PathStep::Key(key), value)?);
        Ok(())
    }

    fn whole(self) -> TomlSerializeResult {
        let Self { entries, variant, struct_type, is_date, .. } = self;
        if is_date && let Some(text) = entries.values().find_map(Written::text) {
            let date = text.parse().map_err(ser::Error::custom)?;
            return Ok(Written::Scalar(Value::Datetime(date)));
        }
        Ok(of_variant(variant, Written::Table { entries, struct_type }))
    }
}

/// Implements the serde traits for sequences, tuples, maps and structs.
macro_rules! collects {
    ($($kind:ident, $add:ident;)*) => {$(
        impl ser::$kind for TomlArraySerializer<'_> {
            type Ok = Written;
            type Error = TomlSerializeError;
            fn $add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), TomlSerializeError> {
                self.add(value)
            }
            fn end(self) -> TomlSerializeResult {
                self.whole()
            }
        }
    )*};
    (fields $($kind:ident)*) => {$(
        impl ser::$kind for TomlTableSerializer<'_> {
            type Ok = Written;
            type Error = TomlSerializeError;
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                key: &'static str,
                value: &T,
            ) -> Result<(), TomlSerializeError> {
                self.add(key, value)
            }
            fn skip_field(&mut self, key: &'static str) -> Result<(), TomlSerializeError> {
                self.entries.insert(key.to_owned(), Written::Skipped);
                Ok(())
            }
            fn end(self) -> TomlSerializeResult {
                self.whole()
            }
        }
    )*};
}

collects! {
    SerializeSeq, serialize_element;
    SerializeTuple, serialize_element;
    SerializeTupleStruct, serialize_field;
    SerializeTupleVariant, serialize_field;
}
collects! { fields SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for TomlTableSerializer<'_> {
    type Ok = Written;
    type Error = TomlSerializeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), TomlSerializeError> {
        let reason = "has keys that are no strings, as those of TOML are: use a map with strings";
        match key.serialize(self.to) {
            Ok(Written::Scalar(Value::String(key)) | Written::OwnText(key)) => self.key = Some(key),
            _ => return Err(self.to.place.refuse(reason)),
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(
        &mut self,
        value: &T,
    ) -> Result<(), TomlSerializeError> {
        let key = self.key.take().unwrap_or_default();
        self.add(&key, value)
    }

    fn end(self) -> TomlSerializeResult {
        self.whole()
    }
}
