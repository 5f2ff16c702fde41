//! The deserializer that feeds samples to types. It behaves like a JSON deserializer.
//!
//! Every type in the program is monomorphized for this deserializer, so each method calls only the
//! matching visitor methods, and delegates the rest to non-generic functions.

use std::any::type_name;

use serde::de::{self, Deserializer, Error as _, Expected, Unexpected, Visitor};

use crate::probe::buffer::is_buffer_visitor;
use crate::probe::expected_type::{ADJACENTLY_TAGGED, ExpectedType, Kind, TypeNames};
use crate::probe::notes;
use crate::probe::notes::{Refusal, TraceEvent, record_event};
use crate::probe::parts::{Entries, Items, Variant};
use crate::probe::sample::{PROBE, Sample, TEXT};

/// The maximum nesting depth of a sample, as in `serde_json`. Newtypes count too.
const MAX_DEPTH: usize = 128;
/// The name under which a `RawValue` requests its JSON string.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

pub(crate) type ReadResult<T> = Result<T, Refusal>;

/// Feeds one sample to a type.
#[derive(Clone, Copy, Debug)]
pub struct SampleReader<'s> {
    sample: &'s Sample,
    depth: usize,
}

impl<'s> SampleReader<'s> {
    pub(crate) fn new(sample: &'s Sample) -> Self {
        Self { sample, depth: 0 }
    }

    /// Reads a part of the sample.
    pub(crate) fn read<T>(
        self,
        part: &'s Sample,
        read: impl FnOnce(Self) -> ReadResult<T>,
    ) -> ReadResult<T> {
        let result = read(self.enter(part)?);
        leave(part, result.is_ok());
        result
    }

    pub(crate) fn enter(self, mut sample: &'s Sample) -> ReadResult<Self> {
        if self.depth >= MAX_DEPTH || !notes::count_value() {
            return Err(record_event(TraceEvent::Other));
        }
        if let Sample::Observed(observed) = sample {
            notes::begin_observing(matches!(**observed, Sample::Probe));
            sample = observed;
        }
        Ok(Self { sample, depth: self.depth + 1 })
    }

    /// Whether the sample is the probe. If so, records the requested type.
    fn record_if_probe(self, expected_type: &dyn Fn() -> ExpectedType) -> bool {
        let is_probe = matches!(self.sample, Sample::Probe);
        if is_probe {
            record_event(TraceEvent::Requested(expected_type()));
        }
        is_probe
    }

    fn reject(self, expected: &dyn Expected) -> Refusal {
        match self.sample {
            Sample::Char(character) => {
                Refusal::invalid_type(Unexpected::Char(*character), expected)
            }
            _ => record_event(TraceEvent::WrongType),
        }
    }

    // Answer the probe with a plausible value, not an error, because some types panic on errors.

    fn integer(self, kind: Kind, expected: &dyn Expected) -> ReadResult<i64> {
        match self.sample {
            Sample::Integer(number) => Ok(*number),
            _ if self.record_if_probe(&|| ExpectedType::plain(kind)) => Ok(1),
            _ => Err(self.reject(expected)),
        }
    }

    fn float(self, bits: u32, expected: &dyn Expected) -> ReadResult<f64> {
        match self.sample {
            Sample::Float(number) => Ok(*number),
            _ => self.integer(Kind::Float { bits }, expected).map(|number| number as f64),
        }
    }

    fn text(self, kind: Kind, expected: &dyn Expected) -> ReadResult<&'s str> {
        match self.sample {
            Sample::Text(text) => Ok(text),
            _ if self.record_if_probe(&|| ExpectedType::plain(kind)) => Ok(TEXT),
            _ => Err(self.reject(expected)),
        }
    }

    fn items(
        self,
        kind: Kind,
        type_names: TypeNames,
        expected: &dyn Expected,
    ) -> ReadResult<Items<'s>> {
        match self.sample {
            Sample::List(items) => Ok(Items(self, items.iter())),
            _ if self.record_if_probe(&|| ExpectedType::from_request(kind, type_names, "")) => {
                Ok(Items(self, [].iter()))
            }
            _ => Err(self.reject(expected)),
        }
    }

    fn entries(
        self,
        kind: Kind,
        type_names: TypeNames,
        name: &str,
        expected: &dyn Expected,
    ) -> ReadResult<Entries<'s>> {
        let expected_type = || {
            let described = ExpectedType::from_expecting(&expected.to_string());
            let is_adjacent = described.identity.starts_with(ADJACENTLY_TAGGED);
            let (kind, name) = match (kind, described.kind) {
                // The enum's content depends on its tag.
                _ if is_adjacent => (Kind::Object(None), name),
                // A struct with `flatten`.
                (Kind::Map, Kind::Object(_)) => (Kind::Object(None), &*described.name),
                _ => (kind, name),
            };
            let mut expected_type = ExpectedType::from_request(kind, type_names, name);
            if is_adjacent {
                expected_type.identity.insert_str(0, ADJACENTLY_TAGGED);
            } else if kind != Kind::Map && name.is_empty() {
                // The visitors of all variants of an enum have the same name.
                expected_type.identity.clear();
            }
            expected_type
        };
        match self.sample {
            Sample::Map(entries) => Ok(Entries::new(self, entries)),
            _ if self.record_if_probe(&expected_type) => Ok(Entries::new(self, &[])),
            _ => Err(self.reject(expected)),
        }
    }

    fn variant(
        self,
        expected_type: &dyn Fn() -> ExpectedType,
        expected: &dyn Expected,
    ) -> ReadResult<Variant<'s>> {
        match self.sample {
            Sample::Text(_) => Ok(Variant { reader: self, name: self.sample, content: None }),
            Sample::Map(entries) => match &**entries {
                [(name, content)] => Ok(Variant { reader: self, name, content: Some(content) }),
                _ => Err(record_event(TraceEvent::Other)),
            },
            _ if self.record_if_probe(expected_type) => Err(Refusal),
            _ => Err(self.reject(expected)),
        }
    }
}

pub(crate) fn leave(sample: &Sample, is_accepted: bool) {
    if matches!(sample, Sample::Observed(_)) {
        notes::end_observing(is_accepted);
    }
}

fn type_names<'s, V: Visitor<'s>>() -> TypeNames {
    TypeNames { visitor: type_name::<V>(), value: type_name::<V::Value>() }
}

macro_rules! integers {
    ($($method:ident $bits:literal $is_signed:literal,)*) => {$(
        fn $method<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
            let kind = Kind::Integer { bits: $bits, is_signed: $is_signed };
            let number = self.integer(kind, &visitor)?;
            match u64::try_from(number) {
                Ok(number) => visitor.visit_u64(number),
                Err(_) => visitor.visit_i64(number),
            }
        }
    )*};
}

impl<'s> Deserializer<'s> for SampleReader<'s> {
    type Error = Refusal;

    integers! {
        deserialize_u8 8 false, deserialize_u16 16 false, deserialize_u32 32 false,
        deserialize_u64 64 false, deserialize_u128 128 false,
        deserialize_i8 8 true, deserialize_i16 16 true, deserialize_i32 32 true,
        deserialize_i64 64 true, deserialize_i128 128 true,
    }

    fn deserialize_f32<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let number = self.float(32, &visitor)?;
        visitor.visit_f64(number)
    }

    fn deserialize_f64<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let number = self.float(64, &visitor)?;
        visitor.visit_f64(number)
    }

    fn deserialize_bool<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        match self.sample {
            Sample::Bool(value) => visitor.visit_bool(*value),
            _ if self.record_if_probe(&|| ExpectedType::plain(Kind::Bool)) => {
                visitor.visit_bool(true)
            }
            _ => Err(self.reject(&visitor)),
        }
    }

    fn deserialize_char<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let text = self.text(Kind::Char, &visitor)?;
        visitor.visit_borrowed_str(text)
    }

    fn deserialize_str<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let text = self.text(Kind::Text, &visitor)?;
        visitor.visit_borrowed_str(text)
    }

    fn deserialize_string<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        if let Sample::Integer(index) = self.sample {
            return visitor.visit_u64(index.unsigned_abs());
        }
        let text = self.text(Kind::Identifier, &visitor)?;
        visitor.visit_borrowed_str(text)
    }

    fn deserialize_bytes<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let items = self.items(Kind::Bytes, TypeNames::default(), &visitor)?;
        visitor.visit_seq(items)
    }

    fn deserialize_byte_buf<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_unit<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        if matches!(self.sample, Sample::Null)
            || self.record_if_probe(&|| ExpectedType::plain(Kind::Null))
        {
            visitor.visit_unit()
        } else {
            Err(self.reject(&visitor))
        }
    }

    fn deserialize_unit_struct<V: Visitor<'s>>(self, _: &str, visitor: V) -> ReadResult<V::Value> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_option<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let content = match self.sample {
            Sample::Null => return visitor.visit_none(),
            _ if self.record_if_probe(&|| {
                ExpectedType::from_request(Kind::Option, type_names::<V>(), "")
            }) =>
            {
                return visitor.visit_none();
            }
            Sample::Some(content) => content,
            content => content,
        };
        self.read(content, |content| visitor.visit_some(content))
    }

    fn deserialize_newtype_struct<V: Visitor<'s>>(
        self,
        name: &str,
        visitor: V,
    ) -> ReadResult<V::Value> {
        if name == RAW_VALUE {
            self.record_if_probe(&|| ExpectedType::plain(Kind::Raw));
            let text = de::value::MapDeserializer::new([(RAW_VALUE, TEXT)].into_iter());
            return visitor.visit_map(text);
        }
        visitor.visit_newtype_struct(self.enter(self.sample)?)
    }

    fn deserialize_seq<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let items = self.items(Kind::List, type_names::<V>(), &visitor)?;
        visitor.visit_seq(items)
    }

    fn deserialize_tuple<V: Visitor<'s>>(self, length: usize, visitor: V) -> ReadResult<V::Value> {
        let items = self.items(Kind::Tuple(Some(length)), type_names::<V>(), &visitor)?;
        visitor.visit_seq(items)
    }

    fn deserialize_tuple_struct<V: Visitor<'s>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> ReadResult<V::Value> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        let entries = self.entries(Kind::Map, type_names::<V>(), "", &visitor)?;
        visitor.visit_map(entries)
    }

    fn deserialize_struct<V: Visitor<'s>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> ReadResult<V::Value> {
        let entries =
            self.entries(Kind::Object(Some(fields)), type_names::<V>(), name, &visitor)?;
        visitor.visit_map(entries)
    }

    fn deserialize_enum<V: Visitor<'s>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> ReadResult<V::Value> {
        let expected_type =
            || ExpectedType::from_request(Kind::Enum(Some(variants)), type_names::<V>(), name);
        let variant = self.variant(&expected_type, &visitor)?;
        visitor.visit_enum(variant)
    }

    fn deserialize_ignored_any<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_any<V: Visitor<'s>>(self, visitor: V) -> ReadResult<V::Value> {
        match self.sample {
            Sample::Null => visitor.visit_unit(),
            Sample::Bool(value) => visitor.visit_bool(*value),
            Sample::Integer(_) => self.deserialize_i64(visitor),
            Sample::Float(number) => visitor.visit_f64(*number),
            Sample::Char(character) => visitor.visit_char(*character),
            Sample::Text(text) => visitor.visit_borrowed_str(text),
            Sample::List(items) => visitor.visit_seq(Items(self, items.iter())),
            Sample::Map(entries) => visitor.visit_map(Entries::new(self, entries)),
            Sample::Some(content) | Sample::Observed(content) => {
                self.read(content, |content| content.deserialize_any(visitor))
            }
            Sample::Probe => {
                record_event(TraceEvent::RequestedAny {
                    is_buffer: is_buffer_visitor(type_name::<V>()),
                });
                visitor.visit_char(PROBE)
            }
        }
    }
}
