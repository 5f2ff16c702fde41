//! Reads a configuration layer from environment variables.
//!
//! Under the prefix `USERS` the variable `USERS__RATE_LIMIT__PER_SECOND` sets the key
//! `rate_limit.per_second`: the rest of the name is split at each `__` and converted to lower case.
//! Keys with capital letters, with `__`, or with characters that a variable cannot have cannot be
//! set here.
//!
//! A value is parsed as TOML if that is possible (`500`, `true`, `[80, 443]`, `{ burst = 5 }`,
//! `"5"`), and is a string otherwise. An empty value is the empty string. Where the configuration
//! expects a string, the text is used unchanged; only the quotes of a quoted string are removed.
//!
//! Limits: 1 MiB for each variable, 32 nested keys, 10 000 values in total.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::ffi::{OsStr, OsString};
use std::sync::Arc;

use macula::sorted::SortedMap;
use toml::Value;

use super::error::ConfigError;
use super::key::KeyPath;
use super::layer::{Layer, MAX_DEPTH, Origin};
use super::node::{ConfigValue, ValueKind};
use super::text::{MAX_TEXT, parse_value};

/// The separator between the prefix and the keys.
const SEPARATOR: &str = "__";

/// Returns the variables with this prefix as one table.
pub(super) fn parse_environment(
    prefix: &str,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<ConfigValue, ConfigError> {
    check_prefix(prefix)?;
    let begin = format!("{prefix}{SEPARATOR}");
    // Sorted, so that the error about conflicting variables is deterministic.
    let has_prefix = |(name, _): &(OsString, _)| name.to_string_lossy().starts_with(&begin);
    let matching: SortedMap<_, _> = variables.into_iter().filter(has_prefix).collect();
    let mut all = ConfigValue::empty(Origin::whole(Layer::Environment));
    for (name, value) in matching {
        let one = variable(&name, &value, &begin)?;
        join(&mut all, one, &KeyPath::Top)?;
    }
    all.check_limits()?;
    Ok(all)
}

fn check_prefix(prefix: &str) -> Result<(), ConfigError> {
    let word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric());
    match prefix.split('_').all(word) {
        true => Ok(()),
        false => Err(ConfigError::Prefix { prefix: prefix.to_owned() }),
    }
}

/// Returns the table of one variable.
fn variable(name: &OsStr, value: &OsStr, begin: &str) -> Result<ConfigValue, ConfigError> {
    let refuse =
        |reason| ConfigError::Variable { variable: name.to_string_lossy().into_owned(), reason };
    let origin = Origin::in_variable(name);
    let text = name.to_str().ok_or_else(|| refuse("its name is not Unicode"))?;
    let value = value.to_str().ok_or_else(|| refuse("its value is not Unicode"))?;
    if value.len() > MAX_TEXT {
        return Err(ConfigError::TooLong { origin: Box::new(origin) });
    }
    let path = text.strip_prefix(begin).unwrap_or_default();
    let keys: Vec<String> = path.split(SEPARATOR).map(str::to_lowercase).collect();
    if keys.iter().any(String::is_empty) {
        return Err(refuse("a key between two `__`, or after the last, is empty"));
    }
    if keys.len() > MAX_DEPTH {
        let key = keys.get(..MAX_DEPTH).unwrap_or_default().join(".");
        return Err(ConfigError::TooDeep { key, origin: Box::new(origin) });
    }
    let leaf = match parse_value(value, &origin)? {
        Some(node) => {
            let is_string = matches!(node.kind, ValueKind::Scalar(Value::String(_)));
            ConfigValue { raw: (!is_string).then(|| Arc::from(value)), ..node }
        }
        None => ConfigValue::new(ValueKind::Scalar(value.into()), origin.clone()),
    };
    Ok(keys.into_iter().rev().fold(leaf, |inner, key| {
        ConfigValue::new(ValueKind::Table(SortedMap::from([(key, inner)])), origin.clone())
    }))
}

/// Merges the table of a variable into those before it. A repeated key is an error.
fn join(all: &mut ConfigValue, one: ConfigValue, key: &KeyPath<'_>) -> Result<(), ConfigError> {
    match (&mut all.kind, one.kind) {
        (ValueKind::Table(nodes), ValueKind::Table(others)) => {
            // The raw text belongs to a single variable.
            all.raw = None;
            for (name, other) in others {
                match nodes.get_mut(&name) {
                    Some(node) => join(node, other, &key.field(&name))?,
                    None => drop(nodes.insert(name, other)),
                }
            }
            Ok(())
        }
        _ => {
            let name =
                |origin: &Origin| origin.variable().unwrap_or_default().display().to_string();
            let (first, second) = (name(&all.origin), name(&one.origin));
            Err(ConfigError::Twice { key: key.to_string(), first, second })
        }
    }
}
