//! Formats values for messages.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use macula::text::Safe;
use toml::Value;

use super::node::{ConfigValue, ValueKind};

/// The maximum number of characters of a string that are shown.
const SHOWN: usize = 64;

/// Formats a value: scalars are cut to 64 characters. Arrays, tables and possible secrets are
/// described only by their kind.
pub(super) fn shown(node: &ConfigValue, secret: bool) -> String {
    let scalar = match &node.kind {
        ValueKind::Array(nodes) => return format!("an array of length {}", nodes.len()),
        ValueKind::None => return "`None`".to_owned(),
        ValueKind::Table(_) => return "a table".to_owned(),
        ValueKind::Scalar(scalar) if secret || has_credentials(scalar) => {
            return format!("a hidden {}", scalar.type_str());
        }
        ValueKind::Scalar(scalar) => scalar,
    };
    match scalar {
        Value::String(text) if text.chars().nth(SHOWN).is_some() => {
            let cut: String = text.chars().take(SHOWN).collect();
            format!("\"{}…\"", Safe(&cut))
        }
        Value::String(text) => format!("\"{}\"", Safe(text)),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Boolean(yes) => yes.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(_) | Value::Table(_) => scalar.type_str().to_owned(),
    }
}

/// Returns whether this looks like a URL with a password: `postgres://user:word@host`.
fn has_credentials(value: &Value) -> bool {
    value.as_str().and_then(|text| text.split_once("://")).is_some_and(|(_, at)| at.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::super::layer::{Layer, Origin};
    use super::*;

    fn of(value: impl Into<Value>, secret: bool) -> String {
        let node = ConfigValue::from_value(value.into(), &Origin::whole(Layer::Start));
        shown(&node.unwrap_or_else(|_| panic!("within the bounds")), secret)
    }

    #[test]
    fn messages_cut_strings_to_64_characters_and_only_describe_arrays_and_tables() {
        assert_eq!(of("many", false), r#""many""#);
        assert_eq!(of("x".repeat(64), false), format!("\"{}\"", "x".repeat(64)));
        assert_eq!(of("é".repeat(65), false), format!("\"{}…\"", "é".repeat(64)));
        assert_eq!(of("a\u{1b}[2J", false), r#""a\u{1b}[2J""#);
        assert_eq!(of(3, false), "3");
        assert_eq!(of(1.0, false), "1.0");
        assert_eq!(of(true, false), "true");
        assert_eq!(of(vec![1, 2], false), "an array of length 2");
        assert_eq!(of(toml::Table::new(), false), "a table");
    }

    #[test]
    fn messages_hide_secrets_and_urls_with_a_password() {
        assert_eq!(of("hunter2", true), "a hidden string");
        assert_eq!(of(1234, true), "a hidden integer");
        assert_eq!(of("postgres://ada:hunter2@db/users", false), "a hidden string");
        assert_eq!(of("postgres://db/users", false), r#""postgres://db/users""#);
    }
}
