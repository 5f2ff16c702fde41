//! The keys of the service metadata that only voters use.
//!
//! A key never changes. A new one needs a row in the table of keys in
//! `docs/internals/protocol.md`, which the test binary `docs` compares with this module.

/// The metadata key for the voter id, in hexadecimal.
pub(crate) const ID_METADATA: &str = "voter";
