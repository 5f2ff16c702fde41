//! Labels: pairs of a key and a value that a node adds and withdraws while it runs.
//!
//! They are not part of the node's record, because each change would cost a signature and a copy of
//! the whole record. [`table`] replicates them instead, unsigned.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod message;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use nebula_util::text::{Safe, is_hidden};

/// Maximum number of labels per node, counting each value of a key.
pub(crate) const MAX_LABELS: usize = 1024;
const MAX_KEY_BYTES: usize = 64;
const MAX_VALUE_BYTES: usize = 256;
/// The number of characters that an error quotes.
const MAX_QUOTED_CHARS: usize = 64;

/// A key and a value.
pub(crate) type Pair = (Arc<str>, Arc<str>);

/// The labels of one node at one time. A key can have many values. Cloning only increments a
/// reference count.
///
/// ```
/// # use macula::directory::Labels;
/// let labels = Labels::from_iter([("model", "llama"), ("model", "gemma")]);
/// assert!(labels.contains("model", "llama"));
/// assert_eq!(Vec::from_iter(labels.values("model")), ["gemma", "llama"]);
/// ```
#[derive(Clone, Default, Eq, PartialEq)]
pub struct Labels(Arc<[Pair]>);

impl Labels {
    /// Whether the key has this value.
    pub fn contains(&self, key: &str, value: &str) -> bool {
        self.0.binary_search_by(|pair| (&*pair.0, &*pair.1).cmp(&(key, value))).is_ok()
    }

    /// The values of the key, sorted.
    pub fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        let start = self.0.partition_point(|(other, _)| **other < *key);
        let end = self.0.partition_point(|(other, _)| **other <= *key);
        self.0.get(start..end).unwrap_or_default().iter().map(|(_, value)| &**value)
    }

    /// All pairs of key and value, sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (&**key, &**value))
    }
}

/// For tests of code that reads labels. The limits of a node are not checked.
impl<'a> FromIterator<(&'a str, &'a str)> for Labels {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(pairs: I) -> Self {
        let pairs = std::collections::BTreeSet::from_iter(pairs);
        Self(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// A label cannot be set. The node's labels are unchanged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum LabelError {
    /// The key is invalid. Holds its first 64 characters.
    #[error(
        "invalid label key `{}`: it must be 1 to {MAX_KEY_BYTES} ASCII letters, digits, `_`, `.`, \
         `-` or `/`",
        Safe(.0)
    )]
    InvalidKey(String),
    /// The value is invalid. Holds its first 64 characters.
    #[error(
        "invalid label value `{}`: it must be 1 to {MAX_VALUE_BYTES} bytes, without invisible \
         characters",
        Safe(.0)
    )]
    InvalidValue(String),
    /// The node already has 1,024 other labels.
    #[error(
        "cannot set the label: a node can have at most {MAX_LABELS}; drop the guard of another"
    )]
    TooMany,
    /// The node is hidden or a leaf.
    #[error("cannot set a label on a hidden node or a leaf, because no directory lists it")]
    Hidden,
}

pub(crate) fn check(key: &str, value: &str) -> Result<(), LabelError> {
    let excerpt = |text: &str| text.chars().take(MAX_QUOTED_CHARS).collect();
    let is_in_key = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-/".contains(&byte);

    if !(1..=MAX_KEY_BYTES).contains(&key.len()) || !key.bytes().all(is_in_key) {
        return Err(LabelError::InvalidKey(excerpt(key)));
    }
    if !(1..=MAX_VALUE_BYTES).contains(&value.len()) || value.contains(is_hidden) {
        return Err(LabelError::InvalidValue(excerpt(value)));
    }
    Ok(())
}
