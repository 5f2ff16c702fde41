//! Configuration errors, and the error that `validate` returns.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use nebula_util::text::Safe;

use super::location::{Layer, MAX_DEPTH, MAX_VALUES, Origin};

/// An invalid configuration. The previous configuration remains in effect.
///
/// `Display` is one sentence with the key, the value, its origin, and what was expected:
///
/// ```text
/// invalid value for `rate_limit.per_second` in the environment (USERS__RATE_LIMIT__PER_SECOND):
/// expected an unsigned integer, found "many"
/// ```
///
/// Values are truncated to 64 characters, and redacted if they may be secrets. A value is redacted
/// if a key in its path, ignoring `_` and `-`, ends in `key` or contains `auth`, `cookie`,
/// `credential`, `passphrase`, `passwd`, `password`, `secret` or `token`, or if the value is a URL
/// with an `@` after its `://`. Messages from `validate` are shown verbatim.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A value has the wrong type or is out of range.
    #[error("invalid value for {} {origin}: expected {expected}, found {value}", describe_key(key))]
    Value {
        /// The path of the key.
        key: String,
        /// The origin of the value.
        origin: Box<Origin>,
        /// The formatted value, or a description of it.
        value: String,
        /// The expected type or range.
        expected: String,
    },
    /// The configuration type, or its `validate`, rejected a value.
    #[error("invalid value for {} {origin}: {reason} (found {value})", describe_key(key))]
    Invalid {
        /// The path of the key.
        key: String,
        /// The origin of the value.
        origin: Box<Origin>,
        /// The formatted value, or a description of it.
        value: String,
        /// The error message of the type or of `validate`.
        reason: String,
    },
    /// No layer contains a required value.
    #[error("missing value for {}{}", describe_key(key), missing_suffix(reason))]
    Missing {
        /// The path of the key.
        key: String,
        /// The message of `validate`, if `validate` requires the value.
        reason: Option<String>,
    },
    /// Values were set for a plugin that the service does not have, or that has no configuration.
    ///
    /// This is an error at startup, in an update and when adding a plugin. In a file or in the
    /// environment, which several services may share, it only logs a warning.
    #[error(
        "unknown plugin `{key}` {origin}: the service has no configurable plugin with this \
         name{}",
        hint(close, "plugins", known)
    )]
    UnknownPlugin {
        /// The path of the section.
        key: String,
        /// The origin of the value.
        origin: Box<Origin>,
        /// The closest known plugin name within edit distance 2.
        close: Option<String>,
        /// The names of the plugins that have a configuration.
        known: Vec<String>,
    },
    /// The configuration type does not allow this key.
    #[error("unknown key `{key}` {origin}{}", hint(close, "keys", known))]
    Unknown {
        /// The path of the key.
        key: String,
        /// The origin of the value.
        origin: Box<Origin>,
        /// The closest known key within edit distance 2.
        close: Option<String>,
        /// The known keys.
        known: Vec<String>,
    },
    /// A top-level key, or a field of the configuration type, has a name that is reserved for the
    /// service's identity.
    #[error("reserved key `{key}` {origin}: {}", reserved_reason(key, origin))]
    Reserved {
        /// The key.
        key: String,
        /// The origin of the value.
        origin: Box<Origin>,
    },
    /// The input is not valid TOML, or contains a duplicate key.
    #[error("invalid TOML {origin}, column {column}: {reason}")]
    Syntax {
        /// The origin of the input, including the line.
        origin: Box<Origin>,
        /// The 1-based column, in characters.
        column: usize,
        /// The parser's error message.
        reason: String,
    },
    /// A file, TOML string or environment variable exceeds 1 MiB.
    #[error("{} is too long: the limit is 1 MiB", origin.source())]
    TooLong {
        /// The origin of the input.
        origin: Box<Origin>,
    },
    /// Tables and arrays are nested more than 32 levels deep.
    #[error("`{key}` {origin} is nested too deeply: the limit is {MAX_DEPTH} levels")]
    TooDeep {
        /// The path of the key.
        key: String,
        /// The origin of the value.
        origin: Box<Origin>,
    },
    /// A layer has more than 10 000 values.
    #[error("too many values in {layer}: the limit is {MAX_VALUES}")]
    TooMany {
        /// The layer.
        layer: Layer,
    },
    /// The file cannot be read.
    #[error("cannot read file `{}`: {source}", Safe(&path.to_string_lossy()))]
    Read {
        /// The absolute path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The environment variable prefix is invalid.
    #[error(
        "invalid environment variable prefix `{}`: must consist of letters, digits and \
         single `_`, and must not start or end with `_`",
        Safe(prefix)
    )]
    Prefix {
        /// The prefix.
        prefix: String,
    },
    /// An environment variable's name is not a valid key path, or the variable is not valid
    /// Unicode.
    #[error("invalid environment variable `{}`: {reason}", Safe(variable))]
    Variable {
        /// The name. Invalid Unicode is replaced.
        variable: String,
        /// The reason.
        reason: &'static str,
    },
    /// Two environment variables set the same key.
    #[error("`{key}` is set by two environment variables, {} and {}", Safe(first), Safe(second))]
    Twice {
        /// The path of the key.
        key: String,
        /// The name of the first variable, in alphabetical order.
        first: String,
        /// The name of the second variable.
        second: String,
    },
    /// A value from code has no representation in TOML.
    #[error("cannot serialize {what} as TOML: {reason}")]
    Unwritable {
        /// A description of the value.
        what: String,
        /// The serializer's error message.
        reason: String,
    },
    /// A value set in code would be lost, because its `Serialize` impl skips or masks it.
    ///
    /// As long as no other layer changes a section, the value from code is used as is. Otherwise:
    ///
    /// | the type | as defaults | in `Patch::of`, if it is the configuration type |
    /// |---|---|---|
    /// | never serializes a field (`skip_serializing`) | rejected, unless another layer sets the field | rejected |
    /// | serializes a mask, such as `[REDACTED]` or `user:***@host` | as above | rejected |
    /// | skips a value (`skip_serializing_if`) | as above, if the field's default differs | rejected, if the field would get a different value |
    /// | holds `None` | stays `None`, regardless of the field's default | changes nothing |
    ///
    /// A custom-serialized string may be a mask if it is empty, starts with a symbol such as `[`,
    /// or contains `*`, `xxx` or `redacted`. To check, an altered copy of each such string is fed
    /// to the type's `Deserialize` impl.
    #[error(
        "`{key}` {origin} would be lost, because its type skips or masks it when \
         serialized; {}",
        not_written_remedy(origin)
    )]
    NotWritten {
        /// The path of the key.
        key: String,
        /// The layer of the defaults or of the [`Patch`](crate::Patch).
        origin: Box<Origin>,
    },
    /// A plugin's custom merge rejected an update.
    #[error("{part} rejected the values {origin}: {reason}")]
    Merge {
        /// `the service`, or the name of the plugin.
        part: String,
        /// The origin of the update.
        origin: Box<Origin>,
        /// The merge function's error message.
        reason: String,
    },
    /// Code that serializes, deserializes, validates or merges a configuration panicked.
    #[error("the code that {task} the configuration of {part} panicked: {message}")]
    Panicked {
        /// `the service`, or the name of the plugin.
        part: String,
        /// The operation that panicked: `writes`, `reads`, `validates` or `merges`.
        task: &'static str,
        /// The panic message.
        message: String,
    },
    /// The configuration has changed since this change was planned. Plan it again.
    #[error("cannot apply the change: the configuration was modified concurrently; retry")]
    Stale,
}

impl ConfigError {
    /// Returns the path of the key that caused the error, if it is a single key.
    pub fn key(&self) -> Option<&str> {
        match self {
            Self::Value { key, .. }
            | Self::Invalid { key, .. }
            | Self::Missing { key, .. }
            | Self::UnknownPlugin { key, .. }
            | Self::Unknown { key, .. }
            | Self::Reserved { key, .. }
            | Self::TooDeep { key, .. }
            | Self::NotWritten { key, .. }
            | Self::Twice { key, .. } => Some(key),
            _ => None,
        }
    }

    /// Returns the origin of the value that caused the error, if there is a single one.
    pub fn origin(&self) -> Option<&Origin> {
        match self {
            Self::Value { origin, .. }
            | Self::Invalid { origin, .. }
            | Self::UnknownPlugin { origin, .. }
            | Self::Unknown { origin, .. }
            | Self::Reserved { origin, .. }
            | Self::Syntax { origin, .. }
            | Self::TooLong { origin }
            | Self::TooDeep { origin, .. }
            | Self::NotWritten { origin, .. }
            | Self::Merge { origin, .. } => Some(origin),
            _ => None,
        }
    }

    /// Returns the layer that caused the error, if it is a single one.
    pub fn layer(&self) -> Option<Layer> {
        match self {
            Self::TooMany { layer } => Some(*layer),
            Self::Read { .. } => Some(Layer::File),
            Self::Prefix { .. } | Self::Variable { .. } | Self::Twice { .. } => {
                Some(Layer::Environment)
            }
            Self::Unwritable { .. } => Some(Layer::Code),
            _ => self.origin().map(Origin::layer),
        }
    }
}

/// Identifies a section: the owner of a part of the configuration.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum SectionId {
    /// The service itself: all top-level keys except `plugins`.
    Service,
    /// The plugin with this name: the table `[plugins.<name>]`.
    Plugin(Arc<str>),
}

impl SectionId {
    /// Returns the section with its name lowercased, as in environment variables, or `None` if that
    /// changes nothing.
    pub(crate) fn lowercased(&self) -> Option<Self> {
        let Self::Plugin(name) = self else { return None };
        let lower = name.to_lowercase();
        (lower != **name).then(|| Self::Plugin(lower.into()))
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

/// Names a key, or the whole configuration if the path is empty.
fn describe_key(key: &str) -> String {
    match key {
        "" => "the configuration".to_owned(),
        key => format!("`{key}`"),
    }
}

fn missing_suffix(reason: &Option<String>) -> String {
    match reason {
        None => ": no layer sets it, and it has no default".to_owned(),
        Some(reason) => format!(": {reason}"),
    }
}

fn hint(suggestion: &Option<String>, what: &str, known: &[String]) -> String {
    /// The maximum number of listed names.
    const MAX_LISTED_NAMES: usize = 20;
    let suggestion =
        suggestion.as_ref().map(|key| format!(", did you mean `{key}`?")).unwrap_or_default();
    let mut list: Vec<String> =
        known.iter().take(MAX_LISTED_NAMES).map(|key| format!("`{key}`")).collect();
    if known.len() > MAX_LISTED_NAMES {
        list.push(format!("{} more", known.len() - MAX_LISTED_NAMES));
    }
    if list.is_empty() { suggestion } else { format!("{suggestion} ({what}: {})", list.join(", ")) }
}

fn not_written_remedy(origin: &Origin) -> &'static str {
    match origin.layer() {
        Layer::Code => "set it in the file or the environment, or make the type serialize it",
        _ => "pass the patch as a TOML string or a table",
    }
}

fn reserved_reason(key: &str, origin: &Origin) -> &'static str {
    match key {
        _ if origin.layer() == Layer::Code => {
            "the key is reserved for the service itself, so no layer could set this field; \
             rename the field, or change its key with `#[serde(rename = \"..\")]`"
        }
        "plugins" => "this table holds the plugin sections, such as `[plugins.rate_limit]`",
        _ => "this setting can only be set in code, where the service or node is built",
    }
}

/// A validation error: a key and a message, for a well-typed configuration with invalid values.
///
/// The resulting [`ConfigError`](crate::ConfigError) also contains the value and its origin.
///
/// ```
/// # mod nebula { pub use nebula_config as config; }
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
    pub(crate) key: String,
    pub(crate) message: String,
}

impl Invalid {
    /// Creates an error for one key, such as `pool.sizes[2]`, relative to the plugin's section.
    ///
    /// The message should be a sentence with no leading capital and no trailing period. It is shown
    /// verbatim, so it must not contain secrets.
    pub fn new(key: impl Into<String>, message: impl Into<String>) -> Self {
        Self { key: key.into(), message: message.into() }
    }

    /// Creates an error that is not specific to one key.
    pub fn whole(message: impl Into<String>) -> Self {
        Self::new("", message)
    }
}
