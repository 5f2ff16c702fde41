//! Sans-I/O core that parses, merges and validates configurations: no files, clocks or tasks.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod deserialize_error;
pub(super) mod error;
pub(super) mod layer_values;
mod layers;
pub(super) mod location;
mod losses;
pub(super) mod parse;
mod probe;
pub(super) mod reader;
pub(super) mod section;
mod serialize;
pub(super) mod snapshot;
mod typed_merge;
pub(super) mod value;
