//! Finds the JSON schema of a type that has only `Serialize` and `Deserialize`. Not a public API: use
//! `nebula::codec::json_schema`.
//!
//! The type reads many small samples from a deserializer that behaves like JSON ([`reader`]). What it
//! asks for, and the errors that it makes, are noted ([`notes`]). The [`explorer`] offers samples at
//! one [`place`] after the other, and so learns [`scalars`], [`collections`] and [`objects`]. At the
//! end the type writes the samples, which must fit the schema ([`check`]).
//!
//! Promise: the steps and the memory for a type are limited, and a panic of the type is caught. A part
//! whose form is not found accepts more values than the type, and its `description` says so.
//!
//! Behind a buffer of serde, types are known only by the words of their errors, such as `struct Order`
//! ([`wanted`]). `nebula/tests/codec/schemas.rs` fails if a release of serde changes them.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod check;
mod collections;
mod definitions;
mod explorer;
mod find;
mod notes;
mod objects;
mod parts;
mod place;
mod reader;
mod sample;
mod scalars;
mod wanted;

pub use definitions::{SchemaDefinitions, any_of};
pub use find::{Direction, ReadFn, find, read_value, standalone_schema, takes_null, write_value};
pub use notes::{Refusal, read_stated};
pub use reader::SampleReader;
pub use sample::TEXT;
pub use wanted::pascal_case;
