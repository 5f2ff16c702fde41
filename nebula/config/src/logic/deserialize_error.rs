//! The error type of the configuration deserializer in `reader`.
//!
//! Serde creates an error without knowing which key it is reading. The error therefore passes
//! through three steps:
//! 1. The `de::Error` impl records what is wrong, in TOML's terms instead of Rust's.
//! 2. The reader calls `with_location` at each enclosing value. The innermost location wins.
//! 3. `into_error` combines both into the [`ConfigError`] that the user sees.

use std::fmt;

use macula_selector::closest;
use serde::de::{self, Expected, Unexpected};

use super::error::ConfigError;
use super::location::{KeyPath, Origin};
use super::value::{ConfigValue, ValueKind, describe_value};

/// The maximum length of a custom error message, in bytes.
const MAX_REASON_BYTES: usize = 256;

/// The error type for serde. The location is added as the error propagates to enclosing values.
#[derive(Debug, thiserror::Error)]
#[error("{kind}")]
pub(crate) struct DeserializeError {
    kind: DeserializeErrorKind,
    rejection: Rejection,
    location: Option<Box<ErrorLocation>>,
}

#[derive(Debug, thiserror::Error)]
enum DeserializeErrorKind {
    /// The value has the wrong type or range. Both fields are phrases for messages, such as "an
    /// array". `into_error` also matches on them, so it depends on their wording.
    #[error("expected {expected}")]
    Expected { expected: String, found: &'static str },
    /// A table has a key that its type rejects. `known` lists the valid keys.
    #[error("unknown key")]
    Unknown { known: &'static [&'static str] },
    #[error("missing key `{0}`")]
    Missing(&'static str),
    /// A field is set under two of its names.
    #[error("duplicate key `{0}`")]
    Duplicate(&'static str),
    /// A custom message of the type's `Deserialize` impl.
    #[error("{0}")]
    Other(String),
}

/// Why a type has rejected a section.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Rejection {
    /// A key is unknown, missing or set twice, or its value has the wrong type.
    Structure,
    /// The type's own check has failed, such as its `TryFrom`.
    Validation,
    /// No variant of an `untagged` enum matches. That hides either of the other causes.
    NoVariant,
}

/// The value at which deserialization failed.
#[derive(Debug)]
struct ErrorLocation {
    /// The full path, such as `pool.size`.
    key: String,
    origin: Origin,
    /// The value as messages show it: truncated, or only its kind if it may be a secret.
    description: String,
    is_secret: bool,
    is_table: bool,
}

impl ErrorLocation {
    fn new(key: &KeyPath<'_>, config_value: &ConfigValue) -> Box<Self> {
        let is_secret = key.is_secret();
        Box::new(Self {
            key: key.to_string(),
            origin: config_value.origin.clone(),
            description: describe_value(config_value, is_secret),
            is_secret,
            is_table: matches!(config_value.kind, ValueKind::Table(_)),
        })
    }
}

impl DeserializeError {
    fn new(kind: DeserializeErrorKind) -> Self {
        Self { kind, rejection: Rejection::Structure, location: None }
    }

    fn expected(expected: String, found: &'static str) -> Self {
        Self::new(DeserializeErrorKind::Expected { expected, found })
    }

    pub(crate) fn is_duplicate(&self) -> bool {
        matches!(self.kind, DeserializeErrorKind::Duplicate(_))
    }

    pub(crate) fn rejection(&self) -> Rejection {
        self.rejection
    }

    pub(crate) fn missing_field_name(&self) -> Option<&'static str> {
        match self.kind {
            DeserializeErrorKind::Missing(field) => Some(field),
            _ => None,
        }
    }

    /// Sets the location, unless an inner value has already set it.
    pub(crate) fn with_location(mut self, key: &KeyPath<'_>, config_value: &ConfigValue) -> Self {
        self.location.get_or_insert_with(|| ErrorLocation::new(key, config_value));
        self
    }

    /// Converts this to a [`ConfigError`]. Without a location, the error refers to the whole
    /// `config_value`.
    pub(crate) fn into_error(self, key: &KeyPath<'_>, config_value: &ConfigValue) -> ConfigError {
        let ErrorLocation { key, origin, description, is_secret, is_table } =
            *self.location.unwrap_or_else(|| ErrorLocation::new(key, config_value));
        let origin = Box::new(origin);

        match self.kind {
            DeserializeErrorKind::Expected { expected, found }
                if is_table && found != "a table" =>
            {
                // The location is a table, but the wrong value is not, so it is inside the table.
                // With `flatten`, serde buffers a table before it reads the fields, and the reader
                // cannot tell which key failed.
                let reason = format!("the table contains {found} where {expected} is expected");
                ConfigError::Invalid { key, origin, value: description, reason }
            }
            DeserializeErrorKind::Expected { mut expected, found } => {
                let expects_array =
                    expected == "an array" || expected.starts_with("an array of length");
                let lacks_array = expects_array && !found.starts_with("an array");
                // An environment variable such as `a,b` is read as a string, so the message shows
                // the syntax of an array.
                if lacks_array && origin.variable().is_some() {
                    expected.push_str(r#" in brackets, such as `["a", "b"]` or `[1, 2]`"#);
                }
                ConfigError::Value { key, origin, value: description, expected }
            }
            DeserializeErrorKind::Unknown { known } => {
                let name = key.rsplit('.').next().unwrap_or_default();
                let close = closest(name, known.iter().copied());
                let known = known.iter().map(|&name| name.to_owned()).collect();
                ConfigError::Unknown { key, origin, close, known }
            }
            DeserializeErrorKind::Missing(field) => {
                let key = if key.is_empty() { field.to_owned() } else { format!("{key}.{field}") };
                ConfigError::Missing { key, reason: None }
            }
            DeserializeErrorKind::Duplicate(field) => {
                let reason = format!("`{field}` is set twice, under two of its names");
                ConfigError::Invalid { key, origin, value: description, reason }
            }
            // The type's own message may quote the secret.
            DeserializeErrorKind::Other(_) if is_secret => {
                let expected = "a different value".to_owned();
                ConfigError::Value { key, origin, value: description, expected }
            }
            DeserializeErrorKind::Other(reason) => {
                ConfigError::Invalid { key, origin, value: description, reason }
            }
        }
    }
}

impl de::Error for DeserializeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        let mut text = message.to_string();
        text.truncate(text.floor_char_boundary(MAX_REASON_BYTES));

        // Serde's derive has no other way to report these two.
        let rejection = if text.starts_with("data did not match any variant") {
            Rejection::NoVariant
        } else if text.starts_with("unknown field `") {
            Rejection::Structure
        } else {
            Rejection::Validation
        };
        Self { rejection, ..Self::new(DeserializeErrorKind::Other(text)) }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::expected(describe_expected(&expected.to_string()), describe_unexpected(&found))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        // That is how serde reports two variants in a table that it has buffered.
        let has_two_variants = expected.to_string() == "map with a single key";
        let rejection = if has_two_variants { Rejection::Structure } else { Rejection::Validation };
        Self { rejection, ..Self::invalid_type(found, expected) }
    }

    fn invalid_length(_: usize, expected: &dyn Expected) -> Self {
        let expected = describe_expected(&expected.to_string());
        let error = Self::expected(expected, "an array of another length");
        Self { rejection: Rejection::Validation, ..error }
    }

    fn unknown_variant(_: &str, known: &'static [&'static str]) -> Self {
        let names: Vec<String> = known.iter().map(|name| format!("`{name}`")).collect();
        let expected = match names.as_slice() {
            [] => "no value, because the enum has no variants".to_owned(),
            [one] => one.clone(),
            _ => format!("one of {}", names.join(", ")),
        };
        Self::expected(expected, "another name")
    }

    fn unknown_field(_: &str, known: &'static [&'static str]) -> Self {
        Self::new(DeserializeErrorKind::Unknown { known })
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(DeserializeErrorKind::Missing(field))
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::new(DeserializeErrorKind::Duplicate(field))
    }
}

/// Converts the type names of serde to readable descriptions.
fn describe_expected(expected: &str) -> String {
    let description = match expected {
        "u8" => "an integer from 0 to 255",
        "u16" => "an integer from 0 to 65535",
        "u32" => "an integer from 0 to 4294967295",
        "u64" | "u128" | "usize" => "an unsigned integer",
        "i8" => "an integer from -128 to 127",
        "i16" => "an integer from -32768 to 32767",
        "i32" => "an integer from -2147483648 to 2147483647",
        "i64" | "i128" | "isize" => "an integer",
        "f32" | "f64" => "a number",
        "a sequence" => "an array",
        "a map" => "a table",
        other if other.starts_with("struct ") => "a table",
        other if other.starts_with("enum ") => {
            "a variant name, or a table with a variant name as its key"
        }
        other => other,
    };

    description
        .replace("a tuple of size", "an array of length")
        .replace("a nonzero", "a nonzero number of type")
}

/// Describes only the kind of the value that serde found. The value itself may be a secret.
fn describe_unexpected(found: &Unexpected<'_>) -> &'static str {
    match found {
        Unexpected::Bool(_) => "a boolean",
        Unexpected::Unsigned(_) | Unexpected::Signed(_) => "an integer",
        Unexpected::Float(_) => "a float",
        Unexpected::Char(_) | Unexpected::Str(_) => "a string",
        Unexpected::Seq => "an array",
        Unexpected::Map => "a table",
        _ => "another value",
    }
}
