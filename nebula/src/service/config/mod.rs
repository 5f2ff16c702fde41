//! The configuration of a service and of its plugins.
//!
//! Guarantee: a configuration is typed and validated as a whole before it is applied. Readers see
//! either the old or the new configuration as a whole. An error contains the key, the layer, the
//! value and what was expected.
//!
//! Protocol: each [`SectionDefinition`] (the service, each plugin) defines its type, its defaults
//! and its validation. Each layer is parsed into a [`LayerValues`], whose values contain their
//! origins. The [`ConfigCell`] stores the layers separately ([`layers`]). To plan a change, all
//! layers are merged again and deserialized ([`reader`]); then the change is committed. The plan
//! lists the changed sections, so that only their plugins are notified, and only those that request
//! it are restarted.
//!
//! Limits: 1 MiB for each text, 32 nested keys, 10 000 values for each layer. Integers are those of
//! TOML: from `i64::MIN` to `i64::MAX`.

mod cell;
mod file;
mod logic;
#[cfg(test)]
mod tests;

pub(crate) use cell::ConfigCell;
pub use cell::Watched;
pub(crate) use file::read_layers;
pub(crate) use logic::error::SectionId;
pub use logic::error::{ConfigError, Invalid};
pub(crate) use logic::given::LayerValues;
pub use logic::given::Patch;
pub use logic::location::{Layer, Origin};
pub use logic::section::Schema;
pub(crate) use logic::section::{AnyConfig, SectionDefinition, SectionDefinitions};
pub(crate) use logic::snapshot::ConfigChange;
