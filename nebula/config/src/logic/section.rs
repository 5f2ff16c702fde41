//! The definition of a service's or plugin's configuration: type, defaults, validation and merge.
//!
//! A *section* is the part of a configuration that belongs to the service or to one plugin. The
//! application describes it with a [`Schema`], which becomes a type-erased [`SectionDefinition`]
//! once the section's id is known. When a change is planned, `snapshot` calls, for each section:
//! 1. `merge_layers`, which merges the layers (file, environment and so on) over the defaults;
//! 2. `check_patch`, which rejects a typed patch if serializing it has lost a value;
//! 3. `check`, which deserializes and validates the result, unless the section is unchanged.

use std::any::{Any, TypeId, type_name};
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nebula_util::panics::panic_message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Table;

use super::error::{ConfigError, Invalid, SectionId};
use super::layer_values::{PLUGINS_KEY, RESERVED_KEYS};
use super::location::{KeyPath, KeySegment, Layer, Origin, is_secret_path};
use super::losses::{LossCheck, RoundTripFn, round_trip};
use super::probe::Prober;
use super::reader::{MAX_UNUSED, UnusedKey, read};
use super::serialize::{SerializedValue, serialize};
use super::typed_merge::merge_by_type;
use super::value::{ConfigValue, describe_value};

/// Builds the definition later, because its errors and reserved keys depend on the section's id.
type SectionFactory =
    Box<dyn FnOnce(&SectionId) -> Result<SectionDefinition, ConfigError> + Send + Sync>;

/// The description of a configuration: a type that serde can serialize and deserialize, its default
/// values, and optionally validation and a custom merge.
///
/// ```
/// # mod nebula { pub use nebula_config as config; }
/// use nebula::config::{Invalid, Schema};
///
/// #[derive(serde::Deserialize, serde::Serialize)]
/// struct Store {
///     decimals: u8,
/// }
///
/// let schema = Schema::checked(Store { decimals: 2 }, |store| match store.decimals {
///     0..=12 => Ok(()),
///     _ => Err(Invalid::new("decimals", "must be at most 12")),
/// });
/// # drop(schema);
/// ```
pub struct Schema {
    factory: SectionFactory,
}

impl Schema {
    /// Creates a schema without further validation.
    pub fn new<C>(defaults: C) -> Self
    where
        C: DeserializeOwned + Serialize + Send + Sync + 'static,
    {
        let factory =
            move |section_id: &SectionId| SectionDefinition::new(section_id, defaults, None);
        Self { factory: Box::new(factory) }
    }

    /// Creates a schema with validation. A configuration is applied only after `check` has accepted
    /// it as a whole.
    pub fn checked<C>(
        defaults: C,
        check: impl Fn(&C) -> Result<(), Invalid> + Send + Sync + 'static,
    ) -> Self
    where
        C: DeserializeOwned + Serialize + Send + Sync + 'static,
    {
        let factory = move |section_id: &SectionId| {
            SectionDefinition::new(section_id, defaults, Some(Box::new(check)))
        };
        Self { factory: Box::new(factory) }
    }

    /// Sets a custom merge. `merge` receives the current table and the table of the next layer, and
    /// returns the final result, or `None` to use the default deep merge.
    pub fn merged(
        self,
        merge: impl Fn(&Table, &Table) -> Result<Option<Table>, String> + Send + Sync + 'static,
    ) -> Self {
        let factory =
            move |section_id: &SectionId| Ok(self.section(section_id)?.with_merge(Arc::new(merge)));
        Self { factory: Box::new(factory) }
    }

    /// Keeps fields with `#[serde(skip)]`, which are otherwise reset when a layer changes their
    /// section. `copy` receives the defaults and each merged configuration, before validation.
    ///
    /// The service fails to start with [`ConfigError::Unwritable`] if the defaults are not a `C`.
    ///
    /// ```
    /// # mod nebula { pub use nebula_config as config; }
    /// #[derive(serde::Deserialize, serde::Serialize)]
    /// struct Store {
    ///     pool: u32,
    ///     #[serde(skip)]
    ///     token: String,
    /// }
    ///
    /// let schema = nebula::config::Schema::new(Store { pool: 4, token: "secret".into() })
    ///     .keep(|defaults: &Store, merged| merged.token.clone_from(&defaults.token));
    /// # drop(schema);
    /// ```
    pub fn keep<C: 'static>(self, copy: impl Fn(&C, &mut C) + Send + Sync + 'static) -> Self {
        let factory = move |section_id: &SectionId| {
            let mut section = self.section(section_id)?;
            if section.value_type != TypeId::of::<C>() {
                return Err(ConfigError::Unwritable {
                    what: format!("the default configuration of {section_id}"),
                    reason: format!("`keep` expects another type, `{}`", type_name::<C>()),
                });
            }

            section.kept.push(Arc::new(move |defaults: &dyn Any, merged: &mut dyn Any| {
                if let (Some(defaults), Some(merged)) =
                    (defaults.downcast_ref::<C>(), merged.downcast_mut::<C>())
                {
                    copy(defaults, merged);
                }
            }));
            Ok(section)
        };
        Self { factory: Box::new(factory) }
    }

    #[doc(hidden)]
    pub fn section(self, section_id: &SectionId) -> Result<SectionDefinition, ConfigError> {
        (self.factory)(section_id)
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schema").finish_non_exhaustive()
    }
}

/// A type-erased configuration value.
pub type AnyConfig = Arc<dyn Any + Send + Sync>;

/// A custom merge of a section. It receives the current table and a later layer's table, and
/// returns the final result, or `None` for the default merge.
pub(crate) type CustomMergeFn =
    Arc<dyn Fn(&Table, &Table) -> Result<Option<Table>, String> + Send + Sync>;

/// Validates a deserialized configuration.
pub(crate) type ValidateFn<C> = Box<dyn Fn(&C) -> Result<(), Invalid> + Send + Sync>;

/// Copies skipped fields from the defaults to a merged configuration.
type KeepFn = Arc<dyn Fn(&dyn Any, &mut dyn Any) + Send + Sync>;

/// Deserializes and validates the merged values of a section, given also its path for errors. The
/// closure hides the configuration type.
type CheckFn = dyn Fn(ConfigValue, &KeyPath<'_>, &SectionId, &[KeepFn]) -> Result<CheckedSection, ConfigError>
    + Send
    + Sync;

/// All sections of a configuration.
pub type SectionDefinitions = BTreeMap<SectionId, SectionDefinition>;

/// A section after all layers were merged, deserialized and validated.
#[derive(Clone)]
pub(crate) struct CheckedSection {
    /// The merged layers.
    pub(crate) config_value: ConfigValue,
    /// The same as an instance of the configuration type.
    pub(crate) value: AnyConfig,
    pub(crate) unused: Vec<UnusedKey>,
}

/// The definition of a section: its defaults, validation and merge.
#[derive(Clone)]
pub struct SectionDefinition {
    /// The serialized defaults, which are the lowest layer.
    code_defaults: ConfigValue,
    check: Arc<CheckFn>,
    /// Deserializes a section and serializes it again, to probe the configuration type.
    round_trip: RoundTripFn,
    merge: Option<CustomMergeFn>,
    /// The configuration type, against which [`Schema::keep`] checks its own.
    value_type: TypeId,
    /// The functions from [`Schema::keep`].
    kept: Vec<KeepFn>,
}

impl SectionDefinition {
    /// Creates a section whose type serde deserializes and `validate` then validates.
    ///
    /// # Errors
    ///
    /// Values without a representation in TOML (see [`Patch::of`](crate::Patch::of)), exceeded
    /// limits, and, in the configuration of a service, the key `plugins` or a reserved key.
    pub(crate) fn new<C>(
        section_id: &SectionId,
        value: C,
        validate: Option<ValidateFn<C>>,
    ) -> Result<Self, ConfigError>
    where
        C: DeserializeOwned + Serialize + Send + Sync + 'static,
    {
        let serialized = catch_config_panic(section_id, "writes", || serialize(&value))?;
        let serialized = serialized.map_err(|error| ConfigError::Unwritable {
            what: format!("the default configuration of {section_id}"),
            reason: error.to_string(),
        })?;

        let table = serialized.to_table();
        let origin = Origin::in_layer(Layer::Code);
        let mut reserved = RESERVED_KEYS.into_iter().chain([PLUGINS_KEY]);
        if *section_id == SectionId::Service
            && let Some(key) = reserved.find(|&key| table.contains_key(key))
        {
            let key = key.to_owned();
            return Err(ConfigError::Reserved { key, origin: Box::new(origin) });
        }

        let code_defaults = ConfigValue::from_value(table.into(), &origin)?;
        let defaults = code_defaults.clone();
        let typed_defaults = Arc::new(value);

        // Converts the section into its type, each time that the layers have been merged.
        let check = move |config_value: ConfigValue,
                          key: &KeyPath<'_>,
                          section_id: &SectionId,
                          kept: &[KeepFn]| {
            // Serialization may be lossy, so use the original value as long as no layer changes it.
            let (value, unused) = if config_value.value_eq(&defaults) {
                (Arc::clone(&typed_defaults), Vec::new())
            } else {
                // Fails if a default would not survive serialization. Lost `None`s are restored.
                let config_value =
                    LossCheck::new(&serialized, Layer::Code, &config_value, round_trip::<C>)
                        .check_defaults(&defaults)
                        .map_err(|path| lost_value_error(key, &path, Layer::Code))?;

                let (mut merged, mut unused) =
                    catch_config_panic(section_id, "reads", || read::<C>(&config_value, key))??;
                add_ignored_keys(&mut unused, &config_value, key, round_trip::<C>);
                for copy in kept {
                    catch_config_panic(section_id, "merges", || {
                        copy(&*typed_defaults, &mut merged)
                    })?;
                }
                (Arc::new(merged), unused)
            };

            if let Some(validate) = &validate {
                catch_config_panic(section_id, "validates", || validate(&value))?
                    .map_err(|invalid| validation_error(invalid, &config_value, key))?;
            }
            Ok(CheckedSection { config_value, value, unused })
        };

        Ok(Self {
            code_defaults,
            check: Arc::new(check),
            round_trip: round_trip::<C>,
            merge: None,
            value_type: TypeId::of::<C>(),
            kept: Vec::new(),
        })
    }

    /// Sets a custom merge.
    pub(crate) fn with_merge(mut self, merge: CustomMergeFn) -> Self {
        self.merge = Some(merge);
        self
    }

    /// Returns whether there is a custom merge. Updates must then be stored separately, because
    /// they cannot be combined in advance.
    pub(crate) fn has_custom_merge(&self) -> bool {
        self.merge.is_some()
    }

    /// Returns whether both definitions come from the same [`Schema`], and so validate alike.
    pub(crate) fn has_same_validator(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.check, &other.check)
    }

    /// Merges updates sequentially into `base`, or into the defaults.
    pub(crate) fn merge_layers<'a>(
        &self,
        section_id: &SectionId,
        base: Option<&ConfigValue>,
        updates: impl Iterator<Item = &'a ConfigValue>,
    ) -> Result<ConfigValue, ConfigError> {
        // `current` is the plain deep merge so far. `base` is the starting point or the last result
        // of the custom merge, and `layers` are the updates since, which may need a merge by type.
        let mut base = base.unwrap_or(&self.code_defaults).clone();
        let mut current = base.clone();
        let mut layers = Vec::new();
        for update in updates {
            if let Some(merged) = self.custom_merge(section_id, &current, update)? {
                // The result of a custom merge is final.
                base.clone_from(&merged);
                current = merged;
                layers.clear();
            } else {
                current.merge(update.clone());
                layers.push(update);
            }
        }

        Ok(merge_by_type(&base, &layers, self.round_trip).unwrap_or(current))
    }

    /// Merges `layers` into the defaults, resolving aliases and changes of enum variants. Returns
    /// `None` if a plain deep merge suffices.
    pub(crate) fn merge_by_type(&self, layers: &[&ConfigValue]) -> Option<ConfigValue> {
        merge_by_type(&self.code_defaults, layers, self.round_trip)
    }

    /// Calls the custom merge. Returns `None` if there is none, or if it chooses the default merge.
    fn custom_merge(
        &self,
        section_id: &SectionId,
        current: &ConfigValue,
        update: &ConfigValue,
    ) -> Result<Option<ConfigValue>, ConfigError> {
        let Some(merge) = &self.merge else { return Ok(None) };
        let rejected = |reason| ConfigError::Merge {
            part: section_id.to_string(),
            origin: Box::new(update.origin.clone()),
            reason,
        };

        let old = current.to_table();
        let new = update.to_table();
        let merged =
            catch_config_panic(section_id, "merges", || merge(&old, &new))?.map_err(rejected)?;
        let Some(merged) = merged else { return Ok(None) };

        let mut config_value = ConfigValue::from_value(merged.into(), &update.origin)?;
        config_value.restore_origins(Some(current), Some(update));
        Ok(Some(config_value))
    }

    /// Deserializes and validates a merged table.
    pub(crate) fn check(
        &self,
        section_id: &SectionId,
        config_value: ConfigValue,
    ) -> Result<CheckedSection, ConfigError> {
        with_section_path(section_id, |key| (self.check)(config_value, key, section_id, &self.kept))
    }

    /// Checks that no value of a patch in `layer` is lost in the merged table.
    pub(crate) fn check_patch(
        &self,
        section_id: &SectionId,
        patch: &SerializedValue,
        layer: Layer,
        config_value: &ConfigValue,
    ) -> Result<(), ConfigError> {
        match LossCheck::new(patch, layer, config_value, self.round_trip).lost_in_patch() {
            Some(path) => {
                Err(with_section_path(section_id, |key| lost_value_error(key, &path, layer)))
            }
            None => Ok(()),
        }
    }
}

/// Adds the unused keys that the deserializer cannot see, by probing the type. With `flatten`,
/// `tag` and `untagged`, serde buffers a whole table, so all of its keys seem to be used.
fn add_ignored_keys(
    unused: &mut Vec<UnusedKey>,
    section: &ConfigValue,
    key: &KeyPath<'_>,
    round_trip: RoundTripFn,
) {
    // Only the keys from the layers above the defaults are checked.
    let mut overrides = section.clone();
    overrides.retain_from(Layer::File);
    let Some(entries) = overrides.entries().filter(|_| unused.len() < MAX_UNUSED) else { return };

    for path in Prober::new(round_trip).ignored_keys(section, &[], entries).unwrap_or_default() {
        let key = key.join(&path);
        let value = path.iter().try_fold(section, |table, segment| match segment {
            KeySegment::Field(name) => table.get(name),
            KeySegment::Index(_) => None,
        });
        if unused.len() < MAX_UNUSED && unused.iter().all(|known| known.key != key) {
            let origin = value.unwrap_or(section).origin.clone();
            unused.push(UnusedKey { key, origin, suggestion: None });
        }
    }
}

/// Calls `run` with the path of a section.
fn with_section_path<T>(section_id: &SectionId, run: impl FnOnce(&KeyPath<'_>) -> T) -> T {
    match section_id {
        SectionId::Service => run(&KeyPath::Root),
        SectionId::Plugin(name) => run(&KeyPath::Root.field(PLUGINS_KEY).field(name)),
    }
}

fn lost_value_error(section: &KeyPath<'_>, path: &[KeySegment], layer: Layer) -> ConfigError {
    ConfigError::NotWritten { key: section.join(path), origin: Box::new(Origin::in_layer(layer)) }
}

/// Converts an error of `validate`, whose key is relative to the section at `key`. The error has
/// the value and its origin, or reports the key as missing if the section has no such value.
fn validation_error(
    invalid: Invalid,
    config_value: &ConfigValue,
    key: &KeyPath<'_>,
) -> ConfigError {
    let Invalid { key: path, message: reason } = invalid;
    let key = match (key.to_string(), path.as_str()) {
        (section, "") => section,
        (section, path) if section.is_empty() => path.to_owned(),
        (section, path) => format!("{section}.{path}"),
    };

    match config_value.find(&path) {
        None => ConfigError::Missing { key, reason: Some(reason) },
        Some(config_value) => ConfigError::Invalid {
            value: describe_value(config_value, is_secret_path(&key)),
            key,
            origin: Box::new(config_value.origin.clone()),
            reason,
        },
    }
}

/// Runs application code, and converts a panic to an error. `task` is a verb for its message.
fn catch_config_panic<T>(
    section_id: &SectionId,
    task: &'static str,
    run: impl FnOnce() -> T,
) -> Result<T, ConfigError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| ConfigError::Panicked {
        part: section_id.to_string(),
        task,
        message: panic_message(panic),
    })
}
