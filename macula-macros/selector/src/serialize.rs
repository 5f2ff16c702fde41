//! Serializes and deserializes a [`Selector`] as its short form.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

use serde_core::de::{self, Deserialize, Deserializer, Visitor};
use serde_core::ser::{self, Serialize, Serializer};

use crate::parse::parse;
use crate::selector::Selector;

/// Serializes the short form, such as `"&db !@backup"`.
///
/// # Errors
///
/// Fails for a selector that would not round-trip: one that exceeds the parser's limits, or has an
/// empty name.
impl Serialize for Selector {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = self.to_string();
        parse(&text).map_err(|error| {
            ser::Error::custom(format_args!(
                "cannot serialize a selector that would not parse back: {error}"
            ))
        })?;
        serializer.serialize_str(&text)
    }
}

/// Deserializes the short form, for example in a configuration file: `on = "&db !@backup"`.
///
/// # Errors
///
/// Returns the errors of [`parse`](crate::parse()), with the input and a caret under the position.
impl<'de> Deserialize<'de> for Selector {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(SelectorVisitor)
    }
}

struct SelectorVisitor;

impl Visitor<'_> for SelectorVisitor {
    type Value = Selector;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a selector in its short form, such as `&db !@backup`")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Selector, E> {
        parse(text).map_err(|error| E::custom(format_args!("{error:#}")))
    }
}
