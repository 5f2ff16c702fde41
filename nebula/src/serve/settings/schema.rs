//! The type, the defaults and the validation of a section, with the type erased.

use std::any::{Any, type_name};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nebula_util::panics::panic_message;
use nebula_util::text::Safe;
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use super::error::{ConfigError, Invalid};
use super::omissions::add_omissions;
use super::read::read;
use super::sources::RESERVED_KEYS;
use super::tree::{Key, Origin, Setting};
use super::usage::check_usage;

/// The key of the table with the sections of the plugins.
pub(super) const PLUGINS_KEY: &str = "plugins";

/// A type-erased configuration value.
pub(crate) type AnyConfig = Arc<dyn Any + Send + Sync>;

/// Identifies a section: the part of a configuration that has one owner.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum SectionId {
    /// The service itself: all top-level keys except `plugins`.
    Service,
    /// The plugin with this name: the table `[plugins.<name>]`.
    Plugin(Arc<str>),
}

impl SectionId {
    pub(super) fn key(&self) -> Key {
        match self {
            Self::Service => Key::default(),
            Self::Plugin(name) => Key::default().field(PLUGINS_KEY).field(name),
        }
    }
}

impl fmt::Display for SectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service => f.write_str("the service"),
            Self::Plugin(name) => write!(f, "the plugin `{}`", Safe(name)),
        }
    }
}

/// The description of a configuration: a type that serde can serialize and deserialize, its default
/// values, and optionally a validation. The type is `PartialEq`, so that no
/// [skipped field](crate::config#skipped-fields) is reset unnoticed.
///
/// ```
/// use nebula::config::{Invalid, Schema};
///
/// #[derive(serde::Deserialize, serde::Serialize, PartialEq)]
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
    defaults: AnyConfig,
    serialize_defaults: fn(&dyn Any) -> Result<Setting, String>,
    deserialize: fn(&Setting, &Key) -> Result<Deserialized, ConfigError>,
    are_equal: fn(&dyn Any, &dyn Any) -> bool,
    validate: ValidateFn,
    keep: Vec<KeepFn>,
}

type ValidateFn = Box<dyn Fn(&dyn Any) -> Result<(), Invalid> + Send + Sync>;

/// Copies skipped fields from the defaults. Its error is the name of the type that it expects.
type KeepFn = Box<dyn Fn(&dyn Any, &mut dyn Any) -> Result<(), &'static str> + Send + Sync>;

struct Deserialized {
    value: Box<dyn Any + Send + Sync>,
    /// `value`, serialized again.
    round_trip: Result<Table, toml::ser::Error>,
}

/// A merged section that is valid.
#[derive(Clone)]
pub(super) struct Checked {
    pub(super) table: Table,
    pub(super) value: AnyConfig,
}

impl Schema {
    /// Creates a schema without further validation.
    pub fn new<C>(defaults: C) -> Self
    where
        C: DeserializeOwned + PartialEq + Serialize + Send + Sync + 'static,
    {
        Self::checked(defaults, |_| Ok(()))
    }

    /// Creates a schema with validation. A configuration is applied only after `check` has accepted
    /// it as a whole.
    pub fn checked<C>(
        defaults: C,
        check: impl Fn(&C) -> Result<(), Invalid> + Send + Sync + 'static,
    ) -> Self
    where
        C: DeserializeOwned + PartialEq + Serialize + Send + Sync + 'static,
    {
        Self {
            defaults: Arc::new(defaults),
            serialize_defaults: serialize_defaults::<C>,
            deserialize: deserialize::<C>,
            are_equal: |one, other| typed::<C>(one) == typed::<C>(other),
            validate: Box::new(move |value| check(typed(value))),
            keep: Vec::new(),
        }
    }

    /// Keeps the fields that serde skips when a layer changes their section. `copy` receives the
    /// defaults and each merged configuration, before validation, and must copy all such fields.
    /// It has the last word, so it should copy a field that a layer can set, such as one with
    /// `skip_serializing`, only if that is still empty.
    ///
    /// A change fails if the defaults are not a `C`.
    ///
    /// ```
    /// #[derive(serde::Deserialize, serde::Serialize, PartialEq)]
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
    pub fn keep<C: 'static>(mut self, copy: impl Fn(&C, &mut C) + Send + Sync + 'static) -> Self {
        self.keep.push(Box::new(move |defaults, merged| {
            let values = defaults.downcast_ref().zip(merged.downcast_mut());
            values.map(|(defaults, merged)| copy(defaults, merged)).ok_or(type_name::<C>())
        }));
        self
    }

    /// Merges `layers` over the defaults, and deserializes and validates the result.
    pub(super) fn check(
        &self,
        id: &SectionId,
        layers: Vec<Setting>,
    ) -> Result<Checked, ConfigError> {
        // Serialization, validation and `keep` are application code.
        catch_unwind(AssertUnwindSafe(|| self.merge(id, layers))).unwrap_or_else(|panic| {
            let message = panic_message(panic);
            Err(ConfigError::new(format!("the configuration code of {id} panicked: {message}")))
        })
    }

    fn merge(&self, id: &SectionId, layers: Vec<Setting>) -> Result<Checked, ConfigError> {
        let mut merged = self.default_layer(id)?;
        let defaults = merged.to_table();
        layers.into_iter().for_each(|layer| merged.merge(layer));

        // Serialization may be lossy, so the original is used while no layer changes it.
        let root = id.key();
        let value = if merged.to_table() == defaults {
            Arc::clone(&self.defaults)
        } else {
            let value = self.convert(&merged, &root)?;
            self.check_defaults(id)?;
            value
        };

        (self.validate)(&*value).map_err(|invalid| invalid.locate(&root, &merged))?;
        Ok(Checked { table: merged.to_table(), value })
    }

    fn default_layer(&self, id: &SectionId) -> Result<Setting, ConfigError> {
        let defaults = (self.serialize_defaults)(&*self.defaults).map_err(|cause| {
            ConfigError::new(format!("cannot serialize the defaults of {id} as TOML: {cause}"))
        })?;

        let mut reserved = RESERVED_KEYS.into_iter().chain([PLUGINS_KEY]);
        if *id == SectionId::Service
            && let Some(name) = reserved.find(|name| defaults.get(name).is_some())
        {
            let key = Key::default().field(name);
            let message = format!(
                "reserved key {key} in the code defaults: no layer could set this field; rename \
                 it, or change its key with `#[serde(rename = \"..\")]`"
            );
            return Err(ConfigError::at(&key, message));
        }
        Ok(defaults)
    }

    /// Fails unless the defaults are the same after serialization, in which form they are merged.
    fn check_defaults(&self, id: &SectionId) -> Result<(), ConfigError> {
        let root = id.key();
        let cause = match self.convert(&self.default_layer(id)?, &root) {
            Ok(read) if (self.are_equal)(&*read, &*self.defaults) => return Ok(()),
            Ok(_) => "serde skips or masks a field of its defaults, which would be reset; copy \
                      that field with `Schema::keep`"
                .to_owned(),
            Err(error) => format!("its defaults cannot be read back: {error}"),
        };
        Err(ConfigError::at(&root, format!("cannot change the settings of {id}: {cause}")))
    }

    /// Deserializes the section at `root`. Fails if that would drop a key.
    fn convert(&self, merged: &Setting, root: &Key) -> Result<AnyConfig, ConfigError> {
        let Deserialized { mut value, round_trip } = (self.deserialize)(merged, root)?;
        let round_trip = round_trip.map_err(|cause| {
            ConfigError::new(format!("cannot serialize {root} as TOML: {cause}"))
        })?;
        check_usage(merged, Some(&Value::Table(round_trip)), root)?;

        for copy in &self.keep {
            copy(&*self.defaults, &mut *value).map_err(|name| {
                ConfigError::new(format!("cannot change {root}: `keep` expects the type `{name}`"))
            })?;
        }
        Ok(value.into())
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schema").finish_non_exhaustive()
    }
}

fn typed<C: 'static>(value: &dyn Any) -> &C {
    value.downcast_ref().expect("a schema has values of only one type")
}

fn serialize_defaults<C: Serialize + 'static>(defaults: &dyn Any) -> Result<Setting, String> {
    let defaults = typed::<C>(defaults);
    let table = Table::try_from(defaults).map_err(|error| error.to_string())?;
    let mut setting = Setting::from_value(table.into(), &Origin::new("the code defaults"));
    add_omissions(defaults, &mut setting).map_err(|error| error.to_string())?;
    Ok(setting)
}

fn deserialize<C>(merged: &Setting, root: &Key) -> Result<Deserialized, ConfigError>
where
    C: DeserializeOwned + Serialize + Send + Sync + 'static,
{
    let value = read::<C>(merged, root)?;
    let round_trip = Table::try_from(&value);
    Ok(Deserialized { value: Box::new(value), round_trip })
}
