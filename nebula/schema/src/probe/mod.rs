//! Feeds samples to a type's `Deserialize` impl, and records how it reacts.

mod buffer;
pub(crate) mod expected_type;
pub(crate) mod notes;
mod parts;
pub(crate) mod position;
pub(crate) mod reader;
pub(crate) mod sample;
