//! Describes a configuration: its type, defaults, validation and merge.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Table;

use super::error::{ConfigError, SectionId};
use super::invalid::Invalid;
use super::section::SectionDefinition;

type SectionFactory =
    Box<dyn FnOnce(&SectionId) -> Result<SectionDefinition, ConfigError> + Send + Sync>;

/// The description of a configuration: a type that serde can serialize and deserialize, its default
/// values, and optionally validation and a custom merge.
///
/// ```
/// use nebula::config::{Invalid, Schema};
///
/// #[derive(serde::Deserialize, serde::Serialize)]
/// struct Store {
///     decimals: u8,
/// }
///
/// let schema = Schema::checked(Store { decimals: 2 }, |store| match store.decimals {
///     0..=12 => Ok(()),
///     _ => Err(Invalid::new("decimals", "there are at most 12")),
/// });
/// # drop(schema);
/// ```
pub struct Schema {
    make: SectionFactory,
}

impl Schema {
    /// Creates a schema without further validation.
    pub fn new<C>(defaults: C) -> Self
    where
        C: DeserializeOwned + Serialize + Send + Sync + 'static,
    {
        let make = move |part: &SectionId| SectionDefinition::new(part, defaults, None);
        Self { make: Box::new(make) }
    }

    /// Creates a schema with validation. `check` must accept each whole configuration before it is
    /// applied.
    pub fn checked<C>(
        defaults: C,
        check: impl Fn(&C) -> Result<(), Invalid> + Send + Sync + 'static,
    ) -> Self
    where
        C: DeserializeOwned + Serialize + Send + Sync + 'static,
    {
        let make =
            move |part: &SectionId| SectionDefinition::new(part, defaults, Some(Box::new(check)));
        Self { make: Box::new(make) }
    }

    /// Sets a custom merge. `merge` receives the current table and the table of the next layer, and
    /// returns the final result. `None` selects the default merge, key by key.
    pub fn merged(
        self,
        merge: impl Fn(&Table, &Table) -> Result<Option<Table>, String> + Send + Sync + 'static,
    ) -> Self {
        let make = move |part: &SectionId| Ok(self.section(part)?.merging(Arc::new(merge)));
        Self { make: Box::new(make) }
    }

    pub(crate) fn section(self, part: &SectionId) -> Result<SectionDefinition, ConfigError> {
        (self.make)(part)
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schema").finish_non_exhaustive()
    }
}
