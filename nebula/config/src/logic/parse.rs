//! Parses TOML documents and environment variables, and records the line or variable of each value.
//!
//! Under the prefix `USERS` the variable `USERS__RATE_LIMIT__PER_SECOND` sets the key
//! `rate_limit.per_second`: the rest of the name is split at each `__` and converted to lower case.
//! A variable cannot set a key that contains uppercase letters, `__`, or characters that are
//! invalid in variable names.
//!
//! A variable's value is parsed as TOML if possible (`500`, `true`, `[80, 443]`, `{ burst = 5 }`,
//! `"5"`), and is a string otherwise. An empty value is the empty string. Where the configuration
//! expects a string, the raw value is used; only the quotes of a quoted string are removed.
//!
//! Limits: 1 MiB per document or variable, 32 levels of nested keys, 10 000 values in total.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::sync::Arc;

use nebula_util::collect::CollectMap as _;
use toml::Value;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::location::{KeyPath, Layer, MAX_DEPTH, Origin};
use super::value::{ConfigValue, ValueBudget, ValueKind};

/// The maximum length of a file, an update or a variable, in bytes.
pub(crate) const MAX_TEXT_BYTES: usize = 1 << 20;

/// Parses a TOML document. `origin` maps a 1-based line number to the origin of a value.
pub(crate) fn parse_text(
    text: &str,
    origin: &dyn Fn(usize) -> Origin,
) -> Result<ConfigValue, ConfigError> {
    if text.len() > MAX_TEXT_BYTES {
        return Err(ConfigError::TooLong { origin: Box::new(origin(1)) });
    }
    let after_newlines = text.match_indices('\n').map(|(at, _)| at + 1);
    let line_starts: Vec<usize> = std::iter::once(0).chain(after_newlines).collect();
    let locate = |offset| {
        let line = line_starts.partition_point(|start| *start <= offset);
        let start = line_starts.get(line.saturating_sub(1)).copied().unwrap_or_default();
        let before = text.get(start..offset).unwrap_or_default();
        (origin(line), before.chars().count() + 1)
    };
    let mut converter = DocumentConverter { locate: &locate, budget: ValueBudget::new() };
    let document = DeTable::parse(text).map_err(|error| {
        let offset = error.span().unwrap_or_default().start;
        let hint = nebula_util::text::space_hint(text, offset);
        converter.syntax_error(offset, &format!("{}{hint}", error.message()))
    })?;
    converter.convert(&DeValue::Table(document.into_inner()), 0, &KeyPath::Root)
}

/// Parses the value of a variable. Returns `None` if it is not TOML or if a number is too large.
pub(crate) fn parse_value(text: &str, origin: &Origin) -> Result<Option<ConfigValue>, ConfigError> {
    let Ok(value) = DeValue::parse(text) else { return Ok(None) };
    let locate = |_| (origin.clone(), 1);
    let mut converter = DocumentConverter { locate: &locate, budget: ValueBudget::new() };
    match converter.convert(value.get_ref(), 0, &KeyPath::Root) {
        Err(ConfigError::Syntax { .. }) => Ok(None),
        config_value => config_value.map(Some),
    }
}

/// Converts the TOML parser's output to values with origins.
struct DocumentConverter<'a> {
    /// Returns the origin of a byte offset, and its 1-based column in characters.
    locate: &'a dyn Fn(usize) -> (Origin, usize),
    budget: ValueBudget,
}

impl DocumentConverter<'_> {
    /// Converts the value that begins at the byte offset `start`.
    fn convert(
        &mut self,
        value: &DeValue<'_>,
        start: usize,
        key: &KeyPath<'_>,
    ) -> Result<ConfigValue, ConfigError> {
        let (origin, _) = (self.locate)(start);
        let too_large = || self.syntax_error(start, "number is too large");
        let scalar = match value {
            DeValue::Table(table) => {
                self.budget.charge(key, &origin)?;
                let children = table.iter().map(|(name, item)| {
                    let name = name.get_ref().to_string();
                    let config_value =
                        self.convert(item.get_ref(), item.span().start, &key.field(&name))?;
                    Ok((name, config_value))
                });
                let kind = ValueKind::Table(children.collect::<Result<_, ConfigError>>()?);
                return Ok(ConfigValue::new(kind, origin));
            }
            DeValue::Array(values) => {
                self.budget.charge(key, &origin)?;
                let children = values.iter().enumerate();
                let children = children.map(|(i, item)| {
                    self.convert(item.get_ref(), item.span().start, &key.index(i))
                });
                let kind = ValueKind::Array(children.collect::<Result<_, _>>()?);
                return Ok(ConfigValue::new(kind, origin));
            }
            DeValue::String(text) => Value::String(text.to_string()),
            DeValue::Integer(integer) => {
                let parsed = i64::from_str_radix(integer.as_str(), integer.radix());
                Value::Integer(parsed.map_err(|_| too_large())?)
            }
            DeValue::Float(float) => Value::Float(float.as_str().parse().map_err(|_| too_large())?),
            DeValue::Boolean(boolean) => Value::Boolean(*boolean),
            DeValue::Datetime(time) => Value::Datetime(*time),
        };
        self.budget.charge(key, &origin)?;
        Ok(ConfigValue::new(ValueKind::Scalar(scalar), origin))
    }

    fn syntax_error(&self, offset: usize, reason: &str) -> ConfigError {
        let (origin, column) = (self.locate)(offset);
        ConfigError::Syntax { origin: Box::new(origin), column, reason: reason.to_owned() }
    }
}

/// The separator between the prefix and the keys.
const SEPARATOR: &str = "__";

/// Returns the variables with this prefix as one table.
pub(crate) fn parse_environment(
    prefix: &str,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<ConfigValue, ConfigError> {
    check_prefix(prefix)?;
    let name_prefix = format!("{prefix}{SEPARATOR}");
    // Sorted, so that the error about conflicting variables is deterministic.
    let has_prefix = |(name, _): &(OsString, _)| name.to_string_lossy().starts_with(&name_prefix);
    let matching = variables.into_iter().filter(has_prefix).collect_map();
    let mut merged = ConfigValue::empty(Origin::in_layer(Layer::Environment));
    for (name, value) in matching {
        let addition = parse_variable(&name, &value, &name_prefix)?;
        merge_variable(&mut merged, addition, &KeyPath::Root)?;
    }
    merged.check_limits()?;
    Ok(merged)
}

fn check_prefix(prefix: &str) -> Result<(), ConfigError> {
    let is_word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric());
    if prefix.split('_').all(is_word) {
        Ok(())
    } else {
        Err(ConfigError::Prefix { prefix: prefix.to_owned() })
    }
}

/// Returns the table of one variable.
fn parse_variable(
    name: &OsStr,
    value: &OsStr,
    name_prefix: &str,
) -> Result<ConfigValue, ConfigError> {
    let invalid =
        |reason| ConfigError::Variable { variable: name.to_string_lossy().into_owned(), reason };
    let origin = Origin::in_variable(name);
    let text = name.to_str().ok_or_else(|| invalid("name is not valid Unicode"))?;
    let value = value.to_str().ok_or_else(|| invalid("value is not valid Unicode"))?;
    if value.len() > MAX_TEXT_BYTES {
        return Err(ConfigError::TooLong { origin: Box::new(origin) });
    }
    let path = text.strip_prefix(name_prefix).unwrap_or_default();
    let keys: Vec<String> = path.split(SEPARATOR).map(str::to_lowercase).collect();
    if keys.iter().any(String::is_empty) {
        return Err(invalid("empty key between two `__` separators, or after the last one"));
    }
    if keys.len() > MAX_DEPTH {
        let key = keys.get(..MAX_DEPTH).unwrap_or_default().join(".");
        return Err(ConfigError::TooDeep { key, origin: Box::new(origin) });
    }
    let leaf = match parse_value(value, &origin)? {
        Some(config_value) => {
            let is_string = matches!(config_value.kind, ValueKind::Scalar(Value::String(_)));
            ConfigValue { raw: (!is_string).then(|| Arc::from(value)), ..config_value }
        }
        None => ConfigValue::new(ValueKind::Scalar(value.into()), origin.clone()),
    };
    Ok(keys.into_iter().rev().fold(leaf, |inner, key| {
        ConfigValue::new(ValueKind::Table(BTreeMap::from([(key, inner)])), origin.clone())
    }))
}

/// Merges one variable's table into the table built from the preceding variables. A duplicate key
/// is an error.
fn merge_variable(
    merged: &mut ConfigValue,
    addition: ConfigValue,
    key: &KeyPath<'_>,
) -> Result<(), ConfigError> {
    match (&mut merged.kind, addition.kind) {
        (ValueKind::Table(children), ValueKind::Table(added_children)) => {
            // The table now combines several variables, so no single raw text represents it.
            merged.raw = None;
            for (name, added_child) in added_children {
                match children.get_mut(&name) {
                    Some(config_value) => {
                        merge_variable(config_value, added_child, &key.field(&name))?
                    }
                    None => drop(children.insert(name, added_child)),
                }
            }
            Ok(())
        }
        _ => {
            let name =
                |origin: &Origin| origin.variable().unwrap_or_default().display().to_string();
            let first = name(&merged.origin);
            let second = name(&addition.origin);
            Err(ConfigError::Twice { key: key.to_string(), first, second })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::location::Layer;
    use super::*;

    fn read(text: &str) -> Result<ConfigValue, String> {
        let origin = |line| Origin::in_text(Layer::Runtime, line);
        parse_text(text, &origin).map_err(|error| error.to_string())
    }

    fn line(config_value: &ConfigValue, path: &str) -> Option<usize> {
        config_value.find(path).and_then(|config_value| config_value.origin.line())
    }

    #[test]
    fn each_value_has_its_line() {
        let text = "a = 1\n[pool]\nsizes = [\n  0x10,\n  2.5,\n]\n[[rules]]\nname = 'x'\n";
        let config_value = read(text).unwrap_or_else(|error| panic!("{error}"));
        let lines = [("a", 1), ("pool.sizes", 3), ("pool.sizes[0]", 4), ("rules[0].name", 8)];
        for (path, expected) in lines {
            assert_eq!(line(&config_value, path), Some(expected), "{path}");
        }
        let table: toml::Table = text.parse().unwrap();
        assert_eq!(config_value.to_table(), table);
    }

    #[test]
    fn syntax_error_contains_line_and_column() {
        let failure = read("a = 1\n'bé' = [1, many]").err().unwrap();
        assert!(failure.contains("line 2, column 12"), "{failure}");
        let failure = read("a = 1\nb = 99999999999999999999").err().unwrap();
        assert!(failure.contains("line 2, column 5") && failure.contains("too large"), "{failure}");
        assert!(read("a = 1\na = 2").err().unwrap().contains("line 2"));
    }

    #[test]
    fn toml_parser_limits_text_length_nesting_depth_and_value_count() {
        assert!(
            read(&format!("a = \"{}\"", "x".repeat(MAX_TEXT_BYTES))).err().unwrap().contains("MiB")
        );
        assert!(read(&format!("a = {}{}", "[".repeat(32), "]".repeat(32))).is_ok());
        let deep = read(&format!("a = {}{}", "[".repeat(33), "]".repeat(33))).err().unwrap();
        assert!(deep.contains("`a[0]") && deep.contains("32"), "{deep}");
        for dots in [100, 100_000] {
            let failure = read(&format!("{}a = 1", "a.".repeat(dots))).err().unwrap();
            assert!(failure.contains("recurs"), "{failure}");
        }
        let many = read(&format!("a = [{}]", "1,".repeat(10_000))).err().unwrap();
        assert!(many.contains("10000"), "{many}");
        assert!(read(&format!("a = [{}]", "1,".repeat(9_998))).is_ok());
    }
}
