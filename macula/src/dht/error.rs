use std::time::Duration;

use super::RESERVED_PREFIX;
use super::logic::message::{MAX_KEY_BYTES, MAX_METADATA_BYTES, MAX_RECORDS};
use crate::error::ServeError;

/// Why an operation of the [`Dht`](super::Dht) failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DhtError {
    /// The key is empty or too long. Contains its length in bytes.
    #[error("invalid DHT key: length is {0} bytes, but must be 1 to {MAX_KEY_BYTES}")]
    KeyLength(usize),
    /// The key starts with `nebula.`.
    #[error("invalid DHT key: the prefix `{RESERVED_PREFIX}` is reserved; choose another")]
    ReservedKey,
    /// The metadata is too long. Contains its length in bytes.
    #[error("invalid DHT metadata: length is {0} bytes, but must be at most {MAX_METADATA_BYTES}")]
    MetadataLength(usize),
    /// The TTL is out of range.
    #[error("invalid DHT record: the TTL is {0:?}, but must be 1 s to 24 h")]
    Ttl(Duration),
    /// This node holds the maximum number of publications.
    #[error("cannot publish more than {MAX_RECORDS} DHT records per node; drop some publications")]
    TooManyRecords,
    /// This node is hidden, so it can only look up keys.
    #[error("cannot publish to the DHT from a hidden node; make the node a member")]
    Hidden,
    /// This node's directory record has no capacity for the DHT's service.
    #[error("cannot publish to the DHT: {0}")]
    Serve(#[from] ServeError),
    /// This node is a leaf.
    #[error("cannot use the DHT from a leaf; call a service on a member instead")]
    Leaf,
    /// A lookup found no provider, but there may be one. It is safe to retry.
    #[error("cannot determine the providers of the key: {0}")]
    Unavailable(String),
    /// A flush timed out. Replication continues in the background.
    #[error("cannot replicate DHT records to {0}")]
    NotReplicated(String),
    /// This node is shutting down, or has stopped.
    #[error("cannot use the DHT: the node is shutting down")]
    NodeStopped,
}
