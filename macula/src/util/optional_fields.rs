//! Numbered optional fields, by which a message can grow without a new wire version.
//!
//! Guarantee: a reader skips each field whose number it does not know, and a field that is absent
//! has its default value. So nodes of two releases understand each other without code for either.
//!
//! The encoding is a postcard sequence of pairs: a number, and a byte string with the postcard of
//! the value. A field with its default value is omitted. A number is never reused, and the type of
//! a field never changes, except that a reader ignores bytes after the value that it knows.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserializer, Serialize, Serializer};

/// Declares a struct whose fields have numbers, and encodes it as this module describes.
macro_rules! optional_fields {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {
            $($(#[$doc:meta])* $number:literal => $field_visibility:vis $field:ident: $type:ty,)*
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, Eq, PartialEq)]
        $visibility struct $name {
            $($(#[$doc])* $field_visibility $field: $type,)*
        }

        impl $crate::util::optional_fields::ReadField for $name {
            fn read_field(&mut self, number: u32, value: &[u8]) -> Option<()> {
                match number {
                    $($number => self.$field = $crate::util::optional_fields::decode(value)?,)*
                    _ => {}
                }
                Some(())
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut fields = $crate::util::optional_fields::FieldWriter::default();
                $(fields.put($number, &self.$field);)*
                fields.finish(serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::util::optional_fields::read_fields(deserializer)
            }
        }
    };
}

pub(crate) use optional_fields;

/// Collects the fields that differ from their defaults.
#[derive(Default)]
pub(crate) struct FieldWriter(Vec<(u32, Bytes)>);

impl FieldWriter {
    pub(crate) fn put<T: Default + PartialEq + Serialize>(&mut self, number: u32, value: &T) {
        if *value != T::default() {
            let mut encoded = Vec::new();
            postcard::to_extend(value, &mut encoded).unwrap_or_default();
            self.0.push((number, encoded.into()));
        }
    }

    pub(crate) fn finish<S: Serializer>(self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

pub(crate) trait ReadField: Default {
    /// Skips an unknown field, and returns `None` if a known one is malformed.
    fn read_field(&mut self, number: u32, value: &[u8]) -> Option<()>;
}

pub(crate) fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    postcard::from_bytes(value).ok()
}

/// Decodes the fields in place, so an unknown one allocates nothing.
pub(crate) fn read_fields<'de, D: Deserializer<'de>, T: ReadField>(
    deserializer: D,
) -> Result<T, D::Error> {
    deserializer.deserialize_seq(FieldVisitor(PhantomData))
}

struct FieldVisitor<T>(PhantomData<T>);

impl<'de, T: ReadField> Visitor<'de> for FieldVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("numbered fields")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut pairs: A) -> Result<T, A::Error> {
        let mut fields = T::default();
        while let Some((number, value)) = pairs.next_element::<(u32, &[u8])>()? {
            let malformed = || A::Error::custom(format_args!("field {number} is malformed"));
            fields.read_field(number, value).ok_or_else(malformed)?;
        }
        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    optional_fields! {
        struct Earlier {
            1 => name: String,
            3 => port: Option<u16>,
        }
    }

    optional_fields! {
        struct Later {
            1 => name: String,
            2 => labels: Vec<String>,
            3 => port: Option<u16>,
        }
    }

    #[test]
    fn default_values_are_omitted() {
        assert_eq!(postcard::to_vec(&Later::default()).unwrap(), [0]);
        let named = Later { name: "db".into(), ..Later::default() };
        assert_eq!(postcard::to_vec(&named).unwrap(), [1, 1, 3, 2, b'd', b'b']);
    }

    #[test]
    fn unknown_field_is_skipped_and_absent_field_has_its_default() {
        let later = Later { name: "db".into(), labels: vec!["gpu".into()], port: Some(443) };
        let bytes = postcard::to_vec(&(&later, 7_u8)).unwrap();
        let (earlier, next): (Earlier, u8) = postcard::from_bytes(&bytes).unwrap();
        assert_eq!((&earlier, next), (&Earlier { name: "db".into(), port: Some(443) }, 7));

        let bytes = postcard::to_vec(&earlier).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(Later { labels: Vec::new(), ..later }));
    }

    #[test]
    fn malformed_known_field_and_false_lengths_are_rejected() {
        for bytes in [&[1, 3, 1, 9][..], &[1, 2, 200, 1, 0], &[0xff, 0xff, 0xff, 0x7f, 2, 0]] {
            assert!(postcard::from_bytes::<Earlier>(bytes).is_err(), "{bytes:?}");
        }
    }
}
