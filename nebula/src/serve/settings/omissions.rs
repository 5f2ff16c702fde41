//! Adds to serialized defaults what `toml` leaves out: the fields that are `None`.
//!
//! Without them, a default of `None` would become the `Some` of the field's `#[serde(default)]` as
//! soon as a layer changes any other key.

use serde::de::value::Error;
use serde::ser::{self, Serialize, Serializer};
use toml::Value;

use super::tree::{Kind, Setting};

/// Completes `setting`, which is the serialized form of `value`.
pub(super) fn add_omissions<T: Serialize + ?Sized>(value: &T, setting: &mut Setting) -> Outcome {
    value.serialize(Walker { setting, index: 0, key: String::new() })
}

type Outcome<T = ()> = Result<T, Error>;

/// Follows the serialization of a value through the tree that `toml` has made of it.
struct Walker<'a> {
    setting: &'a mut Setting,
    /// The next item of an array.
    index: usize,
    /// The next key of a map.
    key: String,
}

impl Walker<'_> {
    /// Moves to the entry `name`, which is added as `None` if `toml` has left it out.
    fn enter(self, name: &str) -> Outcome<Self> {
        let absent = Setting::new(Kind::None, &self.setting.origin);
        let Kind::Table(table) = &mut self.setting.kind else {
            return Err(ser::Error::custom("the value serializes differently each time"));
        };
        Ok(Self {
            setting: table.entry(name.to_owned()).or_insert(absent),
            index: 0,
            key: self.key,
        })
    }

    fn reborrow(&mut self) -> Walker<'_> {
        Walker { setting: self.setting, index: 0, key: String::new() }
    }

    fn entry<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Outcome {
        // A date is serialized as a struct, but stored as a scalar.
        let Ok(entry) = self.reborrow().enter(name) else { return Ok(()) };
        value.serialize(entry)
    }

    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome {
        let Kind::Array(items) = &mut self.setting.kind else { return Ok(()) };
        self.index += 1;
        items.get_mut(self.index - 1).map_or(Ok(()), |item| add_omissions(value, item))
    }
}

/// Defines the methods of a serializer that have nothing to add: each returns `$result`.
macro_rules! pass {
    ($self:ident -> $output:ty = $result:expr; $($method:ident($($argument:ty),*))*) => {
        $(fn $method($self, $(_: $argument),*) -> Outcome<$output> { Ok($result) })*
    };
}

impl Serializer for Walker<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    pass! {
        self -> () = ();
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_none() serialize_unit()
        serialize_unit_struct(&'static str) serialize_unit_variant(&'static str, u32, &'static str)
    }

    pass! {
        self -> Self = self;
        serialize_seq(Option<usize>) serialize_tuple(usize) serialize_map(Option<usize>)
        serialize_tuple_struct(&'static str, usize) serialize_struct(&'static str, usize)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outcome {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Outcome {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T>(mut self, _: &str, _: u32, name: &str, value: &T) -> Outcome
    where
        T: Serialize + ?Sized,
    {
        self.entry(name, value)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, name: &str, _: usize) -> Outcome<Self> {
        self.enter(name)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, name: &str, _: usize) -> Outcome<Self> {
        self.enter(name)
    }
}

macro_rules! walk_items {
    ($($trait:ident::$method:ident)*) => {$(
        impl ser::$trait for Walker<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome {
                self.item(value)
            }

            pass!(self -> () = (); end());
        }
    )*};
}

walk_items! {
    SerializeSeq::serialize_element SerializeTuple::serialize_element
    SerializeTupleStruct::serialize_field SerializeTupleVariant::serialize_field
}

macro_rules! walk_fields {
    ($($trait:ident)*) => {$(
        impl ser::$trait for Walker<'_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Outcome {
                self.entry(name, value)
            }

            pass!(self -> () = (); end());
        }
    )*};
}

walk_fields!(SerializeStruct SerializeStructVariant);

impl ser::SerializeMap for Walker<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Outcome {
        if let Ok(Value::String(key)) = Value::try_from(key) {
            self.key = key;
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome {
        let name = std::mem::take(&mut self.key);
        self.entry(&name, value)
    }

    pass!(self -> () = (); end());
}
