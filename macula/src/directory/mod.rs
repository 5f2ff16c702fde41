//! Replicates a directory of all nodes: their services, addresses and tags. Every node has a
//! complete copy and reads it locally.
//!
//! # Promise
//! Each node owns one record, signs it, and is the only one that can change it. Every node has a
//! replica of all records. The replicas of nodes that can reach each other become equal, whatever
//! messages were lost, repeated or reordered, and also after a partition heals. A lookup reads the
//! local replica. Its result may be slightly out of date, but never forged by another node.
//!
//! # Protocol
//! - **On joining**, a node exchanges digests with its seed over one stream, and then the records
//!   that either lacks: the full directory in one round trip.
//! - **On a change**, the owner increases its version, signs the record and sends it to the
//!   connected peers. A hint of the new version is attached to membership packets. A node without
//!   that version pulls the record from the owner or from the peer that forwarded the hint.
//! - **Repair**: once a second each node sends the summary of its replica, eight bytes, to the next
//!   of its peers. If the summary of the peer differs, they exchange digests, and then the records
//!   that differ. The length of a digest is proportional to the size of the cluster. While records
//!   change, most summaries differ and hints are in transit, so large clusters compare less often.
//! - **On leaving**, the owner publishes a last record without services and with the status
//!   "draining". The services of a node that is not a member are not used, and its record is
//!   removed after 30 s. A tombstone then refuses late copies for 10 min. A newer record is
//!   accepted at once, and so is the old one of a node that becomes a member again.
//! - **Facts**, such as the load of a machine, do not change the record. They are sent as small
//!   opaque blobs in a separate gossip, without a signature, and expire after a minute.
//!
//! # Limits
//! A record has at most [`MAX_RECORD_BYTES`], and its parts have the limits of the other constants
//! here. A directory has at most 16 384 nodes, and refuses further ones. A fact has at most 192
//! bytes. If a node signs two different records with the same version, other nodes may keep
//! different ones, which only affects that node. A fact can be changed by the members that forward
//! it.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod encoding;
pub(crate) mod facts;
pub(crate) mod record;
pub(crate) mod replica;
mod view;

pub use encoding::Metadata;
pub use record::{
    Field, MAX_ADDRS, MAX_CLASS_BYTES, MAX_METADATA, MAX_METADATA_KEY_BYTES,
    MAX_METADATA_VALUE_BYTES, MAX_METHODS, MAX_NAME_BYTES, MAX_NODE_NAME_BYTES, MAX_RECORD_BYTES,
    MAX_SERVICES, MAX_TAG_BYTES, MAX_TAGS, MAX_VERSION_BYTES, MethodRecord, NodeRecord, NodeStatus,
    RecordError, ServiceRecord,
};
pub use view::{Changes, NodeView, Provider, View};
