//! Layered, typed settings of a node, a service and its plugins. `nebula::config` has the rules.
//!
//! Guarantee: a change is deserialized and validated as a whole before any of it applies, and
//! readers see either the old or the new settings. An error names the key, its origin and the cause.
//!
//! Each [layer](sources) is parsed by `toml` into a [tree](tree) whose values know their origins.
//! A [snapshot](snapshot) splits the layers into *sections*, one for the service and one for each
//! plugin, and merges them over the defaults of each section's [schema](schema). The result is
//! [deserialized](read), and rejected if that has [dropped a value](usage). The [cell](cell) holds
//! the current snapshot.

mod cell;
mod error;
mod omissions;
mod read;
mod schema;
mod snapshot;
mod sources;
#[cfg(test)]
mod tests;
mod tree;
mod usage;

pub use cell::Watched;
pub(crate) use cell::{ConfigCell, ConfigPlan};
pub use error::{ConfigError, Invalid};
pub use schema::Schema;
pub(crate) use schema::{AnyConfig, SectionId};
pub(crate) use snapshot::ConfigChange;
pub use sources::Patch;
pub(crate) use sources::Sources;
