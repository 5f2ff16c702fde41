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
mod environment;
mod error;
mod fault;
mod file;
mod given;
mod invalid;
mod key;
mod layer;
mod layers;
mod losses;
mod node;
mod patch;
mod reader;
mod schema;
mod section;
mod shown;
mod state;
#[cfg(test)]
mod tests;
mod text;
mod to_table;
mod unused;
mod watched;
mod written;

pub(crate) use cell::ConfigCell;
pub use error::ConfigError;
pub(crate) use error::SectionId;
pub(crate) use file::read_layers;
pub(crate) use given::LayerValues;
pub use invalid::Invalid;
pub use layer::{Layer, Origin};
pub use patch::Patch;
pub use schema::Schema;
pub(crate) use section::{AnyConfig, SectionDefinition, SectionDefinitions};
pub(crate) use state::ConfigChange;
pub use watched::Watched;
