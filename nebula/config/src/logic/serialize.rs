//! Serializes Rust values to TOML tables, and records what their `Serialize` impl skips.
//!
//! Values that TOML cannot represent are rejected with an error that names the key. `None` in a
//! struct or a map is an absent key.

use std::any::type_name;
use std::collections::BTreeMap;
use std::fmt;

use nebula_util::text::Safe;
use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};
use toml::{Table, Value};

use super::location::{KeyPath, KeySegment};

/// A serialized Rust value. It has no `Debug`, because it may contain secrets.
#[derive(Clone)]
pub(crate) enum SerializedValue {
    /// An `Option` without a value.
    None,
    /// A field omitted by `skip_serializing_if`.
    Skipped,
    /// Neither an array nor a table.
    Scalar(Value),
    /// A string produced by custom serialization code. It may be a mask, such as `[REDACTED]`.
    CustomString(String),
    Array(Vec<Self>),
    Table {
        entries: BTreeMap<String, Self>,
        /// The name of the Rust type, unless it is written as a map.
        struct_type: Option<&'static str>,
    },
}

impl SerializedValue {
    /// Returns whether TOML has a key for this value.
    pub(crate) fn is_present(&self) -> bool {
        !matches!(self, Self::None | Self::Skipped)
    }

    pub(crate) fn to_value(&self) -> Option<Value> {
        Some(match self {
            Self::None | Self::Skipped => return None,
            Self::Scalar(value) => value.clone(),
            Self::CustomString(text) => Value::String(text.clone()),
            Self::Array(items) => Value::Array(items.iter().filter_map(Self::to_value).collect()),
            Self::Table { .. } => Value::Table(self.to_table()),
        })
    }

    /// Returns an empty table if the value is not a table.
    pub(crate) fn to_table(&self) -> Table {
        let mut table = Table::new();
        if let Self::Table { entries, .. } = self {
            table.extend(
                entries.iter().filter_map(|(name, value)| Some((name.clone(), value.to_value()?))),
            );
        }
        table
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::CustomString(text) | Self::Scalar(Value::String(text)) => Some(text),
            _ => None,
        }
    }

    /// Returns the entry of this table with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        match self {
            Self::Table { entries, .. } => entries.get(name),
            _ => None,
        }
    }

    /// Returns the value at this path, if it is present.
    pub(crate) fn at(&self, path: &[KeySegment]) -> Option<&Self> {
        let found = path.iter().try_fold(self, |parent, segment| match (segment, parent) {
            (KeySegment::Field(name), _) => parent.get(name),
            (KeySegment::Index(index), Self::Array(items)) => items.get(*index),
            (KeySegment::Index(_), _) => None,
        });
        found.filter(|found| found.is_present())
    }
}

/// The maximum nesting depth during serialization. A lower limit applies to the configuration
/// itself.
const MAX_NESTING: usize = 128;
/// The serde name of the `toml` crate's date type, whose only field is the date string.
const DATETIME_TYPE_NAME: &str = "$__toml_private_Datetime";

const TOO_LARGE_HINT: &str = ", the largest TOML integer; use a string";
const UNSUPPORTED_128_BIT: &str = "is a 128-bit integer, which TOML does not support; use a string";
const UNSUPPORTED_NONE: &str =
    "is `None`, which TOML cannot represent here; omit it, or use a sentinel value";

type Result<T = SerializedValue> = std::result::Result<T, Error>;

/// Serializes `value` to a table. Errors include the value's path and the reason.
pub(crate) fn serialize<T: Serialize>(value: &T) -> Result {
    match value.serialize(TomlWriter::new(value, &KeyPath::Root))? {
        table @ SerializedValue::Table { .. } => Ok(table),
        _ => Err(Error::custom("expected a struct or a map")),
    }
}

/// Serializes a value inside another one.
fn serialize_nested<T: Serialize + ?Sized>(value: &T, path: &KeyPath<'_>) -> Result {
    if path.depth() > MAX_NESTING {
        return Err(Error::custom(format!("value is nested deeper than {MAX_NESTING} levels")));
    }
    value.serialize(TomlWriter::new(value, path))
}

fn error_at(path: &KeyPath<'_>, reason: impl fmt::Display) -> Error {
    match path {
        KeyPath::Root => Error::custom(reason),
        _ => Error::custom(format!("`{}` {reason}", unquoted_path(path))),
    }
}

/// Formats a path as in code: `servers[1].port`.
fn unquoted_path(path: &KeyPath<'_>) -> String {
    match path {
        KeyPath::Root => String::new(),
        KeyPath::Index(parent, index) => format!("{}[{index}]", unquoted_path(parent)),
        KeyPath::Field(KeyPath::Root, name) => Safe(name).to_string(),
        KeyPath::Field(parent, name) => format!("{}.{}", unquoted_path(parent), Safe(name)),
    }
}

/// Serializes one value.
#[derive(Clone, Copy)]
struct TomlWriter<'a> {
    path: &'a KeyPath<'a>,
    /// The name and size of the type being serialized.
    type_name: &'static str,
    size: usize,
    /// The enum variant whose content is written.
    variant: Option<&'static str>,
}

impl<'a> TomlWriter<'a> {
    fn new<T: ?Sized>(value: &T, path: &'a KeyPath<'a>) -> Self {
        Self { path, type_name: type_name::<T>(), size: size_of_val(value), variant: None }
    }

    /// Whether a string may mask another value. `std` types serialize faithfully, and a one-byte
    /// type cannot hold a string.
    fn may_mask(&self) -> bool {
        let mut names = self.type_name.split(['<', '>', ',', ' ', '&']);
        let is_std =
            |name: &str| ["std::", "alloc::", "core::"].iter().any(|it| name.starts_with(it));
        self.type_name.ends_with("str")
            || self.size > 1 && !names.all(|name| name.is_empty() || is_std(name))
    }

    fn in_variant(self, variant: &'static str) -> Self {
        Self { variant: Some(variant), ..self }
    }

    /// Returns the path of the content. For an enum variant, the path ends with the variant name.
    fn content_path(&self) -> KeyPath<'a> {
        self.variant.map_or(*self.path, |variant| self.path.field(variant))
    }

    /// Returns the finished value. An enum variant's content is wrapped in a table keyed by the
    /// variant name.
    fn finish(self, content: SerializedValue) -> SerializedValue {
        let Some(name) = self.variant else { return content };
        SerializedValue::Table { entries: [(name.to_owned(), content)].into(), struct_type: None }
    }

    fn array(self) -> ArrayWriter<'a> {
        ArrayWriter { parent: self, items: Vec::new() }
    }

    fn table(self) -> TableWriter<'a> {
        let entries = BTreeMap::new();
        let struct_type = Some(self.type_name);
        TableWriter { parent: self, entries, key: None, struct_type, is_date: false }
    }
}

/// Scalars that TOML supports natively.
macro_rules! scalars {
    ($($kind:ident: $($method:ident($type:ty))*;)*) => {$($(
        fn $method(self, value: $type) -> Result {
            Ok(SerializedValue::Scalar(Value::$kind(value.into())))
        }
    )*)*};
}

impl<'a> Serializer for TomlWriter<'a> {
    type Ok = SerializedValue;
    type Error = Error;
    type SerializeSeq = ArrayWriter<'a>;
    type SerializeTuple = ArrayWriter<'a>;
    type SerializeTupleStruct = ArrayWriter<'a>;
    type SerializeTupleVariant = ArrayWriter<'a>;
    type SerializeMap = TableWriter<'a>;
    type SerializeStruct = TableWriter<'a>;
    type SerializeStructVariant = TableWriter<'a>;

    scalars! {
        Boolean: serialize_bool(bool);
        Integer: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64);
        Integer: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32);
        Float: serialize_f32(f32) serialize_f64(f64);
        String: serialize_char(char);
    }

    fn serialize_u64(self, value: u64) -> Result {
        // The number is not shown, because it may be a secret.
        let too_large =
            |_| error_at(self.path, format_args!("exceeds {}{TOO_LARGE_HINT}", i64::MAX));
        self.serialize_i64(value.try_into().map_err(too_large)?)
    }
    // The TOML parser does not return 128-bit integers.
    fn serialize_i128(self, _: i128) -> Result {
        Err(error_at(self.path, UNSUPPORTED_128_BIT))
    }
    fn serialize_u128(self, _: u128) -> Result {
        Err(error_at(self.path, UNSUPPORTED_128_BIT))
    }
    fn serialize_str(self, value: &str) -> Result {
        Ok(if self.may_mask() {
            SerializedValue::CustomString(value.to_owned())
        } else {
            SerializedValue::Scalar(Value::String(value.to_owned()))
        })
    }
    fn serialize_bytes(self, value: &[u8]) -> Result {
        value.serialize(self)
    }
    fn serialize_none(self) -> Result {
        Ok(SerializedValue::None)
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        value.serialize(Self::new(value, self.path))
    }
    fn serialize_unit(self) -> Result {
        Err(error_at(self.path, "is a unit value, which TOML cannot represent; omit it"))
    }
    fn serialize_unit_struct(self, _: &str) -> Result {
        self.serialize_unit()
    }
    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result {
        Ok(SerializedValue::Scalar(Value::String(variant.to_owned())))
    }
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result {
        value.serialize(Self::new(value, self.path))
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result {
        match serialize_nested(value, &self.path.field(variant))? {
            SerializedValue::None => Err(error_at(self.path, UNSUPPORTED_NONE)),
            value => Ok(self.in_variant(variant).finish(value)),
        }
    }
    fn serialize_seq(self, _: Option<usize>) -> Result<ArrayWriter<'a>> {
        Ok(self.array())
    }
    fn serialize_tuple(self, _: usize) -> Result<ArrayWriter<'a>> {
        Ok(self.array())
    }
    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<ArrayWriter<'a>> {
        Ok(self.array())
    }
    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<ArrayWriter<'a>> {
        Ok(self.in_variant(variant).array())
    }
    fn serialize_map(self, _: Option<usize>) -> Result<TableWriter<'a>> {
        Ok(TableWriter { struct_type: None, ..self.table() })
    }
    fn serialize_struct(self, name: &str, _: usize) -> Result<TableWriter<'a>> {
        Ok(TableWriter { is_date: name == DATETIME_TYPE_NAME, ..self.table() })
    }
    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<TableWriter<'a>> {
        Ok(self.in_variant(variant).table())
    }
}

/// Collects the elements of a sequence or a tuple.
struct ArrayWriter<'a> {
    parent: TomlWriter<'a>,
    items: Vec<SerializedValue>,
}

impl ArrayWriter<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let array = self.parent.content_path();
        let path = array.index(self.items.len());
        match serialize_nested(value, &path)? {
            SerializedValue::None => return Err(error_at(&path, UNSUPPORTED_NONE)),
            value => self.items.push(value),
        }
        Ok(())
    }
}

/// Collects the entries of a map or a struct.
struct TableWriter<'a> {
    parent: TomlWriter<'a>,
    entries: BTreeMap<String, SerializedValue>,
    /// The pending map key, whose value comes next.
    key: Option<String>,
    struct_type: Option<&'static str>,
    is_date: bool,
}

impl TableWriter<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, key: &str, value: &T) -> Result<()> {
        let value = serialize_nested(value, &self.parent.content_path().field(key))?;
        self.entries.insert(key.to_owned(), value);
        Ok(())
    }

    fn finish(self) -> Result {
        let Self { parent, entries, struct_type, is_date, .. } = self;
        if is_date && let Some(text) = entries.values().find_map(SerializedValue::text) {
            return Ok(SerializedValue::Scalar(Value::Datetime(
                text.parse().map_err(Error::custom)?,
            )));
        }
        Ok(parent.finish(SerializedValue::Table { entries, struct_type }))
    }
}

/// Implements the serde traits for sequences, tuples and structs.
macro_rules! impl_compound {
    ($($kind:ident, $add:ident;)*) => {$(
        impl ser::$kind for ArrayWriter<'_> {
            type Ok = SerializedValue;
            type Error = Error;
            fn $add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
                self.add(value)
            }
            fn end(self) -> Result {
                Ok(self.parent.finish(SerializedValue::Array(self.items)))
            }
        }
    )*};
    (fields $($kind:ident)*) => {$(
        impl ser::$kind for TableWriter<'_> {
            type Ok = SerializedValue;
            type Error = Error;
            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &str, value: &T) -> Result<()> {
                self.add(key, value)
            }
            fn skip_field(&mut self, key: &str) -> Result<()> {
                self.entries.insert(key.to_owned(), SerializedValue::Skipped);
                Ok(())
            }
            fn end(self) -> Result {
                self.finish()
            }
        }
    )*};
}

impl_compound! {
    SerializeSeq, serialize_element;
    SerializeTuple, serialize_element;
    SerializeTupleStruct, serialize_field;
    SerializeTupleVariant, serialize_field;
}
impl_compound! { fields SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for TableWriter<'_> {
    type Ok = SerializedValue;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        let reason = "has non-string keys, which TOML does not support; use string keys";
        match key.serialize(self.parent) {
            Ok(
                SerializedValue::Scalar(Value::String(key)) | SerializedValue::CustomString(key),
            ) => self.key = Some(key),
            _ => return Err(error_at(self.parent.path, reason)),
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let key = self.key.take().unwrap_or_default();
        self.add(&key, value)
    }

    fn end(self) -> Result {
        self.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;
    use std::time::Duration;

    use serde::{Deserialize, Serialize};
    use toml::Table;

    use super::*;

    fn to_table(value: &impl Serialize) -> Result<Table> {
        serialize(value).map(|serialized| serialized.to_table())
    }

    #[derive(Deserialize, PartialEq, Serialize)]
    enum Kind {
        Unit,
        One(u8),
        Two(u8, String),
        Named { a: Option<u8>, b: char },
    }

    #[derive(Serialize)]
    enum Large {
        Two(u8, u64),
        Named { port: u64 },
    }

    #[derive(Serialize)]
    struct Outer<T> {
        outer: BTreeMap<&'static str, T>,
    }

    fn rejection<T: Serialize>(value: T) -> String {
        let outer = Outer { outer: BTreeMap::from([("inner", value)]) };
        to_table(&outer).unwrap_err().to_string()
    }

    #[test]
    fn serialized_table_equals_that_of_the_toml_crate() {
        #[derive(Serialize)]
        struct All {
            kinds: Vec<Kind>,
            none: Option<u8>,
            some: Option<(i64, f32)>,
            text: &'static str,
            wait: Duration,
            host: IpAddr,
            bytes: [u8; 2],
        }
        let all = All {
            kinds: vec![
                Kind::Unit,
                Kind::One(1),
                Kind::Two(2, "b".into()),
                Kind::Named { a: None, b: 'b' },
            ],
            none: None,
            some: Some((i64::MIN, 0.1)),
            text: "t",
            wait: Duration::from_millis(1500),
            host: [127, 0, 0, 1].into(),
            bytes: [1, 2],
        };
        assert_eq!(to_table(&all).unwrap(), Table::try_from(&all).unwrap());
        let date: toml::value::Datetime = "1979-05-27T07:32:00Z".parse().unwrap();
        let dates = to_table(&BTreeMap::from([("since", date)])).unwrap();
        assert_eq!(dates["since"].as_datetime(), Some(&date));
    }

    #[test]
    fn value_without_a_toml_form_is_rejected_with_its_path() {
        let table = [
            (rejection(u64::MAX), "`outer.inner` exceeds 9223372036854775807, the"),
            (rejection(5_i128), "`outer.inner` is a 128-bit integer"),
            (rejection(vec![Some(1), None]), "`outer.inner[1]` is `None`"),
            (rejection([()]), "`outer.inner[0]` is a unit value"),
            (rejection(Large::Named { port: u64::MAX }), "`outer.inner.Named.port` exceeds"),
            (rejection(Large::Two(1, u64::MAX)), "`outer.inner.Two[1]` exceeds"),
            (rejection(BTreeMap::from([(80, 1)])), "`outer.inner` has non-string keys"),
            (rejection(BTreeMap::from([((1, 2), 1)])), "`outer.inner` has non-string keys"),
        ];
        for (message, expected) in table {
            assert!(message.starts_with(expected), "{message}");
        }
        assert!(to_table(&5).is_err() && to_table(&None::<u8>).is_err());
    }
}
