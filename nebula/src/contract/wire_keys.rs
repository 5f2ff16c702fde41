//! The keys of all headers and service metadata that this crate sends or reads, except those of
//! `macula`.
//!
//! Each key needs a row in the table of keys in `docs/internals/protocol.md`, which the test binary
//! `docs` compares with this module.

// Encodings

/// The header that names the encoding of a body.
pub(crate) const CODEC_HEADER: &str = "nebula-codec";

/// The header that marks a JSON call whose caller expects a stream.
pub(crate) const STREAM_HEADER: &str = "nebula-stream";

/// The header that marks a JSON call whose result leaves the cluster.
pub(crate) const ERRORS_HEADER: &str = "nebula-errors";

// Calls

/// The header of a request that asks about a method instead of running it. Its value names a
/// [`Reflection`](crate::contract::payload::reflection::Reflection).
pub(crate) const REFLECT_HEADER: &str = "nebula-reflect";

/// The header with the parent span of a call.
pub const TRACEPARENT_HEADER: &str = "traceparent";

/// The header with the vendor data of a trace, which accompanies [`TRACEPARENT_HEADER`].
pub const TRACESTATE_HEADER: &str = "tracestate";

/// In a request, asks for the run time of the method and for [`LOAD_HEADER`]. In the reply, carries
/// that time in microseconds.
pub(crate) const RUN_TIME_HEADER: &str = "nebula-run-time";

/// The reply header with the number of running and queued calls, followed by `!` if the method is
/// congested.
pub(crate) const LOAD_HEADER: &str = "nebula-load";

/// Asks the server to keep an upload's deadline until the first item. Without it, the server lifts
/// the deadline when the handler waits, because the caller's idle timeout limits that wait.
pub(crate) const KEEP_DEADLINE_HEADER: &str = "nebula-keep-deadline";

/// The header of a nested call that has its handler's deadline instead of the default timeout, and
/// so all its extensions in advance.
pub(crate) const INHERITED_DEADLINE_HEADER: &str = "nebula-inherited-deadline";

/// The header with the method's own timeout and extensions, in a cast with backpressure.
pub(crate) const CAST_HEADER: &str = "nebula-cast";

/// In a call to all providers of a service that resynchronizes, the digest of those that the caller
/// knows. In a reply, the providers that the target knows, if they differ.
pub(crate) const PROVIDERS_HEADER: &str = "nebula-providers";

/// The header that marks a [stored call](crate::call::StoredCall).
pub(crate) const STORED_HEADER: &str = "nebula-stored";

/// In a request, the header with the id and the attempt of a background job. In the reply, the
/// handler's decision to discard or snooze the job.
pub const JOB_HEADER: &str = "nebula-job";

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

/// The header with hashes of the actors that are waiting for this call.
pub const TURNS_HEADER: &str = "nebula-turns";

/// The metadata key that marks a keyed service as exclusive. Callers use it when they assign actor
/// keys to nodes.
pub(crate) const EXCLUSIVE_METADATA: &str = "nebula-exclusive";

// Locks and shared state

/// The header with which a hidden node, which no directory lists, tells the voters its name when it
/// opens a session.
#[cfg(feature = "locks")]
pub const NAME_HEADER: &str = "nebula-hidden-name";

/// Marks the request for the lock of a singleton, whose standbys do not offer the service yet.
#[cfg(feature = "locks")]
pub const SINGLETON_HEADER: &str = "nebula-singleton";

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

/// The header with the time that an event has waited on its publisher, in milliseconds.
pub(crate) const QUEUED_HEADER: &str = "nebula-queued";

/// The header in which a worker receives the id and the name of the leaf that published an event.
pub(crate) const LEAF_HEADER: &str = "nebula-leaf";

/// The header in which a worker receives the cluster from which an event was imported.
pub(crate) const CLUSTER_HEADER: &str = "nebula-cluster";

/// The header in which a worker receives the run and the sequence number of an imported event, in
/// decimal and separated by a comma.
pub(crate) const ORIGIN_HEADER: &str = "nebula-origin";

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

/// The header with the caller's version requirement, by which bridges choose a node.
pub const VERSION_HEADER: &str = "nebula-version";

/// The header with the comma-separated hexadecimal types keys of the nodes that may get a call that
/// is encoded with field names.
pub(crate) const READABLE_TYPES_HEADER: &str = "nebula-reads";

/// Header that lists the clusters that a call has been forwarded from, in order and
/// comma-separated. Nested calls made by a handler inherit it.
pub const VIA_HEADER: &str = "nebula-via";

/// The header with a hash of the method of each cast that has started a new [`VIA_HEADER`] list.
pub(crate) const CASTS_HEADER: &str = "nebula-casts";

/// The header with the `CallHints` of a call to a bridge.
pub(crate) const HINTS_HEADER: &str = "nebula-bridge";
