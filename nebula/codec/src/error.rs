//! The decoding error, [`ReadError`].

use std::fmt;

use serde::de::{self, Expected, Unexpected};

/// The maximum lengths of a reason, of a field name, and of the path to a field, in bytes.
const MAX_REASON_BYTES: usize = 512;
const MAX_FIELD_BYTES: usize = 64;
const MAX_PATH_BYTES: usize = 256;

const UNKNOWN_FIELD: &str = "unknown field";

/// A decoding error, with the path to the field.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReadError(Box<Details>);

/// Boxed, so that the result of reading a number fits in registers.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Details {
    reason: String,
    /// The path to the invalid value, outermost field first.
    path: String,
    /// Whether this is a type mismatch: every value with these fields would be rejected, not just
    /// this one.
    is_type_mismatch: bool,
}

impl ReadError {
    /// Creates an error with this reason.
    #[cold]
    pub fn new(reason: impl Into<String>) -> Self {
        let mut reason = reason.into();
        // The reason may quote a string of any length.
        reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
        Self(Box::new(Details { reason, path: String::new(), is_type_mismatch: false }))
    }

    fn type_mismatch(reason: impl Into<String>) -> Self {
        let mut error = Self::new(reason);
        error.0.is_type_mismatch = true;
        error
    }

    /// Whether this is a type mismatch, as opposed to an invalid value of the expected type.
    pub(crate) fn is_type_mismatch(&self) -> bool {
        self.0.is_type_mismatch
    }

    /// Whether the reason is none of those with which serde rejects a value of another kind.
    pub(crate) fn is_custom(&self) -> bool {
        !self.0.is_type_mismatch && !self.0.reason.starts_with("invalid ")
    }

    pub(crate) fn is_unknown_field(&self) -> bool {
        self.0.reason.starts_with(UNKNOWN_FIELD)
    }

    /// The names that serde quotes if a variant is unknown, after the unknown one.
    pub(crate) fn expected_variants(&self) -> impl Iterator<Item = &str> {
        let names = self.0.reason.strip_prefix("unknown variant").unwrap_or_default();
        names.split('`').skip(3).step_by(2)
    }

    /// Unexpected end of input.
    #[cold]
    pub(crate) fn unexpected_end() -> Self {
        Self::new("unexpected end of input")
    }

    #[cold]
    pub(crate) fn too_deep() -> Self {
        Self::new(crate::too_deep())
    }

    /// Adds the enclosing field to the path.
    pub(crate) fn in_field(mut self, field: &str) -> Self {
        if self.0.path.len() < MAX_PATH_BYTES {
            let field = &field[..field.floor_char_boundary(MAX_FIELD_BYTES)];
            let dot = if self.0.path.is_empty() { "" } else { "." };
            self.0.path = format!("{field}{dot}{}", self.0.path);
        }
        self
    }
}

impl de::Error for ReadError {
    #[cold]
    fn custom<T: fmt::Display>(reason: T) -> Self {
        Self::new(reason.to_string())
    }

    #[cold]
    fn missing_field(field: &'static str) -> Self {
        Self::type_mismatch(format!("missing field `{field}`"))
    }

    #[cold]
    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        Self::type_mismatch(format!("{UNKNOWN_FIELD} `{field}`"))
    }

    #[cold]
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
        match self.0.path.as_str() {
            "" => f.write_str(&self.0.reason),
            path => write!(f, "in `{path}`: {}", self.0.reason),
        }
    }
}

impl std::error::Error for ReadError {}
