//! The values of one layer, from code, a file or the environment, validated as far as possible
//! without knowing the configuration types.
//!
//! A *layer* is one source of values; see [`Layer`]. Its document is split into *sections*: each
//! table under `plugins` configures that plugin, and all other keys configure the service.
//! [`Patch`] is the public input, and [`LayerValues`] the parsed and split form that is merged.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use toml::Table;

use super::error::{ConfigError, SectionId};
use super::location::{KeyPath, Layer, Origin};
use super::parse::{parse_environment, parse_text};
use super::serialize::{SerializedValue, serialize};
use super::value::{ConfigValue, ValueKind, describe_value};

/// A partial override of a configuration: a TOML string, a [`Table`], or any value that serde can
/// serialize as a table.
///
/// Tables are deep-merged; arrays, other variants of an enum and all other values are replaced.
/// Plugin sections go under `plugins`. Limits: 1 MiB of TOML, 32 levels of nested keys and 10 000
/// values.
///
/// ```
/// # mod nebula { pub use nebula_config as config; }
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
    Serialized(SerializedValue),
}

impl Patch {
    /// Creates a patch from a struct or a map. Fields that are `None` are omitted.
    ///
    /// If the configuration type skips or masks any other value, as with `skip_serializing`, the
    /// change is rejected with an error that names the field.
    ///
    /// # Errors
    ///
    /// Values without a representation in TOML: anything except a table with string keys, integers
    /// over `i64::MAX`, and `None` in an array.
    pub fn of(value: &impl Serialize) -> Result<Self, ConfigError> {
        let serialized = serialize(value).map_err(|error| ConfigError::Unwritable {
            what: "the configuration patch".to_owned(),
            reason: error.to_string(),
        })?;
        Ok(Self(PatchContent::Serialized(serialized)))
    }

    /// Returns the serialized value, if the patch was created through `Serialize`.
    pub(crate) fn serialized(&self) -> Option<&SerializedValue> {
        match &self.0 {
            PatchContent::Serialized(serialized) => Some(serialized),
            _ => None,
        }
    }

    /// Parses the patch into a tree whose values have `layer` as their origin.
    pub(crate) fn into_value(self, layer: Layer) -> Result<ConfigValue, ConfigError> {
        match self.0 {
            PatchContent::Text(text) => parse_text(&text, &|line| Origin::in_text(layer, line)),
            PatchContent::Serialized(serialized) => {
                Self::from(serialized.to_table()).into_value(layer)
            }
            PatchContent::Table(table) => {
                ConfigValue::from_value(table.into(), &Origin::in_layer(layer))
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

/// The top-level keys that are reserved for the identity of a service.
pub(crate) const RESERVED_KEYS: [&str; 5] = ["class", "name", "paused", "silent", "version"];

/// The key of the table that contains the sections of plugins.
pub(crate) const PLUGINS_KEY: &str = "plugins";

/// The values of a layer, split into sections.
#[derive(Clone)]
pub struct LayerValues {
    pub(crate) layer: Layer,
    /// Whether the values were supplied with an added plugin, and are removed with that plugin.
    pub(crate) from_added_plugin: bool,
    pub(crate) by_section: BTreeMap<SectionId, ConfigValue>,
    /// The sections as `Serialize` wrote them, if they come from [`Patch::of`]. Unlike
    /// `by_section`, they show which fields were skipped, which the check for lost values needs.
    pub(crate) serialized: Vec<(SectionId, SerializedValue)>,
}

impl LayerValues {
    /// Parses the text of a file. The path is used only in messages.
    ///
    /// # Errors
    ///
    /// Invalid TOML, exceeded limits and reserved keys.
    pub(crate) fn file(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let path = Arc::from(path);
        let config_value = parse_text(text, &|line| Origin::in_file(&path, line))?;
        Self::split(Layer::File, config_value)
    }

    /// Parses the variables with this prefix; see [`parse_environment`].
    ///
    /// # Errors
    ///
    /// An invalid prefix; variables that are not Unicode, are not a key path, or conflict; exceeded
    /// limits; and reserved keys.
    pub(crate) fn environment(
        prefix: &str,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        Self::split(Layer::Environment, parse_environment(prefix, variables)?)
    }

    /// Converts the values supplied at startup.
    ///
    /// # Errors
    ///
    /// As for `file`.
    pub fn start(patch: Patch) -> Result<Self, ConfigError> {
        Self::from_patch(Layer::Start, patch)
    }

    /// Converts a runtime update, which applies on top of earlier updates.
    ///
    /// # Errors
    ///
    /// As for `file`.
    pub fn runtime(patch: Patch) -> Result<Self, ConfigError> {
        Self::from_patch(Layer::Runtime, patch)
    }

    /// Converts the values supplied with a plugin that is added to a service. The patch is the
    /// plugin's section itself, without the enclosing `[plugins.<name>]`.
    ///
    /// # Errors
    ///
    /// As for `file`.
    pub fn plugin(name: &Arc<str>, patch: Patch) -> Result<Self, ConfigError> {
        let layer = Layer::Start;
        let section_id = SectionId::Plugin(name.clone());
        let serialized =
            Vec::from_iter(patch.serialized().map(|root| (section_id.clone(), root.clone())));
        let by_section = BTreeMap::from([(section_id, patch.into_value(layer)?)]);
        Ok(Self { layer, from_added_plugin: true, by_section, serialized })
    }

    fn from_patch(layer: Layer, patch: Patch) -> Result<Self, ConfigError> {
        let mut serialized = Vec::new();
        if let Some(root) = patch.serialized() {
            serialized.push((SectionId::Service, root.clone()));
            if let Some(SerializedValue::Table { entries, .. }) = root.get(PLUGINS_KEY) {
                let section_id = |name: &str| SectionId::Plugin(name.into());
                serialized.extend(
                    entries.iter().map(|(name, section)| (section_id(name), section.clone())),
                );
            }
        }

        let layer_values = Self::split(layer, patch.into_value(layer)?)?;
        Ok(Self { serialized, ..layer_values })
    }

    /// Returns the plugins that have programmatically set values, with their origins. The caller
    /// rejects those that the service does not have. Files and the environment are excluded,
    /// because other services may share them, and so may name other plugins.
    pub(crate) fn configured_plugins(&self) -> Vec<(Arc<str>, Origin)> {
        if !matches!(self.layer, Layer::Start | Layer::Runtime) {
            return Vec::new();
        }

        let plugins =
            self.by_section.iter().filter_map(|(section_id, config_value)| match section_id {
                SectionId::Plugin(name) => Some((Arc::clone(name), config_value.origin.clone())),
                SectionId::Service => None,
            });
        plugins.collect()
    }

    /// Splits a whole document into the sections of the plugins and of the service. Fails if it has
    /// a reserved key, or if `plugins` or one of its entries is not a table.
    fn split(layer: Layer, mut config_value: ConfigValue) -> Result<Self, ConfigError> {
        let mut by_section = BTreeMap::new();
        if let ValueKind::Table(children) = &mut config_value.kind {
            if let Some(key) = RESERVED_KEYS.into_iter().find(|&key| children.contains_key(key)) {
                let origin = children
                    .get(key)
                    .map_or(&config_value.origin, |config_value| &config_value.origin)
                    .clone();
                return Err(ConfigError::Reserved {
                    key: key.to_owned(),
                    origin: Box::new(origin),
                });
            }

            if let Some(plugins) = children.remove(PLUGINS_KEY) {
                let key = KeyPath::Root.field(PLUGINS_KEY);
                let expected = "a table with one section per plugin, such as \
                 `[plugins.rate_limit]` (plugins themselves are added in code)";
                for (name, section) in require_table(plugins, &key, expected)? {
                    let section_key = key.field(&name);
                    require_table(
                        section.clone(),
                        &section_key,
                        "a table with the plugin's settings",
                    )?;
                    by_section.insert(SectionId::Plugin(name.into()), section);
                }
            }

            // What remains after removing `plugins` is the service's section.
            if !children.is_empty() {
                by_section.insert(SectionId::Service, config_value);
            }
        }
        Ok(Self { layer, from_added_plugin: false, by_section, serialized: Vec::new() })
    }
}

/// Returns the entries of a table. For any other value, fails with `expected` in the message.
fn require_table(
    config_value: ConfigValue,
    key: &KeyPath<'_>,
    expected: &str,
) -> Result<BTreeMap<String, ConfigValue>, ConfigError> {
    let is_secret = false;
    let value = describe_value(&config_value, is_secret);
    match config_value.kind {
        ValueKind::Table(children) => Ok(children),
        _ => Err(ConfigError::Value {
            key: key.to_string(),
            origin: Box::new(config_value.origin),
            value,
            expected: expected.to_owned(),
        }),
    }
}
