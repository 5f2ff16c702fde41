//! The keys of the headers and service metadata that only bridges use.
//!
//! A released key never changes. A new one needs a row in the table of keys in
//! `docs/internals/protocol.md`, which the test binary `docs` compares with this module.

/// The header by which a reader accepts keys that are annotated with their CBOR form.
pub(crate) const ANNOTATED_KEYS_HEADER: &str = "nebula-annotated-keys";

/// The metadata key that lists the clusters that may use an export, unless it is for all clusters.
pub(crate) const AUDIENCE_METADATA: &str = "nebula.audience";

/// The metadata key of the bridge's marker service that lists its imports.
pub(crate) const IMPORTS_METADATA: &str = "nebula.imports";

/// The metadata key by which an event feed or an importer says that it stores the positions of queue
/// groups.
pub(crate) const GROUPS_METADATA: &str = "groups";
