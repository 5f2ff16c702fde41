//! Checks that deserializing a section has dropped no key.
//!
//! A plain struct names its fields when it is read. With `flatten`, `tag` and `untagged`, serde
//! buffers the table instead and discards unknown keys unseen, so the result is serialized again:
//! a key that is missing then was not used.

use toml::{Table, Value};

use super::error::ConfigError;
use super::tree::{Key, Kind, ReadAs, Setting};

/// Compares the merged value at `key` with `result`, its form after a round trip through its type.
pub(super) fn check_usage(
    merged: &Setting,
    result: Option<&Value>,
    key: &Key,
) -> Result<(), ConfigError> {
    let results = result.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    for (index, item) in merged.items().iter().enumerate() {
        let key = key.index(index);
        let checked = check_usage(item, results.get(index), &key);
        // A set changes the order of its items.
        let is_set = || results.get(index).is_some_and(|result| !has_values_of(result, item));
        let fits =
            |other| has_values_of(other, item) && check_usage(item, Some(other), &key).is_ok();
        if checked.is_err() && !(is_set() && results.iter().any(fits)) {
            return checked;
        }
    }

    let table = result.and_then(Value::as_table);
    for (name, entry) in merged.entries() {
        let key = key.field(name);
        let result = table.and_then(|table| table.get(name));
        let is_used = match merged.read_as.get() {
            // The defaults may also have keys that are only written, such as the tag of a struct.
            Some(ReadAs::Struct(fields)) => fields.contains(&&**name) || entry.rank == 0,
            Some(ReadAs::Enum) => true,
            _ => table.is_none() || result.is_some(),
        };

        match entry.kind {
            Kind::None => {}
            _ if is_used => check_usage(entry, result, &key)?,
            _ if is_of_earlier_variant(entry, merged) => {}
            _ => return Err(unused(&key, entry, merged, table)),
        }
    }
    Ok(())
}

/// Whether `result` has all scalar entries of `item`.
fn has_values_of(result: &Value, item: &Setting) -> bool {
    item.entries().all(|(name, entry)| match &entry.kind {
        Kind::Scalar(value) => result.get(name) == Some(value),
        _ => true,
    })
}

/// Whether a later layer than that of `entry` has changed the tag of the enum `parent`.
fn is_of_earlier_variant(entry: &Setting, parent: &Setting) -> bool {
    let is_tag = |other: &Setting| matches!(other.read_as.get(), Some(ReadAs::Tag));
    parent.entries().any(|(_, other)| is_tag(other) && other.changed_at > entry.rank)
}

fn unused(key: &Key, entry: &Setting, parent: &Setting, result: Option<&Table>) -> ConfigError {
    // A key of the defaults is no typo.
    if entry.rank == 0 {
        let message = format!(
            "cannot apply the values {}: they would select an enum variant that drops {key} {}; \
             give the enum a `#[serde(tag = \"..\")]`",
            parent.origin, entry.origin
        );
        return ConfigError::at(key, message);
    }

    let known: Vec<String> = match parent.read_as.get() {
        Some(ReadAs::Struct(fields)) => fields.iter().map(|name| name.to_string()).collect(),
        _ => result.into_iter().flat_map(Table::keys).cloned().collect(),
    };
    ConfigError::unknown(key, &entry.origin, &known)
}
