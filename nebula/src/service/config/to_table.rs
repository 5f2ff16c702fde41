//! Serializes Rust values to TOML tables.
//!
//! Values without a representation in TOML are refused with their keys. `None` in a struct or a map
//! is an absent key.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod compound;

use std::any::type_name;
use std::fmt;

use macula::sorted::SortedMap;
use macula::text::Safe;
use serde::ser::{self, Serialize, Serializer};
use toml::Value;

use super::written::Written;
use compound::{TomlArraySerializer, TomlTableSerializer, of_variant};

/// The maximum nesting depth of values. The limit of a configuration is lower.
const MAX_DEPTH: usize = 128;
/// The serde name of the date type of the crate `toml`. Its only field is the text.
const DATE: &str = "$__toml_private_Datetime";

/// Serializes `value` to a table.
pub(super) fn serialize<T: Serialize>(value: &T) -> TomlSerializeResult {
    let place = ValuePath { parent: None, step: PathStep::Root, depth: 0 };
    match value.serialize(TomlValueSerializer::of(value, &place))? {
        table @ Written::Table { .. } => Ok(table),
        _ => Err(TomlSerializeError("it is no struct and no map".to_owned())),
    }
}

/// The error of a value without a representation in TOML: its path and the reason.
#[derive(Debug)]
pub(super) struct TomlSerializeError(String);

impl fmt::Display for TomlSerializeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TomlSerializeError {}

impl ser::Error for TomlSerializeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

/// The path of a value, for errors.
#[derive(Clone, Copy)]
struct ValuePath<'a> {
    parent: Option<&'a ValuePath<'a>>,
    step: PathStep<'a>,
    depth: usize,
}

#[derive(Clone, Copy)]
enum PathStep<'a> {
    Root,
    Key(&'a str),
    Item(usize),
}

impl<'a> ValuePath<'a> {
    fn below(&'a self, step: PathStep<'a>) -> Self {
        Self { parent: Some(self), step, depth: self.depth + 1 }
    }

    /// Returns the path of the content of this enum variant.
    fn of_variant(&'a self, variant: Option<&'a str>) -> Self {
        variant.map_or(*self, |variant| self.below(PathStep::Key(variant)))
    }

    fn refuse(&self, reason: impl fmt::Display) -> TomlSerializeError {
        TomlSerializeError(match self.step {
            PathStep::Root => reason.to_string(),
            _ => format!("`{self}` {reason}"),
        })
    }
}

/// `servers[1].port`
impl fmt::Display for ValuePath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.step {
            PathStep::Root => Ok(()),
            PathStep::Item(at) => write!(f, "[{at}]"),
            PathStep::Key(key) => {
                let is_first =
                    self.parent.is_none_or(|parent| matches!(parent.step, PathStep::Root));
                write!(f, "{}{}", if is_first { "" } else { "." }, Safe(key))
            }
        }
    }
}

#[derive(Clone, Copy)]
struct TomlValueSerializer<'a> {
    place: &'a ValuePath<'a>,
    /// The name and the size of the type that writes.
    type_name: &'static str,
    size: usize,
}

type TomlSerializeResult = Result<Written, TomlSerializeError>;

impl<'a> TomlValueSerializer<'a> {
    fn of<T: ?Sized>(value: &T, place: &'a ValuePath<'a>) -> Self {
        Self { place, type_name: type_name::<T>(), size: size_of_val(value) }
    }

    /// Whether a text may stand for another one. Types of `std` write what they have, and one byte
    /// has no room for a text.
    fn may_mask(&self) -> bool {
        let mut names = self.type_name.split(['<', '>', ',', ' ', '&']);
        let is_std =
            |name: &str| ["std::", "alloc::", "core::"].iter().any(|it| name.starts_with(it));
        self.type_name.ends_with("str")
            || self.size > 1 && !names.all(|name| name.is_empty() || is_std(name))
    }

    fn number(self, number: impl TryInto<i64>) -> TomlSerializeResult {
        // The number is not shown, because it may be a secret.
        let refuse = |_| self.place.refuse(format_args!("is over {}{OVER}", i64::MAX));
        number.try_into().map(|number| Written::Scalar(Value::Integer(number))).map_err(refuse)
    }

    fn below<T: Serialize + ?Sized>(self, step: PathStep<'_>, value: &T) -> TomlSerializeResult {
        let place = self.place.below(step);
        if place.depth > MAX_DEPTH {
            return Err(TomlSerializeError(format!("it nests more than {MAX_DEPTH} levels deep")));
        }
        value.serialize(TomlValueSerializer::of(value, &place))
    }

    fn items(
        self,
        variant: Option<&'static str>,
    ) -> Result<TomlArraySerializer<'a>, TomlSerializeError> {
        Ok(TomlArraySerializer { to: self, items: Vec::new(), variant })
    }

    fn entries(
        self,
        variant: Option<&'static str>,
    ) -> Result<TomlTableSerializer<'a>, TomlSerializeError> {
        Ok(TomlTableSerializer {
            to: self,
            entries: SortedMap::new(),
            key: None,
            variant,
            struct_type: Some(self.type_name),
            is_date: false,
        })
    }
}

impl<'a> Serializer for TomlValueSerializer<'a> {
    type Ok = Written;
    type Error = TomlSerializeError;
    type SerializeSeq = TomlArraySerializer<'a>;
    type SerializeTuple = TomlArraySerializer<'a>;
    type SerializeTupleStruct = TomlArraySerializer<'a>;
    type SerializeTupleVariant = TomlArraySerializer<'a>;
    type SerializeMap = TomlTableSerializer<'a>;
    type SerializeStruct = TomlTableSerializer<'a>;
    type SerializeStructVariant = TomlTableSerializer<'a>;

    fn serialize_bool(self, value: bool) -> TomlSerializeResult {
        Ok(Written::Scalar(Value::Boolean(value)))
    }
    fn serialize_i8(self, value: i8) -> TomlSerializeResult {
        self.number(value)
    }
    fn serialize_i16(self, value: i16) -> TomlSerializeResult {
        self.number(value)
    }
    fn serialize_i32(self, value: i32) -> TomlSerializeResult {
        self.number(value)
    }
    fn serialize_i64(self, value: i64) -> TomlSerializeResult {
        self.number(value)
    }
    fn serialize_u8(self, value: u8) -> TomlSerializeResult {
        self.number(value)
    }
    fn serialize_u16(self, value: u16) -> TomlSerializeResult {
        self.number(value)
    }
    fn serialize_u32(self, value: u32) -> TomlSerializeResult {
        self.number(value)
    }
    fn serialize_u64(self, value: u64) -> TomlSerializeResult {
        self.number(value)
    }
    // The TOML parser does not return numbers of 128 bits.
    fn serialize_i128(self, _: i128) -> TomlSerializeResult {
        Err(self
            .place
            .refuse("is a number of 128 bits, which TOML does not have: make it a string"))
    }
    fn serialize_u128(self, value: u128) -> TomlSerializeResult {
        self.serialize_i128(value.try_into().unwrap_or(i128::MAX))
    }
    fn serialize_f32(self, value: f32) -> TomlSerializeResult {
        self.serialize_f64(value.into())
    }
    fn serialize_f64(self, value: f64) -> TomlSerializeResult {
        Ok(Written::Scalar(Value::Float(value)))
    }
    fn serialize_char(self, value: char) -> TomlSerializeResult {
        Ok(Written::Scalar(Value::String(value.into())))
    }
    fn serialize_str(self, value: &str) -> TomlSerializeResult {
        Ok(match self.may_mask() {
            true => Written::OwnText(value.to_owned()),
            false => Written::Scalar(Value::String(value.to_owned())),
        })
    }
    fn serialize_bytes(self, value: &[u8]) -> TomlSerializeResult {
        value.serialize(self)
    }
    fn serialize_none(self) -> TomlSerializeResult {
        Ok(Written::None)
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> TomlSerializeResult {
        value.serialize(Self::of(value, self.place))
    }
    fn serialize_unit(self) -> TomlSerializeResult {
        Err(self.place.refuse("has no value, for which TOML has no form: leave it out"))
    }
    fn serialize_unit_struct(self, _: &'static str) -> TomlSerializeResult {
        self.serialize_unit()
    }
    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> TomlSerializeResult {
        Ok(Written::Scalar(Value::String(variant.to_owned())))
    }
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> TomlSerializeResult {
        value.serialize(Self::of(value, self.place))
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> TomlSerializeResult {
        match self.below(PathStep::Key(variant), value)? {
            Written::None => Err(self.place.refuse(ABSENT)),
            value => Ok(of_variant(Some(variant), value)),
        }
    }
    fn serialize_seq(
        self,
        _: Option<usize>,
    ) -> Result<TomlArraySerializer<'a>, TomlSerializeError> {
        self.items(None)
    }
    fn serialize_tuple(self, _: usize) -> Result<TomlArraySerializer<'a>, TomlSerializeError> {
        self.items(None)
    }
    fn serialize_tuple_struct(
        self,
        _: &'static str,
        _: usize,
    ) -> Result<TomlArraySerializer<'a>, TomlSerializeError> {
        self.items(None)
    }
    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<TomlArraySerializer<'a>, TomlSerializeError> {
        self.items(Some(variant))
    }
    fn serialize_map(
        self,
        _: Option<usize>,
    ) -> Result<TomlTableSerializer<'a>, TomlSerializeError> {
        Ok(TomlTableSerializer { struct_type: None, ..self.entries(None)? })
    }
    fn serialize_struct(
        self,
        name: &'static str,
        _: usize,
    ) -> Result<TomlTableSerializer<'a>, TomlSerializeError> {
        Ok(TomlTableSerializer { is_date: name == DATE, ..self.entries(None)? })
    }
    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<TomlTableSerializer<'a>, TomlSerializeError> {
        self.entries(Some(variant))
    }
}

const OVER: &str = ", the largest number of TOML: make it a string";
const ABSENT: &str =
    "is `None`, for which TOML has no form here: leave it out, or take a value that means it";

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use std::net::IpAddr;
    use std::time::Duration;

    use serde::{Deserialize, Serialize};
    use toml::Table;

    use super::*;

    fn to_table(value: &impl Serialize) -> Result<Table, TomlSerializeError> {
        serialize(value).map(|written| written.to_table())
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

    fn refused<T: Serialize>(value: T) -> String {
        let holds = Outer { outer: BTreeMap::from([("inner", value)]) };
        to_table(&holds).unwrap_err().to_string()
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
    fn value_without_a_toml_form_is_refused_with_its_path() {
        let table = [
            (refused(u64::MAX), "`outer.inner` is over 9223372036854775807, the"),
            (refused(5_i128), "`outer.inner` is a number of 128 bits"),
            (refused(vec![Some(1), None]), "`outer.inner[1]` is `None`"),
            (refused([()]), "`outer.inner[0]` has no value"),
            (refused(Large::Named { port: u64::MAX }), "`outer.inner.Named.port` is over"),
            (refused(Large::Two(1, u64::MAX)), "`outer.inner.Two[1]` is over"),
            (refused(BTreeMap::from([(80, 1)])), "`outer.inner` has keys that are no strings"),
            (refused(BTreeMap::from([((1, 2), 1)])), "`outer.inner` has keys that are no strings"),
        ];
        for (said, expected) in table {
            assert!(said.starts_with(expected), "{said}");
        }
        assert!(to_table(&5).is_err() && to_table(&None::<u8>).is_err());
    }
}
