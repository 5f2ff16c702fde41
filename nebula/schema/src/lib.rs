//! Infers the JSON schema of a type from its `Serialize` and `Deserialize` impls alone. Not a
//! public API: use `nebula::codec::json_schema`.
//!
//! A derive macro would be needed on every type, including those of other crates, whereas
//! `Deserialize` already defines what is accepted. The cost is one more monomorphization.
//!
//! The type deserializes many small samples from a JSON-like deserializer (`reader`), which traces
//! its `deserialize_*` calls and errors (`notes`). The `explorer` offers samples at each `position`
//! in turn, and so infers `scalars`, `strings`, `collections` and `objects`. Finally, the type
//! serializes the samples. The output may add fields (`serialized`), and must match the schema
//! (`check`). A schema from a derive macro replaces the inferred one (`derived`).
//!
//! Guarantee: steps and memory per type are bounded, and panics in the type's code are caught. A
//! subschema that cannot be inferred (a gap) accepts more values than the type does, and its
//! `description` says so.
//!
//! Where serde buffers its input, types can be identified only by the wording of their errors, such
//! as `struct Order` (`expected_type`). `nebula/tests/codec/schemas.rs` fails if a serde release
//! changes that wording.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod buffer;
mod check;
mod collections;
mod definitions;
mod derived;
mod expected_type;
mod explorer;
mod find;
mod notes;
mod objects;
mod parts;
mod position;
mod reader;
mod sample;
mod scalars;
mod serialized;
mod strings;

pub use definitions::{SchemaDefinitions, any_of};
pub use derived::DeriveFn;
pub use expected_type::pascal_case;
pub use find::{Direction, ReadFn, find, read_value, standalone_schema, takes_null, write_value};
pub use notes::{Refusal, read_stated};
pub use reader::SampleReader;
pub use sample::TEXT;
