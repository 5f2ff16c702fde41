//! The keys of all headers and service metadata that this crate sends or reads, except those of
//! `macula`. Only what applications set or read is a header: other control data is in
//! [`fields`](super::fields).
//!
//! Each key needs a row in the table of keys in `docs/internals/protocol.md`, which the test binary
//! `docs` compares with this module.

// Calls

/// The header with the parent span of a call.
pub const TRACEPARENT_HEADER: &str = "traceparent";

/// The header with the vendor data of a trace, which accompanies [`TRACEPARENT_HEADER`].
pub const TRACESTATE_HEADER: &str = "tracestate";

/// The metadata key for the module path of a service's trait.
pub(crate) const MODULE_METADATA: &str = "nebula.module";

// Actors

/// The header with the actor key of a call to a [keyed](crate::keyed) service.
///
/// Any call with this header, even an untyped one, is routed to the node that owns the key. The
/// call leaves its cluster only if it names another cluster, as in `Cart@hq`.
pub const KEY_HEADER: &str = "nebula-key";

/// The maximum length of an actor key, in bytes.
pub const MAX_KEY_BYTES: usize = 256;

// Shared state

/// The metadata key for the run id of a node with shared state, in hexadecimal.
pub(crate) const RUN_METADATA: &str = "run";

// Subscribers and feeds

/// The metadata key under which a receiving service advertises the type key of its events.
pub(crate) const TYPE_KEY_METADATA: &str = "types";

/// The metadata key for the type of the event keys.
pub(crate) const KEY_TYPE_METADATA: &str = "key";

/// The metadata key by which a subscribing node asks for annotated keys.
pub(crate) const ANNOTATED_KEYS_METADATA: &str = "annotated_keys";

/// The metadata key by which a subscriber or a worker accepts the events of leaves.
pub(crate) const FROM_LEAVES_METADATA: &str = "leaves";

/// The metadata key for the random id of a feed, which its batches carry as their type key.
pub(crate) const FEED_ID_METADATA: &str = "id";

// Workers

/// The metadata key for a worker's concurrency.
pub(crate) const CONCURRENCY_METADATA: &str = "concurrency";

/// The metadata key by which a worker allows redelivery to a publisher that lacks the event type.
pub(crate) const IDEMPOTENT_METADATA: &str = "idempotent";

// Bridges

/// Metadata key of a bridged service. The value is a comma-separated list of the clusters that
/// serve it. For [`BRIDGE_METHOD`](crate::extend::bridging::BRIDGE_METHOD), it is the bridge's local cluster.
pub const CLUSTERS_METADATA: &str = "nebula.clusters";

/// Metadata key of a bridged service whose instances have different versions. The value is a
/// comma-separated list of these versions.
pub const VERSIONS_METADATA: &str = "nebula.versions";

/// Metadata key of a service offered for [any cluster](crate::extend::bridging::any_cluster). The value is
/// the number of clusters that the bridge knows to export it, including those that are unreachable
/// now.
pub const KNOWN_CLUSTERS_METADATA: &str = "nebula.known";

/// Header that lists the clusters that a call has been forwarded from, in order and
/// comma-separated. Nested calls made by a handler inherit it.
pub const VIA_HEADER: &str = "nebula-via";
