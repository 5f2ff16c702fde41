//! Parses the layers above the defaults: a file, environment variables and patches.
//!
//! Limits: 1 MiB per document or variable, 32 levels of nesting, and 10 000 values per layer.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::{fmt, iter};

use nebula_util::text::{Safe, decode, space_hint};
use serde::Deserialize as _;
use serde::de::{DeserializeOwned, IntoDeserializer as _};
use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

use super::error::ConfigError;
use super::read::read;
use super::tree::{Key, Kind, Origin, Setting};

const MAX_TEXT_BYTES: usize = 1 << 20;
const MAX_DEPTH: usize = 32;
const MAX_VALUES: usize = 10_000;

/// The top-level keys that only code can set.
pub(super) const RESERVED_KEYS: [&str; 5] = ["class", "name", "paused", "silent", "version"];

/// A partial override of a configuration: a TOML string or a [`Table`].
///
/// Tables merge by key, and any other value replaces. Plugin sections go under `plugins`.
///
/// ```
/// let patch = nebula::config::Patch::from("decimals = 4\n[plugins.rate_limit]\nper_second = 500");
/// # drop(patch);
/// ```
///
/// `Debug` does not show the values, because they may contain secrets.
#[derive(Clone)]
pub struct Patch(Content);

#[derive(Clone)]
enum Content {
    Text(String),
    Table(Table),
}

impl Patch {
    pub(super) fn parse(self, origin: &Origin) -> Result<Setting, ConfigError> {
        let values = match self.0 {
            Content::Text(text) => Document::new(&text, origin).parse()?,
            Content::Table(table) => Setting::from_value(table.into(), origin),
        };
        check_limits(&values, origin)?;
        Ok(values)
    }
}

impl From<&str> for Patch {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<String> for Patch {
    fn from(text: String) -> Self {
        Self(Content::Text(text))
    }
}

impl From<Table> for Patch {
    fn from(table: Table) -> Self {
        Self(Content::Table(table))
    }
}

impl fmt::Debug for Patch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Patch").finish_non_exhaustive()
    }
}

/// The layers from outside the program. An absent source is an empty layer.
pub(crate) struct Sources {
    pub(super) file: Setting,
    pub(super) environment: Setting,
}

impl Sources {
    /// Reads `file`, and those of the `variables` that have the prefix. Blocks the thread.
    pub(crate) fn read(
        file: Option<&Path>,
        prefix: Option<&str>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let file = file.map(read_file).transpose()?;
        let environment = prefix.map(|prefix| read_environment(prefix, Vec::from_iter(variables)));
        let empty = || Setting::from_value(Table::new().into(), &Origin::new("the code defaults"));
        Ok(Self {
            file: file.unwrap_or_else(empty),
            environment: environment.transpose()?.unwrap_or_else(empty),
        })
    }

    /// Merges the two layers into a type that has its own defaults and denies unknown fields.
    pub(crate) fn deserialize<C: DeserializeOwned>(self) -> Result<C, ConfigError> {
        let Self { file: mut merged, mut environment } = self;
        environment.set_rank(1);
        merged.merge(environment);
        check_reserved(&merged)?;
        read(&merged, &Key::default())
    }
}

pub(super) fn check_reserved(layer: &Setting) -> Result<(), ConfigError> {
    let Some((name, entry)) = layer.entries().find(|(name, _)| RESERVED_KEYS.contains(&&***name))
    else {
        return Ok(());
    };
    let key = Key::default().field(name);
    let message = format!(
        "reserved key {key} {}: this setting can only be set in code, where the service or node is \
         built",
        entry.origin
    );
    Err(ConfigError::at(&key, message))
}

pub(super) fn check_limits(layer: &Setting, origin: &Origin) -> Result<(), ConfigError> {
    let mut level = vec![layer];
    let mut count = 0;
    for _ in 0..=MAX_DEPTH {
        count += level.len();
        let entries = level.iter().flat_map(|setting| setting.entries().map(|(_, entry)| entry));
        level = entries.chain(level.iter().flat_map(|setting| setting.items())).collect();
    }

    let message = match level.first() {
        Some(deep) => {
            format!("a value {} is nested too deeply: the limit is {MAX_DEPTH} levels", deep.origin)
        }
        None if count > MAX_VALUES => {
            format!("too many values {origin}: the limit is {MAX_VALUES}")
        }
        None => return Ok(()),
    };
    Err(ConfigError::new(message))
}

fn check_length(bytes: usize, origin: &Origin) -> Result<(), ConfigError> {
    if bytes > MAX_TEXT_BYTES {
        return Err(ConfigError::new(format!("too much text {origin}: the limit is 1 MiB")));
    }
    Ok(())
}

fn read_file(path: &Path) -> Result<Setting, ConfigError> {
    let origin = Origin::new(&format!("the file `{}`", Safe(&path.to_string_lossy())));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_TEXT_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| ConfigError::unreadable(path, error))?;
    check_length(bytes.len(), &origin)?;

    let text = decode(&bytes).map_err(|error| {
        ConfigError::unreadable(path, io::Error::new(io::ErrorKind::InvalidData, error))
    })?;
    Patch::from(&*text).parse(&origin)
}

/// A TOML document, whose values get their lines as origins.
struct Document<'a> {
    text: &'a str,
    origin: &'a Origin,
    line_starts: Vec<usize>,
}

impl<'a> Document<'a> {
    fn new(text: &'a str, origin: &'a Origin) -> Self {
        let after_newlines = text.match_indices('\n').map(|(offset, _)| offset + 1);
        Self { text, origin, line_starts: iter::once(0).chain(after_newlines).collect() }
    }

    fn parse(&self) -> Result<Setting, ConfigError> {
        check_length(self.text.len(), self.origin)?;
        let table = DeTable::parse(self.text).map_err(|error| self.syntax_error(&error))?;
        self.convert(Spanned::new(0..0, DeValue::Table(table.into_inner())))
    }

    fn convert(&self, value: Spanned<DeValue<'_>>) -> Result<Setting, ConfigError> {
        let span = value.span();
        let kind = match value.into_inner() {
            DeValue::Array(items) => Kind::Array(
                items.into_iter().map(|item| self.convert(item)).collect::<Result<_, _>>()?,
            ),
            DeValue::Table(entries) => {
                let mut table = BTreeMap::new();
                for (name, entry) in entries {
                    table.insert(name.into_inner().into_owned(), self.convert(entry)?);
                }
                Kind::Table(table)
            }
            scalar => {
                let scalar =
                    Value::deserialize(Spanned::new(span.clone(), scalar).into_deserializer());
                // The parser's message would quote the number, which may be a secret.
                Kind::Scalar(scalar.map_err(|_| self.error_at(span.start, "number is too large"))?)
            }
        };
        Ok(Setting::new(kind, &self.origin_at(span.start)))
    }

    fn origin_at(&self, offset: usize) -> Origin {
        let mut origin = self.origin.clone();
        origin.line = Some(self.line_starts.partition_point(|start| *start <= offset));
        origin
    }

    fn syntax_error(&self, error: &toml::de::Error) -> ConfigError {
        let offset = error.span().unwrap_or_default().start;
        self.error_at(offset, &format!("{}{}", error.message(), space_hint(self.text, offset)))
    }

    fn error_at(&self, offset: usize, cause: &str) -> ConfigError {
        let before = self.text.get(..offset).unwrap_or_default();
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        let origin = self.origin_at(offset);
        ConfigError::new(format!("invalid TOML {origin}, column {column}: {cause}"))
    }
}

/// Returns the variables with this prefix as one table.
fn read_environment(
    prefix: &str,
    mut variables: Vec<(OsString, OsString)>,
) -> Result<Setting, ConfigError> {
    let is_word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric());
    if !prefix.split('_').all(is_word) {
        return Err(ConfigError::new(format!(
            "invalid environment variable prefix `{}`: must consist of letters, digits and single \
             `_`, and must not start or end with `_`",
            Safe(prefix)
        )));
    }

    // Sorted, so that the error about two conflicting variables is deterministic.
    variables.sort();
    let origin = Origin::new("the environment");
    let mut merged = Setting::from_value(Table::new().into(), &origin);
    let prefix = format!("{prefix}__");
    for (name, text) in variables {
        let shown = name.to_string_lossy();
        let Some(path) = shown.strip_prefix(&prefix) else { continue };
        let origin = Origin::new(&format!("the environment ({})", Safe(&shown)));
        let (Some(_), Some(text)) = (name.to_str(), text.to_str()) else {
            return Err(ConfigError::new(format!("invalid variable {origin}: must be Unicode")));
        };

        let variable = parse_variable(path, text, &origin)?;
        check_disjoint(&merged, &variable, &Key::default())?;
        merged.merge(variable);
    }
    check_limits(&merged, &origin)?;
    Ok(merged)
}

/// Returns the table of one variable, whose name without the prefix is `path`.
fn parse_variable(path: &str, text: &str, origin: &Origin) -> Result<Setting, ConfigError> {
    check_length(text.len(), origin)?;
    let value = text.parse().unwrap_or_else(|_| Value::from(text));
    let text = (!value.is_str()).then(|| text.into());
    let mut setting = Setting { text, ..Setting::from_value(value, origin) };

    // One level too many suffices for `check_limits` to reject the variable.
    let names = Vec::from_iter(path.split("__").take(MAX_DEPTH + 1));
    for name in names.into_iter().rev() {
        if name.is_empty() {
            let cause = "empty key between two `__` separators, or after the last one";
            return Err(ConfigError::new(format!("invalid variable {origin}: {cause}")));
        }
        setting = Setting::new(Kind::Table([(name.to_lowercase(), setting)].into()), origin);
    }
    Ok(setting)
}

/// Fails if two variables set the same key, because neither takes precedence.
fn check_disjoint(first: &Setting, second: &Setting, key: &Key) -> Result<(), ConfigError> {
    let (Kind::Table(table), Kind::Table(entries)) = (&first.kind, &second.kind) else {
        let message = format!("{key} is set twice: {} and {}", first.origin, second.origin);
        return Err(ConfigError::at(key, message));
    };
    entries.iter().try_for_each(|(name, entry)| match table.get(name) {
        Some(other) => check_disjoint(other, entry, &key.field(name)),
        None => Ok(()),
    })
}
