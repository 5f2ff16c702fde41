//! The configuration of a service and of its plugins. Not a public API: use `nebula::config`.
//!
//! Guarantee: a configuration is typed and validated as a whole before it is applied. Updates are
//! atomic: readers see either the old or the new configuration. An error contains the key, the
//! layer, the value and what was expected.
//!
//! Protocol: each [`SectionDefinition`] (the service, each plugin) defines its type, its defaults
//! and its validation. Each layer is parsed into a [`LayerValues`], whose values contain their
//! origins. The [`ConfigCell`] stores the layers separately (`layers`). To plan a change, all
//! layers are merged again and deserialized (`reader`); then the change is committed. The plan
//! lists the changed sections, so that only their plugins are notified. A notified plugin is
//! restarted only if it requests a restart.
//!
//! Limits: 1 MiB per document, 32 levels of nested keys, 10 000 values per layer. Integers have
//! TOML's range, from `i64::MIN` to `i64::MAX`.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]
#![expect(missing_debug_implementations, reason = "most public types are only for nebula")]

mod cell;
mod file;
mod logic;
#[cfg(test)]
mod tests;

pub use cell::{ConfigCell, Watched};
pub use file::read_layers;
pub use logic::error::{ConfigError, Invalid, SectionId};
pub use logic::layer_values::{LayerValues, Patch};
pub use logic::location::{Layer, Origin};
pub use logic::section::{AnyConfig, Schema, SectionDefinition, SectionDefinitions};
pub use logic::snapshot::ConfigChange;
