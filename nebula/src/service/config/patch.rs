//! Contains the configuration values that code passes to a service.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

use serde::Serialize;
use toml::Table;

use super::error::ConfigError;
use super::layer::{Layer, Origin};
use super::node::ConfigValue;
use super::text::parse_text;
use super::to_table::serialize;
use super::written::WrittenValue;

/// Values that override a part of a configuration: a TOML text, a [`Table`], or any value that
/// serde can serialize as a table.
///
/// Tables are merged key by key, to any depth; arrays and all other values are replaced. The
/// sections of plugins are below `plugins`. Limits: 1 MiB of text, 32 nested keys and 10 000
/// values.
///
/// ```
/// use nebula::config::{ConfigError, Patch};
///
/// #[derive(serde::Serialize)]
/// struct Store {
///     decimals: Option<u8>,
///     currency: Option<String>,
/// }
///
/// # fn main() -> Result<(), ConfigError> {
/// let text: Patch = "decimals = 4\n[plugins.rate_limit]\nper_second = 500".into();
/// let typed = Patch::of(&Store { decimals: Some(4), currency: None })?;
/// # Ok(())
/// # }
/// ```
///
/// `Debug` does not show the values, because they may contain secrets.
#[derive(Clone)]
pub struct Patch(PatchContent);

#[derive(Clone)]
enum PatchContent {
    Text(String),
    Table(Table),
    Written(WrittenValue),
}

impl Patch {
    /// Creates a patch from a struct or a map. Fields that are `None` are omitted.
    ///
    /// If the type of the configuration leaves out another value or masks it, as with
    /// `skip_serializing`, the change is refused with the name of that field.
    ///
    /// # Errors
    ///
    /// Values without a representation in TOML: anything except a table with string keys, integers
    /// over `i64::MAX`, and `None` in an array.
    pub fn of(value: &impl Serialize) -> Result<Self, ConfigError> {
        let written = serialize(value).map_err(|error| ConfigError::Unwritable {
            what: "the patch of a configuration".to_owned(),
            reason: error.to_string(),
        })?;
        Ok(Self(PatchContent::Written(written)))
    }

    /// Returns what `Serialize` wrote, if the patch was made that way.
    pub(super) fn written(&self) -> Option<&WrittenValue> {
        match &self.0 {
            PatchContent::Written(written) => Some(written),
            _ => None,
        }
    }

    pub(super) fn into_node(self, layer: Layer) -> Result<ConfigValue, ConfigError> {
        match self.0 {
            PatchContent::Text(text) => parse_text(&text, &|line| Origin::in_text(layer, line)),
            PatchContent::Written(written) => Self::from(written.to_table()).into_node(layer),
            PatchContent::Table(table) => {
                ConfigValue::from_value(table.into(), &Origin::whole(layer))
            }
        }
    }
}

impl From<&str> for Patch {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<String> for Patch {
    fn from(text: String) -> Self {
        Self(PatchContent::Text(text))
    }
}

impl From<Table> for Patch {
    fn from(table: Table) -> Self {
        Self(PatchContent::Table(table))
    }
}

impl fmt::Debug for Patch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Patch").finish_non_exhaustive()
    }
}
