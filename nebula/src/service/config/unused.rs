//! The keys that a configuration does not use.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

use super::key::KeyPath;
use super::layer::Origin;
use super::node::ConfigValue;
use crate::cluster::closest;

/// A key that a configuration does not use, probably because of a typo.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct UnusedKey {
    pub(super) key: String,
    pub(super) origin: Origin,
    close: Option<String>,
}

impl UnusedKey {
    pub(super) fn new<'a>(
        key: &KeyPath<'_>,
        node: &ConfigValue,
        known: impl Iterator<Item = &'a str>,
    ) -> Self {
        let close = match key {
            KeyPath::Field(_, name) => closest(name, known),
            _ => None,
        };
        Self { key: key.to_string(), origin: node.origin.clone(), close }
    }
}

impl fmt::Display for UnusedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "nobody asks for `{}` {}", self.key, self.origin)?;
        match &self.close {
            Some(close) => write!(f, ", did you mean `{close}`?"),
            None => Ok(()),
        }
    }
}
