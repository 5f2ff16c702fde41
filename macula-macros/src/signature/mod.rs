//! Reads the signature of an `#[api]` method: what it declares, and what is sent for that.
//!
//! Each argument and reply has three types. The *declared* one is in the trait. The *sent* one is
//! owned and `'static`, for generated code. Its *spelling* is how a user would write it, and makes
//! up the signature key, so `&str` and `String` have the same key.

pub(crate) mod arguments;
mod borrowed;
pub(crate) mod concrete;
pub(crate) mod reply;
mod sendable;
pub(crate) mod streams;
pub(crate) mod walk;
