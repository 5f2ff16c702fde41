//! Deserializes merged settings into their type.
//!
//! `toml::Value` cannot be used for that: it has no `None`, it does not know the text of a variable,
//! and its errors quote values, which may be secrets. So [`Reader`] adapts a [`Setting`] to serde's
//! own value deserializers, and `serde_path_to_error` finds the key of an error.

use std::fmt;

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{
    self, DeserializeOwned, Deserializer, Expected, IntoDeserializer, Unexpected, Visitor,
};
use serde_path_to_error::{Path, Segment};
use toml::Value;

use super::error::ConfigError;
use super::tree::{Key, Kind, ReadAs, Setting};

/// The maximum length of a type's own error message, in characters.
const MAX_CAUSE_CHARS: usize = 256;

/// Deserializes the section at `root`.
pub(super) fn read<C: DeserializeOwned>(section: &Setting, root: &Key) -> Result<C, ConfigError> {
    serde_path_to_error::deserialize(Reader { setting: section })
        .map_err(|error| error.inner().locate(error.path(), section, root))
}

/// Why a type has rejected a value. Only `Custom` can contain the value.
#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error("expected {0}")]
    Expected(String),
    #[error("unknown key")]
    Unknown { name: String, known: &'static [&'static str] },
    #[error("no layer sets it, and it has no default")]
    Missing(&'static str),
    #[error("`{0}` is also set under an alias; write `{0}` instead")]
    Duplicate(&'static str),
    #[error("{0:.MAX_CAUSE_CHARS$}")]
    Custom(String),
}

impl Mismatch {
    fn locate(&self, path: &Path, section: &Setting, root: &Key) -> ConfigError {
        // The path ends at the enclosing table if serde has buffered it, as for `flatten`.
        let mut key = root.clone();
        let mut setting = section;
        for segment in path {
            let (next_key, next) = match segment {
                Segment::Seq { index } => (key.index(*index), setting.items().get(*index)),
                Segment::Map { key: name } | Segment::Enum { variant: name } => {
                    (key.field(name), setting.get(name))
                }
                Segment::Unknown => break,
            };
            let Some(next) = next else { break };
            (key, setting) = (next_key, next);
        }

        match self {
            Self::Missing(name) => ConfigError::missing(&key.field(name), &self.to_string()),
            Self::Unknown { name, known } => {
                let is_located =
                    matches!(path.iter().next_back(), Some(Segment::Map { key }) if key == name);
                let key = if is_located { key } else { key.field(name) };
                let known = Vec::from_iter(known.iter().map(|name| name.to_string()));
                ConfigError::unknown(&key, &setting.origin, &known)
            }
            Self::Custom(_) if setting.is_secret(&key) => {
                ConfigError::invalid(&key, setting, "expected a different value")
            }
            _ => ConfigError::invalid(&key, setting, self),
        }
    }
}

impl de::Error for Mismatch {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::Custom(message.to_string())
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::Expected(expected.to_string())
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::Expected(expected.to_string())
    }

    fn invalid_length(_: usize, expected: &dyn Expected) -> Self {
        Self::Expected(expected.to_string())
    }

    fn unknown_variant(_: &str, known: &'static [&'static str]) -> Self {
        Self::Expected(format!("one of `{}`", known.join("`, `")))
    }

    fn unknown_field(name: &str, known: &'static [&'static str]) -> Self {
        Self::Unknown { name: name.to_owned(), known }
    }

    fn missing_field(name: &'static str) -> Self {
        Self::Missing(name)
    }

    fn duplicate_field(name: &'static str) -> Self {
        Self::Duplicate(name)
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    setting: &'a Setting,
}

impl<'a> Reader<'a> {
    fn entries(self) -> MapDeserializer<'a, impl Iterator<Item = (&'a str, Self)>, Mismatch> {
        MapDeserializer::new(
            self.setting.entries().map(|(name, setting)| (&**name, Self { setting })),
        )
    }

    fn text(self) -> Option<&'a str> {
        self.setting.text.as_deref().or(self.setting.as_str())
    }

    fn record(self, read_as: ReadAs) {
        self.setting.read_as.get_or_init(|| read_as);
    }
}

impl<'a> IntoDeserializer<'a, Mismatch> for Reader<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'a> Deserializer<'a> for Reader<'a> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match &self.setting.kind {
            Kind::Scalar(Value::String(text)) => visitor.visit_str(text),
            Kind::Scalar(Value::Integer(number)) => visitor.visit_i64(*number),
            Kind::Scalar(Value::Float(number)) => visitor.visit_f64(*number),
            Kind::Scalar(Value::Boolean(boolean)) => visitor.visit_bool(*boolean),
            Kind::Scalar(Value::Datetime(time)) => visitor.visit_str(&time.to_string()),
            Kind::Array(items) => {
                let items = items.iter().map(|setting| Self { setting });
                SeqDeserializer::new(items).deserialize_any(visitor)
            }
            Kind::Table(_) => visitor.visit_map(self.entries()),
            _ => visitor.visit_none(),
        }
    }

    fn deserialize_str<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.text() {
            Some(text) => visitor.visit_str(text),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.deserialize_str(visitor)
    }

    fn deserialize_char<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.record(ReadAs::Tag);
        self.deserialize_str(visitor)
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.setting.kind {
            Kind::Array(_) => self.deserialize_any(visitor),
            // The likely mistake is a variable such as `a,b`.
            _ => Err(Mismatch::Expected(r#"an array, such as `["a", "b"]` or `[1, 2]`"#.into())),
        }
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.setting.is_present() { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match &self.setting.kind {
            Kind::Table(_) => self.record(ReadAs::Struct(fields)),
            // The date and time types of `toml` are structs with one field.
            Kind::Scalar(Value::Datetime(time)) => {
                let entries = fields.iter().take(1).map(|&field| (field, time.to_string()));
                return visitor.visit_map(MapDeserializer::new(entries));
            }
            // Serde would assign the items of an array to the fields by position.
            _ => return Err(Mismatch::Expected("a table".into())),
        }

        visitor.visit_map(self.entries())
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.record(ReadAs::Enum);
        match (self.setting.entries().count(), self.text()) {
            (1, _) => visitor.visit_enum(MapAccessDeserializer::new(self.entries())),
            (0, Some(name)) => visitor.visit_enum(name.into_deserializer()),
            _ => Err(de::Error::unknown_variant("", variants)),
        }
    }

    serde::forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 bytes byte_buf unit unit_struct tuple
        tuple_struct map ignored_any
    }
}
