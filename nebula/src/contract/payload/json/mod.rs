//! Arguments and replies as JSON, for callers that do not have the Rust types.

#[cfg(feature = "json")]
pub(crate) mod named_args;
#[cfg(feature = "json")]
pub(crate) mod schemas;
#[cfg(feature = "json")]
mod whole_numbers;
