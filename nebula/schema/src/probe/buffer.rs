//! Recognizes the visitors with which serde buffers the input of `flatten`, `tag` and `untagged`.
//!
//! Their name is private to serde, so it is learned from an untagged enum at run time.

use std::any::type_name;
use std::sync::LazyLock;

use serde::Deserialize;
use serde::de::value::Error;
use serde::de::{Deserializer, Error as _, Visitor};

pub(crate) fn is_buffer_visitor(visitor: &str) -> bool {
    static NAME: LazyLock<Option<String>> = LazyLock::new(|| {
        let name = Untagged::deserialize(VisitorName).err()?.to_string();
        Some(name.split('<').next()?.rsplit("::").next()?.to_owned())
    });
    // The name of the visitor for `tag` has a prefix.
    NAME.as_ref().is_some_and(|name| visitor.contains(name))
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Untagged {
    Unit,
}

/// Fails with the name of the visitor.
struct VisitorName;

impl<'de> Deserializer<'de> for VisitorName {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(type_name::<V>()))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
