//! Deserializes a configuration into its type, and collects the keys that the type does not use.
//!
//! `ConfigReader` is a serde `Deserializer` over a [`ConfigValue`] tree. It also records what the
//! type asks for at each path in a [`DeserializeTrace`], from which `losses` and `typed_merge`
//! learn the structure of the type.
//!
//! Guarantee: errors and the list of unused keys contain the key and its origin. An environment
//! variable is coerced to the expected type: if a string is expected, its raw value is used.
//!
//! Limits: `#[serde(flatten)]` and untagged enums buffer a table before they read it. Errors then
//! refer to the whole table, and only [probing](super::probe) finds its unused keys.

use std::any::type_name;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug};
use std::mem::discriminant;

use macula_selector::closest;
use serde::de::value::{MapDeserializer, StrDeserializer};
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess,
    Unexpected, VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;
use toml::Value;

use super::deserialize_error::DeserializeError;
use super::error::ConfigError;
use super::location::{KeyPath, KeySegment, Origin};
use super::value::{ConfigValue, ValueKind};

/// The maximum number of recorded unused keys for each configuration.
pub(crate) const MAX_UNUSED: usize = 16;

type Result<T, E = DeserializeError> = std::result::Result<T, E>;

/// Returns the deserialized value and its unused keys, at most [`MAX_UNUSED`].
pub(crate) fn read<C: DeserializeOwned>(
    config_value: &ConfigValue,
    key: &KeyPath<'_>,
) -> Result<(C, Vec<UnusedKey>), ConfigError> {
    let (value, trace) = read_traced(config_value, key);
    Ok((value.map_err(|error| error.into_error(key, config_value))?, trace.unused))
}

/// Deserializes the value at `key`. Returns the trace even if the deserialization fails.
pub(crate) fn read_traced<C: DeserializeOwned>(
    config_value: &ConfigValue,
    key: &KeyPath<'_>,
) -> (Result<C>, DeserializeTrace) {
    let trace = RefCell::default();
    let value =
        C::deserialize(ConfigReader { config_value, key, trace: &trace, sibling_fields: &[] });
    (value, trace.into_inner())
}

/// A trace of a type's deserializer calls, by path.
#[derive(Default)]
pub(crate) struct DeserializeTrace {
    /// The keys whose values the type has skipped, at most [`MAX_UNUSED`].
    unused: Vec<UnusedKey>,
    pub(crate) structs: BTreeMap<Vec<KeySegment>, TracedStruct>,
    /// The numbers of fields of tuple structs and tuple variants.
    pub(crate) tuples: BTreeMap<Vec<KeySegment>, usize>,
    /// The values that were read as an `Option`.
    pub(crate) options: BTreeSet<Vec<KeySegment>>,
    /// The externally tagged enums.
    pub(crate) enums: BTreeSet<Vec<KeySegment>>,
    /// An id for each key. A struct field's name and its aliases share one id.
    pub(crate) field_ids: BTreeMap<Vec<KeySegment>, String>,
}

/// A struct or a struct variant that was read.
pub(crate) struct TracedStruct {
    pub(crate) type_name: &'static str,
    /// The names and aliases of its fields.
    pub(crate) fields: &'static [&'static str],
}

/// The deserializer of one value, which is at the path `key`.
#[derive(Clone, Copy)]
struct ConfigReader<'a> {
    config_value: &'a ConfigValue,
    key: &'a KeyPath<'a>,
    trace: &'a RefCell<DeserializeTrace>,
    /// The fields of the enclosing struct. If this key is unused, the closest one is suggested.
    sibling_fields: &'static [&'static str],
}

impl<'a> ConfigReader<'a> {
    /// Returns the reader of a value inside this one.
    fn child(self, key: &'a KeyPath<'a>, config_value: &'a ConfigValue) -> Self {
        Self { config_value, key, sibling_fields: &[], ..self }
    }

    /// Sets this value as the error's location, unless a nested value already set the location.
    fn locate(&self, error: DeserializeError) -> DeserializeError {
        error.with_location(self.key, self.config_value)
    }

    /// Returns the value as a string. An environment variable that parsed as another type has its
    /// raw text: `007`, not `7`.
    fn text(&self) -> Option<&str> {
        match (&self.config_value.kind, &self.config_value.raw) {
            (_, Some(raw)) => Some(raw),
            (ValueKind::Scalar(Value::String(text)), None) => Some(text),
            _ => None,
        }
    }

    // The `record_` functions are not generic, so that they are not compiled for each visitor type.
    fn record_struct(&self, type_name: &'static str, fields: &'static [&'static str]) {
        self.trace
            .borrow_mut()
            .structs
            .insert(self.key.segments(), TracedStruct { type_name, fields });
    }

    fn record_tuple(&self, length: usize) {
        self.trace.borrow_mut().tuples.insert(self.key.segments(), length);
    }

    fn record_option(&self) {
        self.trace.borrow_mut().options.insert(self.key.segments());
    }

    fn record_enum(&self) {
        self.trace.borrow_mut().enums.insert(self.key.segments());
    }

    fn record_unused(&self) {
        let unused = &mut self.trace.borrow_mut().unused;
        if unused.len() < MAX_UNUSED {
            unused.push(UnusedKey::new(
                self.key,
                self.config_value,
                self.sibling_fields.iter().copied(),
            ));
        }
    }

    fn record_field(&self, name: &str, id: &dyn Debug) {
        self.trace
            .borrow_mut()
            .field_ids
            .insert(self.key.field(name).segments(), format!("{id:?}"));
    }

    /// Visits the entries of a table. `fields` is empty unless the visitor is that of a struct. Any
    /// other value is visited as what it is, so that the visitor reports the type mismatch.
    fn visit_table<'de, V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        match &self.config_value.kind {
            ValueKind::Table(children) => visitor.visit_map(TableReader {
                table: self,
                fields,
                rest: children.iter(),
                pending_entry: None,
            }),
            _ => self.deserialize_any(visitor),
        }
    }
}

impl<'de> Deserializer<'de> for ConfigReader<'_> {
    type Error = DeserializeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let visited = match &self.config_value.kind {
            ValueKind::Scalar(Value::String(text)) => visitor.visit_str(text),
            ValueKind::Scalar(Value::Integer(number)) => visitor.visit_i64(*number),
            ValueKind::Scalar(Value::Float(number)) => visitor.visit_f64(*number),
            ValueKind::Scalar(Value::Boolean(boolean)) => visitor.visit_bool(*boolean),
            ValueKind::Scalar(Value::Datetime(time)) => visitor.visit_string(time.to_string()),
            // Unreachable in practice: `ValueKind` has dedicated variants for arrays and tables.
            ValueKind::Scalar(Value::Array(_) | Value::Table(_)) => visitor.visit_unit(),
            ValueKind::Array(children) => {
                let mut elements = ArrayReader { array: self, rest: children.iter().enumerate() };
                // A tuple stops reading at its length, which would silently drop the other
                // elements.
                visitor.visit_seq(&mut elements).and_then(|value| match elements.rest.len() {
                    0 => Ok(value),
                    unread => {
                        let expected = format!("an array of length {}", children.len() - unread);
                        Err(de::Error::invalid_length(children.len(), &expected.as_str()))
                    }
                })
            }
            ValueKind::Table(_) => self.visit_table(&[], visitor),
            ValueKind::None => visitor.visit_none(),
        };

        visited.map_err(|error| self.locate(error))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.text() {
            Some(text) => visitor.visit_str(text).map_err(|error| self.locate(error)),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.record_option();
        let visited = match self.config_value.kind {
            ValueKind::None => visitor.visit_none(),
            _ => visitor.visit_some(self),
        };
        visited.map_err(|error| self.locate(error))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.record_tuple(length);
        self.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_newtype_struct(self).map_err(|error| self.locate(error))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.record_struct(type_name::<V::Value>(), fields);

        let visited = match &self.config_value.kind {
            // The date and time types of the crate `toml` expect a struct with one field.
            ValueKind::Scalar(Value::Datetime(time)) => {
                let entries = fields.iter().take(1).map(|&field| (field, time.to_string()));
                visitor.visit_map(MapDeserializer::new(entries))
            }
            // Otherwise serde would assign the elements to the fields by position.
            ValueKind::Array(_) => Err(de::Error::invalid_type(Unexpected::Seq, &visitor)),
            _ => self.visit_table(fields, visitor),
        };
        visited.map_err(|error| self.locate(error))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.record_enum();

        let visited = match (&self.config_value.kind, self.text()) {
            // A variant with content is a table whose only key is the variant's name.
            (ValueKind::Table(children), _) if children.len() == 1 => {
                match children.iter().next() {
                    Some((name, config_value)) => {
                        let key = self.key.field(name);
                        visitor.visit_enum(VariantTable {
                            name,
                            content: self.child(&key, config_value),
                        })
                    }
                    None => self.deserialize_any(visitor),
                }
            }
            // A unit variant is a string.
            (_, Some(name)) => visitor.visit_enum(StrDeserializer::new(name)),
            _ => self.deserialize_any(visitor),
        };

        visited.map_err(|error| self.locate(error))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.record_unused();
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 bytes byte_buf unit unit_struct seq
        tuple map identifier
    }
}

/// The elements of an array.
struct ArrayReader<'a> {
    array: ConfigReader<'a>,
    rest: std::iter::Enumerate<std::slice::Iter<'a, ConfigValue>>,
}

impl<'de> SeqAccess<'de> for ArrayReader<'_> {
    type Error = DeserializeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some((index, config_value)) = self.rest.next() else { return Ok(None) };
        let key = self.array.key.index(index);
        seed.deserialize(self.array.child(&key, config_value))
            .map(Some)
            .map_err(|error| error.with_location(&key, config_value))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

/// The entries of a table.
struct TableReader<'a> {
    table: ConfigReader<'a>,
    /// The names and aliases of the fields if the table is read as a struct, and otherwise empty.
    fields: &'static [&'static str],
    rest: <&'a BTreeMap<String, ConfigValue> as IntoIterator>::IntoIter,
    /// The entry whose key has been read, and whose value is read next.
    pending_entry: Option<(&'a str, &'a ConfigValue)>,
}

impl<'de> MapAccess<'de> for TableReader<'_> {
    type Error = DeserializeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        let Some((name, config_value)) = self.rest.next() else { return Ok(None) };
        self.pending_entry = Some((name, config_value));

        let key = seed.deserialize(StrDeserializer::<DeserializeError>::new(name));
        let key =
            key.map_err(|error| error.with_location(&self.table.key.field(name), config_value))?;
        if !self.fields.is_empty() {
            // Serde's derive deserializes a key as an enum with one variant per field, so the
            // discriminant is the same for a field's name and its aliases.
            self.table.record_field(name, &discriminant(&key));
        }
        Ok(Some(key))
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value> {
        let Some((name, config_value)) = self.pending_entry.take() else {
            return Err(de::Error::custom("value requested before its key"));
        };
        let key = self.table.key.field(name);
        let reader =
            ConfigReader { sibling_fields: self.fields, ..self.table.child(&key, config_value) };
        seed.deserialize(reader).map_err(|error| error.with_location(&key, config_value))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

/// A variant with a value, written as a table of one key.
struct VariantTable<'a> {
    name: &'a str,
    content: ConfigReader<'a>,
}

impl<'de, 'a> EnumAccess<'de> for VariantTable<'a> {
    type Error = DeserializeError;
    type Variant = ConfigReader<'a>;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self::Variant)> {
        Ok((seed.deserialize(StrDeserializer::<DeserializeError>::new(self.name))?, self.content))
    }
}

impl<'de> VariantAccess<'de> for ConfigReader<'_> {
    type Error = DeserializeError;

    fn unit_variant(self) -> Result<()> {
        Err(self.locate(de::Error::custom("expected a variant name without a value")))
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self).map_err(|error| self.locate(error))
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple_struct("", length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_struct("", fields, visitor)
    }
}

/// A key that a configuration does not use, probably because of a typo.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct UnusedKey {
    pub(crate) key: String,
    pub(crate) origin: Origin,
    /// A known key with a similar name.
    pub(crate) suggestion: Option<String>,
}

impl UnusedKey {
    pub(crate) fn new<'a>(
        key: &KeyPath<'_>,
        config_value: &ConfigValue,
        known: impl Iterator<Item = &'a str>,
    ) -> Self {
        let suggestion = match key {
            KeyPath::Field(_, name) => closest(name, known),
            _ => None,
        };
        Self { key: key.to_string(), origin: config_value.origin.clone(), suggestion }
    }
}

impl fmt::Display for UnusedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unused key `{}` {}", self.key, self.origin)?;
        match &self.suggestion {
            Some(suggestion) => write!(f, ", did you mean `{suggestion}`?"),
            None => Ok(()),
        }
    }
}
