//! Arguments and replies as JSON, for callers that do not have the Rust types.

pub(crate) mod named_args;
pub(crate) mod schemas;
mod unknown_fields;
mod whole_numbers;
