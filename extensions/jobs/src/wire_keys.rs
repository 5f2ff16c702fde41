//! The keys of the service metadata that only job runners announce.
//!
//! A new key needs a row in the table of keys in `docs/internals/protocol.md`, which the test binary
//! `docs` compares with this module.

/// The metadata key of the admin service whose value identifies the table.
pub(crate) const TABLE_ID_METADATA: &str = "table";
