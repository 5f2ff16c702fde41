//! Converts events to JSON without their type.

use std::fmt;

use nebula_codec::Format;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::contract::codec;

/// Like [`to_json`], with an error as a JSON string.
pub(crate) fn json(cbor: &[u8]) -> String {
    to_json(cbor).unwrap_or_else(|error| Value::String(format!("unreadable: {error}")).to_string())
}

/// Converts CBOR to the JSON that the value's type would produce: numbers keep all digits, byte
/// strings become arrays of numbers, and numeric keys become strings. Maps with other keys become
/// arrays of pairs.
pub(crate) fn to_json(cbor: &[u8]) -> Result<String, String> {
    let value: UntypedValue =
        codec::decode(cbor, Format::Cbor).map_err(|error| error.to_string())?;
    serde_json::to_string(&value).map_err(|error| error.to_string())
}

#[derive(Serialize)]
#[serde(untagged)]
enum UntypedValue {
    Null,
    Bool(bool),
    Signed(i128),
    Unsigned(u128),
    F32(f32),
    F64(f64),
    Text(String),
    Bytes(Vec<u8>),
    List(Vec<UntypedValue>),
    #[serde(serialize_with = "serialize_map")]
    Map(Vec<(UntypedValue, UntypedValue)>),
}

impl UntypedValue {
    fn is_valid_json_key(&self) -> bool {
        matches!(self, Self::Bool(_) | Self::Signed(_) | Self::Unsigned(_) | Self::Text(_))
    }
}

fn serialize_map<S: Serializer>(
    entries: &[(UntypedValue, UntypedValue)],
    to: S,
) -> Result<S::Ok, S::Error> {
    if entries.iter().all(|(key, _)| key.is_valid_json_key()) {
        to.collect_map(entries.iter().map(|(key, value)| (key, value)))
    } else {
        to.collect_seq(entries)
    }
}

impl<'de> Deserialize<'de> for UntypedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(UntypedVisitor)
    }
}

/// JSON has no such numbers, so they are the strings of protobuf's JSON mapping.
fn non_finite(number: f64) -> Option<UntypedValue> {
    let name = match number {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ if number.is_nan() => "NaN",
        _ => return None,
    };
    Some(UntypedValue::Text(name.to_owned()))
}

struct UntypedVisitor;

/// Generates visitor methods that wrap their argument in a variant.
macro_rules! visit {
    ($($method:ident($type:ty) => $variant:ident,)*) => {$(
        fn $method<E>(self, value: $type) -> Result<UntypedValue, E> {
            Ok(UntypedValue::$variant(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for UntypedVisitor {
    type Value = UntypedValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit! {
        visit_bool(bool) => Bool,
        visit_i64(i64) => Signed,
        visit_i128(i128) => Signed,
        visit_u64(u64) => Unsigned,
        visit_u128(u128) => Unsigned,
        visit_str(&str) => Text,
        visit_string(String) => Text,
        visit_bytes(&[u8]) => Bytes,
    }

    fn visit_f32<E>(self, number: f32) -> Result<UntypedValue, E> {
        Ok(non_finite(number.into()).unwrap_or(UntypedValue::F32(number)))
    }

    fn visit_f64<E>(self, number: f64) -> Result<UntypedValue, E> {
        Ok(non_finite(number).unwrap_or(UntypedValue::F64(number)))
    }

    fn visit_none<E>(self) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Null)
    }

    fn visit_unit<E>(self) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<UntypedValue, D::Error> {
        UntypedValue::deserialize(deserializer)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> Result<UntypedValue, D::Error> {
        UntypedValue::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<UntypedValue, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(UntypedValue::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<UntypedValue, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(UntypedValue::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;

    fn json_of<T: nebula_codec::wire::Wire>(value: T) -> String {
        to_json(&codec::encode(&value, Format::Cbor).unwrap()).unwrap()
    }

    #[test]
    fn json_of_an_unknown_type_is_that_of_the_type() {
        let keys = BTreeMap::from([(7_u64, true), (u64::MAX, false)]);
        assert_eq!(json_of(keys), r#"{"7":true,"18446744073709551615":false}"#);
        assert_eq!(json_of(BTreeMap::from([(-1_i8, ())])), r#"{"-1":null}"#);
        assert_eq!(json_of((u64::MAX, i64::MIN)), "[18446744073709551615,-9223372036854775808]");
        assert_eq!(json_of((f32::NAN, f64::NEG_INFINITY)), r#"["NaN","-Infinity"]"#);
        assert_eq!(json_of(u128::MAX), u128::MAX.to_string());
        assert_eq!(json_of(i128::MIN), i128::MIN.to_string());
        assert_eq!(json_of((31.245270191439438_f64, 0.1_f32)), "[31.245270191439438,0.1]");
        assert_eq!(json_of((Bytes::from_static(b"ab"), "ä\\n".to_owned())), r#"[[97,98],"ä\\n"]"#);
        assert_eq!(json_of((Some(Ok::<u8, String>(1)), None::<u8>)), r#"[{"Ok":1},null]"#);
        assert_eq!(json_of(BTreeMap::from([((1, 2), 3)])), "[[[1,2],3]]");
        assert!(to_json(&[0xff]).is_err());
    }
}
