//! Contains a value as its `Serialize` wrote it, with what that says about the parts it left out.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use macula::sorted::SortedMap;
use toml::{Table, Value};

use super::key::KeyStep;

/// A value from code. It has no `Debug`, because it may contain secrets.
#[derive(Clone)]
pub(super) enum WrittenValue {
    /// An `Option` without a value.
    None,
    /// A field that is left out by `skip_serializing_if`.
    Skipped,
    /// Neither an array nor a table.
    Scalar(Value),
    /// A text that code of the application has made. It may be a mask, such as `[REDACTED]`.
    OwnText(String),
    Array(Vec<Self>),
    Table {
        entries: SortedMap<String, Self>,
        /// The name of the Rust type, unless it is written as a map.
        struct_type: Option<&'static str>,
    },
}

impl WrittenValue {
    /// Returns whether TOML has a key for this value.
    pub(super) fn is_present(&self) -> bool {
        !matches!(self, Self::None | Self::Skipped)
    }

    pub(super) fn to_value(&self) -> Option<Value> {
        Some(match self {
            Self::None | Self::Skipped => return None,
            Self::Scalar(value) => value.clone(),
            Self::OwnText(text) => Value::String(text.clone()),
            Self::Array(items) => Value::Array(items.iter().filter_map(Self::to_value).collect()),
            Self::Table { .. } => Value::Table(self.to_table()),
        })
    }

    /// Returns an empty table for other values than tables.
    pub(super) fn to_table(&self) -> Table {
        let Self::Table { entries, .. } = self else { return Table::new() };
        entries.iter().filter_map(|(name, value)| Some((name.clone(), value.to_value()?))).collect()
    }

    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Self::OwnText(text) | Self::Scalar(Value::String(text)) => Some(text),
            _ => None,
        }
    }

    /// Returns the entry of this table with this name.
    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        match self {
            Self::Table { entries, .. } => entries.get(name),
            _ => None,
        }
    }

    /// Returns the value at this path, if it is present.
    pub(super) fn at(&self, path: &[KeyStep]) -> Option<&Self> {
        let found = path.iter().try_fold(self, |at, step| match (step, at) {
            (KeyStep::Field(name), _) => at.get(name),
            (KeyStep::Index(index), Self::Array(items)) => items.get(*index),
            (KeyStep::Index(_), _) => None,
        });
        found.filter(|found| found.is_present())
    }
}
