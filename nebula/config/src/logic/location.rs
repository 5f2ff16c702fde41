//! The location of a value: its layer, its origin within that layer, and its key path.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use nebula_util::text::Safe;

/// The maximum nesting depth of tables and arrays.
pub(crate) const MAX_DEPTH: usize = 32;

/// The maximum number of values in one layer, including tables and the elements of arrays.
pub(crate) const MAX_VALUES: usize = 10_000;

/// One of the five configuration sources, in order of precedence: later layers override earlier
/// ones.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Layer {
    /// The defaults that the service or plugin defines in code.
    Code,
    /// A TOML file.
    File,
    /// The process's environment variables.
    Environment,
    /// The values supplied when this instance was started.
    Start,
    /// Runtime updates.
    Runtime,
}

/// The origin of a value: its layer, and the line or the variable if there is one.
///
/// `Display` begins with `in`: "in the file \`users.toml\`, line 3".
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Origin {
    layer: Layer,
    position: PositionInLayer,
}

#[derive(Clone, Debug, Eq, PartialEq)]
enum PositionInLayer {
    Unspecified,
    File { path: Arc<Path>, line: usize },
    Line(usize),
    Variable(Arc<OsStr>),
}

impl Origin {
    /// Returns the layer.
    pub fn layer(&self) -> Layer {
        self.layer
    }

    /// Returns the file, for [`Layer::File`].
    pub fn file(&self) -> Option<&Path> {
        match &self.position {
            PositionInLayer::File { path, .. } => Some(path),
            _ => None,
        }
    }

    /// Returns the 1-based line number in the file or TOML string.
    pub fn line(&self) -> Option<usize> {
        match self.position {
            PositionInLayer::File { line, .. } | PositionInLayer::Line(line) => Some(line),
            _ => None,
        }
    }

    /// Returns the name of the variable, for [`Layer::Environment`].
    pub fn variable(&self) -> Option<&OsStr> {
        match &self.position {
            PositionInLayer::Variable(name) => Some(name),
            _ => None,
        }
    }

    /// Describes the file, the variable or else the layer, without a line.
    pub(crate) fn source(&self) -> String {
        match &self.position {
            PositionInLayer::File { path, .. } => {
                format!("the file `{}`", Safe(&path.to_string_lossy()))
            }
            PositionInLayer::Variable(name) => {
                format!("the variable `{}`", Safe(&name.to_string_lossy()))
            }
            PositionInLayer::Unspecified | PositionInLayer::Line(_) => self.layer.to_string(),
        }
    }

    /// Creates the origin of a whole layer.
    pub(crate) fn in_layer(layer: Layer) -> Self {
        Self { layer, position: PositionInLayer::Unspecified }
    }

    pub(crate) fn in_file(path: &Arc<Path>, line: usize) -> Self {
        Self { layer: Layer::File, position: PositionInLayer::File { path: path.clone(), line } }
    }

    /// Creates the origin of a line in a TOML string from code.
    pub(crate) fn in_text(layer: Layer, line: usize) -> Self {
        Self { layer, position: PositionInLayer::Line(line) }
    }

    pub(crate) fn in_variable(name: &OsStr) -> Self {
        Self { layer: Layer::Environment, position: PositionInLayer::Variable(name.into()) }
    }
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Code => "the code defaults",
            Self::File => "the file",
            Self::Environment => "the environment",
            Self::Start => "the startup values",
            Self::Runtime => "a runtime update",
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.position {
            PositionInLayer::Unspecified => write!(f, "in {}", self.layer),
            PositionInLayer::File { line, .. } => write!(f, "in {}, line {line}", self.source()),
            PositionInLayer::Line(line) => write!(f, "in {}, line {line}", self.layer),
            PositionInLayer::Variable(name) => {
                write!(f, "in {} ({})", self.layer, Safe(&name.to_string_lossy()))
            }
        }
    }
}

/// The maximum number of characters of a key that are shown.
const MAX_SHOWN_KEY_CHARS: usize = 64;

/// A key path, stored as a linked list on the stack of the functions that traverse the
/// configuration.
///
/// `Display` writes it as TOML does: `pool.sizes[2]`, `plugins."rate limit"`.
#[derive(Clone, Copy)]
pub(crate) enum KeyPath<'a> {
    Root,
    Field(&'a KeyPath<'a>, &'a str),
    Index(&'a KeyPath<'a>, usize),
}

/// One segment of an owned key path.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum KeySegment {
    Field(String),
    Index(usize),
}

impl KeyPath<'_> {
    pub(crate) fn segments(&self) -> Vec<KeySegment> {
        let (parent, segment) = match *self {
            Self::Root => return Vec::new(),
            Self::Field(parent, name) => (parent, KeySegment::Field(name.to_owned())),
            Self::Index(parent, index) => (parent, KeySegment::Index(index)),
        };
        let mut segments = parent.segments();
        segments.push(segment);
        segments
    }

    /// Returns the number of keys and indices in this path.
    pub(crate) fn depth(&self) -> usize {
        match self {
            Self::Root => 0,
            Self::Field(parent, _) | Self::Index(parent, _) => parent.depth() + 1,
        }
    }

    /// Formats this path with `segments` appended.
    pub(crate) fn join(&self, segments: &[KeySegment]) -> String {
        match segments {
            [] => self.to_string(),
            [KeySegment::Field(name), rest @ ..] => self.field(name).join(rest),
            [KeySegment::Index(index), rest @ ..] => self.index(*index).join(rest),
        }
    }

    pub(crate) fn field<'a>(&'a self, name: &'a str) -> KeyPath<'a> {
        KeyPath::Field(self, name)
    }

    pub(crate) fn index(&self, index: usize) -> KeyPath<'_> {
        KeyPath::Index(self, index)
    }

    /// Returns whether the value at this path is redacted in messages.
    ///
    /// This is the case if a key in the path, without `_` and `-`, ends in `key` or contains one of
    /// the words in [`SECRET_WORDS`].
    pub(crate) fn is_secret(&self) -> bool {
        match self {
            Self::Root => false,
            Self::Index(parent, _) => parent.is_secret(),
            Self::Field(parent, name) => looks_secret(name) || parent.is_secret(),
        }
    }
}

/// Like [`KeyPath::is_secret`], for a path in text form.
pub(crate) fn is_secret_path(path: &str) -> bool {
    path.split(['.', '[']).any(looks_secret)
}

/// The words that mark a key as secret.
const SECRET_WORDS: [&str; 8] =
    ["auth", "cookie", "credential", "passphrase", "passwd", "password", "secret", "token"];

fn looks_secret(name: &str) -> bool {
    let name: String =
        name.chars().filter(|c| !matches!(c, '_' | '-')).flat_map(char::to_lowercase).collect();
    name.ends_with("key") || SECRET_WORDS.iter().any(|word| name.contains(word))
}

impl fmt::Display for KeyPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Index(parent, index) => write!(f, "{parent}[{index}]"),
            Self::Field(parent, name) => {
                if !matches!(parent, KeyPath::Root) {
                    write!(f, "{parent}.")?;
                }
                let bare = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
                if !name.is_empty() && name.chars().all(bare) {
                    write!(f, "{name:.MAX_SHOWN_KEY_CHARS$}")
                } else {
                    write!(f, "{:?}", name.chars().take(MAX_SHOWN_KEY_CHARS).collect::<String>())
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_displays_as_in_toml() {
        let pool = KeyPath::Root.field("pool");
        assert_eq!(pool.field("sizes").index(2).field("max").to_string(), "pool.sizes[2].max");
        assert_eq!(pool.field("rate limit").to_string(), r#"pool."rate limit""#);
        assert_eq!(pool.field("").to_string(), r#"pool."""#);
        assert_eq!(pool.field("a\u{1b}[2J").to_string(), r#"pool."a\u{1b}[2J""#);
        assert_eq!(KeyPath::Root.field(&"x".repeat(1000)).to_string(), "x".repeat(64));
    }

    #[test]
    fn secret_keys_are_detected_by_name() {
        for secret in
            ["password", "DB_PASSWORD", "api_key", "apiKey", "key", "private-key", "authToken"]
        {
            assert!(KeyPath::Root.field(secret).is_secret(), "{secret}");
            assert!(KeyPath::Root.field(secret).field("x").index(1).is_secret(), "{secret}");
        }
        for open in ["per_second", "keys_per_page", "pass_count", "name", ""] {
            assert!(!KeyPath::Root.field(open).is_secret(), "{open}");
        }
    }
}
