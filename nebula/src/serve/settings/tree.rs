//! A TOML value that knows its origin, and the merge of two such values.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use nebula_util::text::Safe;
use toml::{Table, Value};

/// The maximum number of characters of a key or a string in a message.
const MAX_SHOWN_CHARS: usize = 64;

/// The words that mark a key as secret.
const SECRET_WORDS: [&str; 8] =
    ["auth", "cookie", "credential", "passphrase", "passwd", "password", "secret", "token"];

/// The path of a value, as TOML writes it: `pool.sizes[2]`, `plugins."rate limit"`.
#[derive(Clone, Default)]
pub(super) struct Key(pub(super) String);

impl Key {
    pub(super) fn field(&self, name: &str) -> Self {
        let dot = if self.0.is_empty() { "" } else { "." };
        let name = format!("{name:.MAX_SHOWN_CHARS$}");
        let is_bare = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        if !name.is_empty() && name.chars().all(is_bare) {
            Self(format!("{}{dot}{name}", self.0))
        } else {
            Self(format!("{}{dot}{name:?}", self.0))
        }
    }

    pub(super) fn index(&self, index: usize) -> Self {
        Self(format!("{}[{index}]", self.0))
    }

    fn is_secret(&self) -> bool {
        let path = self.0.to_lowercase().replace(['_', '-', '"'], "");
        path.split(['.', '[']).any(|name| name.ends_with("key"))
            || SECRET_WORDS.iter().any(|word| path.contains(word))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("the configuration") } else { write!(f, "`{}`", self.0) }
    }
}

/// Where a value was set. It displays as "in the file \`users.toml\`, line 3".
#[derive(Clone)]
pub(super) struct Origin {
    source: Arc<str>,
    pub(super) line: Option<usize>,
}

impl Origin {
    pub(super) fn new(source: &str) -> Self {
        Self { source: source.into(), line: None }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "in {}", self.source)?;
        self.line.map_or(Ok(()), |line| write!(f, ", line {line}"))
    }
}

/// A value with its origin. Nested values have their own origins.
#[derive(Clone)]
pub(super) struct Setting {
    pub(super) kind: Kind,
    pub(super) origin: Origin,
    /// Orders the layers: 0 for the defaults, and higher for each later layer or update.
    pub(super) rank: u64,
    /// The rank of the layer that has changed the value. Later layers may have repeated it.
    pub(super) changed_at: u64,
    /// The text of the variable that has set the value. A string field gets `007`, and not `7`.
    pub(super) text: Option<Arc<str>>,
    pub(super) base: Base,
    /// What the configuration type has asked for. Set when a merged section is deserialized.
    pub(super) read_as: OnceLock<ReadAs>,
}

#[derive(Clone)]
pub(super) enum Kind {
    /// Neither an array nor a table.
    Scalar(Value),
    Array(Vec<Setting>),
    Table(BTreeMap<String, Setting>),
    /// A default that is `None`, which TOML cannot express.
    None,
}

/// What lies beneath a table.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Base {
    /// The table is merged into that of the lower layers, if they have one.
    LowerLayers,
    /// The table has replaced another value, so it also replaces the lower layers. That keeps the
    /// merge associative: after `a.b = 1`, `a = 0` and `a.c = 1` there is no `a.b`.
    Nothing,
}

#[derive(Clone, Copy)]
pub(super) enum ReadAs {
    /// A struct with these field names and aliases.
    Struct(&'static [&'static str]),
    /// An externally tagged enum.
    Enum,
    /// The tag of an internally tagged enum.
    Tag,
}

impl Setting {
    pub(super) fn new(kind: Kind, origin: &Origin) -> Self {
        let origin = origin.clone();
        let base = Base::LowerLayers;
        Self { kind, origin, rank: 0, changed_at: 0, text: None, base, read_as: OnceLock::new() }
    }

    pub(super) fn from_value(value: Value, origin: &Origin) -> Self {
        let convert = |value| Self::from_value(value, origin);
        let kind = match value {
            Value::Array(items) => Kind::Array(items.into_iter().map(convert).collect()),
            Value::Table(table) => {
                Kind::Table(table.into_iter().map(|(name, value)| (name, convert(value))).collect())
            }
            scalar => Kind::Scalar(scalar),
        };
        Self::new(kind, origin)
    }

    /// Returns the value without origins, or `None` if TOML has no key for it.
    pub(super) fn to_value(&self) -> Option<Value> {
        match &self.kind {
            Kind::Scalar(value) => Some(value.clone()),
            Kind::Array(items) => {
                Some(Value::Array(items.iter().flat_map(Self::to_value).collect()))
            }
            Kind::Table(_) => Some(Value::Table(self.to_table())),
            Kind::None => None,
        }
    }

    pub(super) fn to_table(&self) -> Table {
        self.entries().filter_map(|(name, entry)| Some((name.clone(), entry.to_value()?))).collect()
    }

    /// The entries of a table. An enum has only the variant of the latest layer that names one.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&String, &Self)> {
        let table = if let Kind::Table(table) = &self.kind { Some(table) } else { None };
        let entries = table.into_iter().flatten();
        let min_rank = match self.read_as.get() {
            Some(ReadAs::Enum) => entries.clone().map(|(_, entry)| entry.rank).max(),
            _ => None,
        };
        entries.filter(move |(_, entry)| Some(entry.rank) >= min_rank)
    }

    pub(super) fn items(&self) -> &[Self] {
        if let Kind::Array(items) = &self.kind { items } else { &[] }
    }

    /// Returns the entry of a table by its name, or the item of an array by its index.
    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        match &self.kind {
            Kind::Table(table) => table.get(name).filter(|entry| entry.is_present()),
            _ => self.items().get(name.parse::<usize>().ok()?),
        }
    }

    pub(super) fn is_present(&self) -> bool {
        !matches!(self.kind, Kind::None)
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        if let Kind::Scalar(value) = &self.kind { value.as_str() } else { None }
    }

    pub(super) fn set_rank(&mut self, rank: u64) {
        self.rank = rank;
        self.changed_at = rank;
        match &mut self.kind {
            Kind::Array(items) => items.iter_mut().for_each(|item| item.set_rank(rank)),
            Kind::Table(table) => table.values_mut().for_each(|entry| entry.set_rank(rank)),
            _ => {}
        }
    }

    /// Merges a later layer into this one: tables merge by key, and any other value replaces.
    pub(super) fn merge(&mut self, later: Self) {
        match (&mut self.kind, later) {
            (Kind::Table(table), Self { kind: Kind::Table(entries), origin, rank, base, .. })
                if base != Base::Nothing =>
            {
                for (name, entry) in entries {
                    match table.get_mut(&name) {
                        Some(lower) => lower.merge(entry),
                        None => drop(table.insert(name, entry)),
                    }
                }
                self.origin = origin;
                self.rank = rank;
                self.text = None;
            }
            (Kind::Scalar(Value::String(text)), later)
                if later.base != Base::Nothing && later.as_str() == Some(text) =>
            {
                *self = Self { changed_at: self.changed_at, base: self.base, ..later };
            }
            (_, later) => *self = Self { base: Base::Nothing, ..later },
        }
    }

    /// Whether messages must not show this value, which is at `key`.
    pub(super) fn is_secret(&self, key: &Key) -> bool {
        let url = self.as_str().and_then(|text| text.split_once("://"));
        key.is_secret() || url.is_some_and(|(_, rest)| rest.contains('@'))
    }

    /// Describes the value at `key` for a message.
    pub(super) fn describe(&self, key: &Key) -> String {
        match &self.kind {
            Kind::Array(items) => format!("an array of length {}", items.len()),
            Kind::Table(_) => "a table".to_owned(),
            Kind::None => "no value".to_owned(),
            Kind::Scalar(value) if self.is_secret(key) => format!("a hidden {}", value.type_str()),
            Kind::Scalar(Value::String(text)) => {
                let shown = format!("{text:.MAX_SHOWN_CHARS$}");
                let ellipsis = if shown.len() < text.len() { "…" } else { "" };
                format!("\"{}{ellipsis}\"", Safe(&shown))
            }
            Kind::Scalar(Value::Integer(number)) => number.to_string(),
            Kind::Scalar(Value::Float(number)) => format!("{number:?}"),
            Kind::Scalar(Value::Boolean(boolean)) => boolean.to_string(),
            Kind::Scalar(value) => format!("a {}", value.type_str()),
        }
    }
}
