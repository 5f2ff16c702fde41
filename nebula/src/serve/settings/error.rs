//! Configuration errors, and the error that a validation returns.

use std::path::Path;
use std::{fmt, io};

use macula_selector::suggestion;
use nebula_util::text::Safe;

use super::tree::{Key, Origin, Setting};

/// An invalid configuration. The previous configuration remains in effect.
///
/// The message has the key, its origin, the cause and the value:
///
/// ```text
/// invalid value for `pool.size` in the environment (USERS__POOL__SIZE): expected u32, found "many"
/// ```
///
/// Values are truncated to 64 characters, and redacted if they may be secrets. A value is redacted
/// if a key in its path, ignoring `_` and `-`, ends in `key` or contains `auth`, `cookie`,
/// `credential`, `passphrase`, `passwd`, `password`, `secret` or `token`, or if the value is a URL
/// with an `@` after its `://`. The message of an [`Invalid`] is shown verbatim.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
    key: Option<String>,
    pub(crate) source: Option<io::Error>,
}

impl ConfigError {
    /// Returns the path of the key that caused the error, if it is a single key.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    pub(super) fn new(message: String) -> Self {
        Self { message, key: None, source: None }
    }

    pub(super) fn at(key: &Key, message: String) -> Self {
        Self { key: Some(key.0.clone()), ..Self::new(message) }
    }

    pub(super) fn unreadable(path: &Path, source: io::Error) -> Self {
        // A relative path depends on the working directory, which the reader may not know.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let message = format!("cannot read file `{}`: {source}", Safe(&path.to_string_lossy()));
        Self { source: Some(source), ..Self::new(message) }
    }

    pub(super) fn invalid(key: &Key, setting: &Setting, cause: impl fmt::Display) -> Self {
        let found = setting.describe(key);
        Self::at(key, format!("invalid value for {key} {}: {cause}, found {found}", setting.origin))
    }

    pub(super) fn missing(key: &Key, cause: &str) -> Self {
        Self::at(key, format!("missing value for {key}: {cause}"))
    }

    pub(super) fn unknown(key: &Key, origin: &Origin, known: &[String]) -> Self {
        let name = key.0.rsplit('.').next().unwrap_or_default();
        Self::at(key, format!("unknown key {key} {origin}{}", suggestion(name, "keys", known)))
    }
}

/// A validation error: a key and a message, for a well-typed configuration with invalid values.
///
/// The resulting [`ConfigError`] also contains the value and its origin.
///
/// ```
/// use nebula::config::Invalid;
///
/// struct Store { decimals: u8 }
///
/// fn validate(store: &Store) -> Result<(), Invalid> {
///     match store.decimals {
///         0..=12 => Ok(()),
///         _ => Err(Invalid::new("decimals", "must be at most 12")),
///     }
/// }
/// assert!(validate(&Store { decimals: 13 }).is_err());
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Invalid {
    key: String,
    message: String,
}

impl Invalid {
    /// Creates an error for one key of the section, such as `pool.sizes[2]`. An empty key stands
    /// for the whole section.
    ///
    /// The message should be a sentence with no leading capital and no trailing period. It is shown
    /// verbatim, so it must not contain secrets.
    pub fn new(key: impl Into<String>, message: impl Into<String>) -> Self {
        Self { key: key.into(), message: message.into() }
    }

    /// Adds the value and its origin from the section at `root`.
    pub(super) fn locate(self, root: &Key, section: &Setting) -> ConfigError {
        let key = Key(format!("{}.{}", root.0, self.key).trim_matches('.').to_owned());
        let mut names = self.key.split(['.', '[', ']']).filter(|name| !name.is_empty());
        match names.try_fold(section, Setting::get) {
            Some(setting) => ConfigError::invalid(&key, setting, self.message),
            None => ConfigError::missing(&key, &self.message),
        }
    }
}
