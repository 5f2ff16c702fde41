//! Parses the signature of an `#[api]` method into its declared types and its wire types.
//!
//! Each argument and reply has three types. The *declared* type is the one in the trait. The *wire*
//! type is owned and `'static`, for generated code. The *canonical* type is the wire type as a user
//! would write it, and determines the signature key, so `&str` and `String` have the same key.

pub(crate) mod arguments;
mod borrowed;
pub(crate) mod concrete;
pub(crate) mod reply;
mod sendable;
pub(crate) mod streams;
pub(crate) mod walk;
