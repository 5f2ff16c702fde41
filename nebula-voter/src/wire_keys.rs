//! The keys of the service metadata that only voters use.
//!
//! A released key never changes. A new one needs a row in the table of keys in
//! `docs/internals/protocol.md`, which the test binary `docs` compares with this module.

/// The metadata key for the voter id, in hexadecimal.
pub(crate) const ID_METADATA: &str = "voter";

/// The metadata key that is present if the voter supports the commands added after 0.1.0-beta.
pub(crate) const COMMANDS_METADATA: &str = "commands";
