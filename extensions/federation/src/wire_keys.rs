//! The keys of the service metadata that only bridges use.
//!
//! Each needs a row in the table of keys in `docs/internals/protocol.md`, which the test binary
//! `docs` compares with this module.

/// The metadata key that lists the clusters that may use an export, unless it is for all clusters.
pub(crate) const AUDIENCE_METADATA: &str = "nebula.audience";

/// The metadata key of the bridge's marker service that lists its imports.
pub(crate) const IMPORTS_METADATA: &str = "nebula.imports";
