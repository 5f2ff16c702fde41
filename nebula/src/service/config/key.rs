//! Contains the path of keys that leads to a value.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

/// The maximum number of characters of a key that are shown.
const MAX_SHOWN_KEY: usize = 64;

/// A path of keys. It is a linked list on the stack of the functions that traverse the
/// configuration.
///
/// `Display` writes it as TOML does: `pool.sizes[2]`, `plugins."rate limit"`.
#[derive(Clone, Copy)]
pub(super) enum KeyPath<'a> {
    Top,
    Field(&'a KeyPath<'a>, &'a str),
    Index(&'a KeyPath<'a>, usize),
}

/// One part of a path that is stored.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum KeyStep {
    Field(String),
    Index(usize),
}

impl KeyPath<'_> {
    pub(super) fn steps(&self) -> Vec<KeyStep> {
        let (parent, step) = match *self {
            Self::Top => return Vec::new(),
            Self::Field(parent, name) => (parent, KeyStep::Field(name.to_owned())),
            Self::Index(parent, index) => (parent, KeyStep::Index(index)),
        };
        let mut steps = parent.steps();
        steps.push(step);
        steps
    }

    /// Returns the number of keys and indices in this path.
    pub(super) fn depth(&self) -> usize {
        match self {
            Self::Top => 0,
            Self::Field(parent, _) | Self::Index(parent, _) => parent.depth() + 1,
        }
    }

    /// Returns this path with more steps, as text.
    pub(super) fn join(&self, steps: &[KeyStep]) -> String {
        match steps {
            [] => self.to_string(),
            [KeyStep::Field(name), rest @ ..] => self.field(name).join(rest),
            [KeyStep::Index(index), rest @ ..] => self.index(*index).join(rest),
        }
    }

    pub(super) fn field<'a>(&'a self, name: &'a str) -> KeyPath<'a> {
        KeyPath::Field(self, name)
    }

    pub(super) fn index(&self, index: usize) -> KeyPath<'_> {
        KeyPath::Index(self, index)
    }

    /// Returns whether the value at this path is hidden in messages.
    ///
    /// This is the case if a key in the path, without `_` and `-`, ends in `key` or contains one of
    /// the words in [`HIDDEN`].
    pub(super) fn is_secret(&self) -> bool {
        match self {
            Self::Top => false,
            Self::Index(parent, _) => parent.is_secret(),
            Self::Field(parent, name) => sounds_secret(name) || parent.is_secret(),
        }
    }
}

/// Like [`KeyPath::is_secret`], for a path in text form.
pub(super) fn is_secret_path(path: &str) -> bool {
    path.split(['.', '[']).any(sounds_secret)
}

/// The words that mark a key as secret.
const HIDDEN: [&str; 8] =
    ["auth", "cookie", "credential", "passphrase", "passwd", "password", "secret", "token"];

fn sounds_secret(name: &str) -> bool {
    let name: String =
        name.chars().filter(|c| !matches!(c, '_' | '-')).flat_map(char::to_lowercase).collect();
    name.ends_with("key") || HIDDEN.iter().any(|word| name.contains(word))
}

impl fmt::Display for KeyPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Top => Ok(()),
            Self::Index(parent, index) => write!(f, "{parent}[{index}]"),
            Self::Field(parent, name) => {
                if !matches!(parent, KeyPath::Top) {
                    write!(f, "{parent}.")?;
                }
                let bare = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
                if !name.is_empty() && name.chars().all(bare) {
                    write!(f, "{name:.MAX_SHOWN_KEY$}")
                } else {
                    write!(f, "{:?}", name.chars().take(MAX_SHOWN_KEY).collect::<String>())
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
        let pool = KeyPath::Top.field("pool");
        assert_eq!(pool.field("sizes").index(2).field("max").to_string(), "pool.sizes[2].max");
        assert_eq!(pool.field("rate limit").to_string(), r#"pool."rate limit""#);
        assert_eq!(pool.field("").to_string(), r#"pool."""#);
        assert_eq!(pool.field("a\u{1b}[2J").to_string(), r#"pool."a\u{1b}[2J""#);
        assert_eq!(KeyPath::Top.field(&"x".repeat(1000)).to_string(), "x".repeat(64));
    }

    #[test]
    fn secret_keys_are_detected_by_name() {
        for secret in
            ["password", "DB_PASSWORD", "api_key", "apiKey", "key", "private-key", "authToken"]
        {
            assert!(KeyPath::Top.field(secret).is_secret(), "{secret}");
            assert!(KeyPath::Top.field(secret).field("x").index(1).is_secret(), "{secret}");
        }
        for open in ["per_second", "keys_per_page", "pass_count", "name", ""] {
            assert!(!KeyPath::Top.field(open).is_secret(), "{open}");
        }
    }
}
