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

mod check;
mod definitions;
mod derived;
mod find;
mod infer;
mod probe;
mod serialized;

pub use crate::probe::expected_type::pascal_case;
pub use crate::probe::notes::{Refusal, read_stated};
pub use crate::probe::reader::SampleReader;
pub use crate::probe::sample::TEXT;
pub use definitions::{SchemaDefinitions, any_of};
pub use derived::DeriveFn;
pub use find::{Direction, ReadFn, find, read_value, standalone_schema, takes_null, write_value};
