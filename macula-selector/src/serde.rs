//! The serde format of a selector: its short form, as a string.
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

use serde_core::de::{self, Deserialize, Deserializer, Visitor};
use serde_core::ser::{self, Serialize, Serializer};

use crate::{Selector, parse};

/// Serializes the short form, such as `"&db !@backup"`.
///
/// # Errors
///
/// Returns an error for a selector that could not be read back: one that exceeds the limits of the
/// text form, or has an empty name.
impl Serialize for Selector {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let text = self.to_string();
        parse(&text).map_err(|error| {
            ser::Error::custom(format_args!("the selector could not be read back: {error}"))
        })?;
        to.serialize_str(&text)
    }
}

/// Reads the short form, for example in a configuration file: `on = "&db !@backup"`.
///
/// # Errors
///
/// Returns the errors of [`parse`](crate::parse()), with the text and a caret under the position.
impl<'de> Deserialize<'de> for Selector {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_str(SelectorVisitor)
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

#[cfg(test)]
mod tests {
    use ::serde::{Deserialize, Serialize};
    use proptest::prelude::*;

    use super::*;
    use crate::selector::tests::selectors;
    use crate::{node, tag};

    #[derive(Debug, Deserialize, Eq, PartialEq, Serialize)]
    struct Config {
        on: Selector,
    }

    #[test]
    fn selector_is_read_from_toml() {
        let config: Config = toml::from_str("on = '&db !@backup'").unwrap();
        assert_eq!(config.on, tag("db") & !node("backup"));
    }

    #[test]
    fn invalid_selector_in_toml_is_refused_with_its_position() {
        let error = toml::from_str::<Config>("on = '&db |'").unwrap_err().to_string();
        assert!(error.contains("`&tag`, `@node` or `(` is expected here"), "{error}");
        assert!(error.contains("\n  &db |\n       ^"), "{error}");
        let error = toml::from_str::<Config>("on = 3").unwrap_err().to_string();
        assert!(error.contains("a selector in its short form"), "{error}");
        assert!(toml::from_str::<Config>("on = ''").is_err());
    }

    #[test]
    fn selector_that_cannot_be_read_back_is_not_serialized() {
        for selector in [tag(""), tag("x".repeat(5000))] {
            let error = postcard::to_stdvec(&selector).is_err();
            assert!(error, "{selector}");
        }
    }

    proptest! {
        #[test]
        fn selector_reads_back_as_serialized(naive in selectors()) {
            let selector = naive.build();
            let bytes = postcard::to_stdvec(&selector).unwrap();
            let again: Selector = postcard::from_bytes(&bytes).unwrap();
            prop_assert_eq!(again.to_string(), selector.to_string());
        }
    }
}
