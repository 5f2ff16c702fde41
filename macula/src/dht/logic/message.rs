//! The requests and replies of the DHT, in postcard, and their limits.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::directory::encoding::deserialize_bounded;
use crate::identity::NodeId;

pub(crate) const MAX_KEY_BYTES: usize = 512;
pub(crate) const MAX_METADATA_BYTES: usize = 512;
/// Maximum number of records per publisher.
pub(crate) const MAX_RECORDS: usize = 131_072;
/// Maximum number of providers in an answer.
pub(crate) const MAX_PROVIDERS: usize = 64;
/// Maximum number of changes in an update.
pub(crate) const MAX_CHANGES: usize = 1024;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Request {
    Update(Update),
    /// Queries an owner for the records of all publishers.
    Find {
        key: String,
        epoch: u64,
    },
    /// Queries a publisher for its own record.
    GetOwn {
        key: String,
    },
}

/// Changes the sender's records on one owner, and renews all of them.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Update {
    pub(crate) incarnation: u64,
    pub(crate) sequence: u64,
    /// The last update that the owner has acknowledged. `None` discards all earlier records.
    pub(crate) base: Option<u64>,
    /// The epoch for which the owner now has all records, or `None` if more changes follow.
    pub(crate) complete_for: Option<u64>,
    /// A key without a value is removed.
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_CHANGES>")]
    pub(crate) changes: Vec<(String, Option<Value>)>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Value {
    /// In a reply, the remaining time.
    pub(crate) ttl: Duration,
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_METADATA_BYTES>")]
    pub(crate) metadata: Vec<u8>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Reply {
    Applied,
    /// The publisher must send all records again.
    OutOfSync,
    /// This incarnation of the sender is not a participant in the owner's view.
    UnknownPublisher,
    Found(Found),
    Own(Option<Value>),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Found {
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_PROVIDERS>")]
    pub(crate) records: Vec<(NodeId, Value)>,
    pub(crate) is_truncated: bool,
    pub(crate) coverage: Coverage,
}

/// The publishers for which an owner's answer is authoritative.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Coverage {
    All,
    Only(Vec<NodeId>),
}

impl Request {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes).filter(|request| match request {
            Self::Update(update) => update.changes.iter().all(|(key, _)| is_valid_key(key)),
            Self::Find { key, .. } | Self::GetOwn { key } => is_valid_key(key),
        })
    }
}

impl Reply {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

pub(crate) fn is_valid_key(key: &str) -> bool {
    (1..=MAX_KEY_BYTES).contains(&key.len())
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    // These types cannot fail to serialize.
    postcard::to_vec(message).unwrap_or_default()
}

/// Ignores trailing bytes, so that a later release can append fields.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}
