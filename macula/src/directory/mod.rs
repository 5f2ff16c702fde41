//! Replicated directory of all nodes, with their services, addresses and tags. Every node holds a
//! full replica and reads it locally.
//!
//! # Guarantee
//! Each node owns and signs one record, which no other node can change. Every node has a replica of
//! all records. The replicas of mutually reachable nodes converge despite lost, duplicated or
//! reordered messages, and after a partition heals. A lookup reads the local replica, so its result
//! may be slightly stale, but is never forged by another node.
//!
//! Records are signed because they rarely change, and a forged one would misroute calls. Load
//! reports are not, because they change every second and affect only load balancing.
//!
//! # Protocol
//! - **On joining**, a node exchanges digests with its seed over one stream, then the records that
//!   either side lacks: a full sync in one round trip.
//! - **On a change**, the owner increments its version, signs the record and pushes it to its
//!   connected peers. A hint of the new version is piggybacked on membership packets. A node
//!   without that version pulls the record from the owner or from the peer that forwarded the hint.
//! - **Anti-entropy**: once a second, each node sends an eight-byte summary of its replica to the
//!   next of its peers. If the summaries differ, the two exchange digests, then the differing
//!   records. Digest size is proportional to cluster size. While records are changing, most
//!   summaries differ and hints are in flight, so large clusters compare less often.
//! - **On leaving**, the owner publishes a final record with no services and the status "draining".
//!   The services of a non-member are not used, and its record is removed after 30 s. A tombstone
//!   then rejects late copies for 10 min. A newer record is accepted immediately, as is the old
//!   record of a node that becomes a member again.
//! - **Facts**, such as machine load, do not change the record. They are gossiped separately as
//!   small, unsigned, opaque blobs, and expire after a minute.
//! - **[Labels]** do not change the record either. They are unsigned, and replicated as deltas.
//!
//! # Limits
//! A record is at most 64 KiB long, and the other constants here limit its fields. A
//! directory holds at most 16 384 nodes and rejects any more. A fact is at most 192 bytes. If a
//! node signs two different records with the same version, replicas may diverge, but only for that
//! node. Members that forward a fact can tamper with it.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod encoding;
pub(crate) mod facts;
pub(crate) mod labels;
pub(crate) mod record;
pub(crate) mod replica;
pub mod standing;
mod view;

pub use encoding::Metadata;
pub use labels::{LabelError, Labels};
pub(crate) use record::MAX_RECORD_BYTES;
pub use record::{
    MAX_METADATA, MAX_METADATA_KEY_BYTES, MAX_METADATA_VALUE_BYTES, MAX_METHODS, MAX_NAME_BYTES,
    MAX_NODE_NAME_BYTES, MAX_SERVICES, MAX_TAG_BYTES, MAX_TAGS, MAX_VERSION_BYTES, MethodRecord,
    NodeRecord, NodeStatus, OptionalFields, RecordError, ServiceRecord,
};
pub use view::{Changes, NodeView, Provider, View};
