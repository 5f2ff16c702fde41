//! The decoding error, [`ReadError`].

use std::fmt;

use serde::de::{self, Expected, Unexpected};

/// The maximum lengths of a reason, of a field name, and of the path to a field, in bytes.
const MAX_REASON: usize = 512;
const MAX_FIELD: usize = 64;
const MAX_PATH: usize = 256;

/// A decoding error, with the path to the field.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReadError {
    reason: String,
    /// The path to the invalid value, outermost field first.
    path: String,
    /// Whether this is a type mismatch: every value with these fields would be rejected, not just
    /// this one.
    is_other_type: bool,
}

impl ReadError {
    /// Creates an error with this reason.
    pub fn new(reason: impl Into<String>) -> Self {
        let mut reason = reason.into();
        // The reason may quote a string of any length.
        reason.truncate(reason.floor_char_boundary(MAX_REASON));
        Self { reason, path: String::new(), is_other_type: false }
    }

    fn type_mismatch(reason: impl Into<String>) -> Self {
        Self { is_other_type: true, ..Self::new(reason) }
    }

    /// Whether this is a type mismatch, as opposed to an invalid value of the expected type.
    pub(crate) fn is_other_type(&self) -> bool {
        self.is_other_type
    }

    /// Unexpected end of input.
    pub(crate) fn end() -> Self {
        Self::new("unexpected end of input")
    }

    /// Adds the enclosing field to the path.
    pub(super) fn within(mut self, field: &str) -> Self {
        if self.path.len() < MAX_PATH {
            let field = &field[..field.floor_char_boundary(MAX_FIELD)];
            let dot = if self.path.is_empty() { "" } else { "." };
            self.path = format!("{field}{dot}{}", self.path);
        }
        self
    }
}

impl de::Error for ReadError {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        Self::new(reason.to_string())
    }

    fn missing_field(field: &'static str) -> Self {
        Self::type_mismatch(format!("missing field `{field}`"))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        Self::type_mismatch(format!("unknown field `{field}`"))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let reason = format!("invalid type: {found}, expected {expected}");
        match found {
            // The sender's type is an `Option`, which may contain a valid value next time.
            Unexpected::Unit | Unexpected::Option => Self::new(reason),
            _ => Self::type_mismatch(reason),
        }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => f.write_str(&self.reason),
            path => write!(f, "in `{path}`: {}", self.reason),
        }
    }
}

impl std::error::Error for ReadError {}
