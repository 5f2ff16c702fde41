//! Contains the record of a node, and its sealed form: the bytes that the node signed.
//!
//! A sealed record is `postcard(record) ‖ signature`, 64 bytes of Ed25519 over `"macula directory
//! record v2" ‖ realm tag ‖ postcard(record)`. The first 32 bytes are the key that must have signed
//! it. So a record is authenticated before the rest of it is decoded, and it remains authentic
//! however many nodes forward it.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::encoding::{Metadata, at_most, tags};
use crate::identity::NodeId;
use crate::text::is_hidden;

/// The most bytes of a sealed record, including its signature.
pub const MAX_RECORD_BYTES: usize = 64 * 1024;
/// The most bytes of the name of a node. It has at least one.
pub const MAX_NODE_NAME_BYTES: usize = 255;
/// The most tags of a node.
pub const MAX_TAGS: usize = 64;
/// The most bytes of one tag. It has at least one.
pub const MAX_TAG_BYTES: usize = 64;
/// The most addresses of a node.
pub const MAX_ADDRS: usize = 8;
/// The most services of a node.
pub const MAX_SERVICES: usize = 256;
/// The most methods of one service.
pub const MAX_METHODS: usize = 256;
/// The most bytes of the name of a service or of a method. It has at least one.
pub const MAX_NAME_BYTES: usize = 128;
/// The most bytes of the version of a service. It may be empty.
pub const MAX_VERSION_BYTES: usize = 32;
/// The most bytes of the class of a service. It may be empty.
pub const MAX_CLASS_BYTES: usize = 64;
/// The most pairs in the metadata of one service.
pub const MAX_METADATA: usize = 16;
/// The most bytes of a key of the metadata. It has at least one.
pub const MAX_METADATA_KEY_BYTES: usize = 64;
/// The most bytes of a value of the metadata. It may be empty.
pub const MAX_METADATA_VALUE_BYTES: usize = 256;

const DOMAIN: &[u8] = b"macula directory record v2";
const SIGNATURE_BYTES: usize = 64;

/// The record of a node: its addresses, its status and its services.
///
/// Only the node itself writes it. Of two records of a node, the one with the greater
/// `(incarnation, version)` is valid. A node never gives the same pair to two different records.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeRecord {
    /// The key that signs this record. It is the first field on the wire, so that it is known
    /// before the rest is decoded.
    pub node: NodeId,
    /// The generation of the node, which increases with every start. It is not the incarnation that
    /// membership counts.
    pub incarnation: u64,
    /// Increases with every change of the record within one run of the node.
    pub version: u64,
    /// The configured name of the node, 1 to [`MAX_NODE_NAME_BYTES`] bytes. Not unique. No text of
    /// a record contains a [hidden character](crate::text::is_hidden).
    pub name: String,
    /// The tags that selectors match, at most [`MAX_TAGS`] of 1 to [`MAX_TAG_BYTES`] bytes.
    #[serde(deserialize_with = "tags")]
    pub tags: BTreeSet<String>,
    /// The addresses of the node, best first, at most [`MAX_ADDRS`]. The flow label and the scope
    /// of an IPv6 address are only valid on one machine and are not sent.
    #[serde(deserialize_with = "at_most::<_, _, MAX_ADDRS>")]
    pub addrs: Vec<SocketAddr>,
    /// Whether the node accepts new calls.
    pub status: NodeStatus,
    /// The services of the node, at most [`MAX_SERVICES`].
    #[serde(deserialize_with = "at_most::<_, _, MAX_SERVICES>")]
    pub services: Vec<ServiceRecord>,
    /// The hash of the cluster topology that the node was configured with, if it has one.
    pub topology: Option<[u8; 8]>,
}

/// Whether a node accepts new calls.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum NodeStatus {
    /// It accepts new calls.
    Serving,
    /// It refuses new calls and finishes the running ones.
    Draining,
    /// It has left the cluster. This is the last record of this run.
    Left,
}

/// One service of a node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ServiceRecord {
    /// The name of the service, 1 to [`MAX_NAME_BYTES`] bytes.
    pub name: String,
    /// The version from its author, at most [`MAX_VERSION_BYTES`] bytes, may be empty.
    pub version: String,
    /// The methods of the service, at most [`MAX_METHODS`].
    #[serde(deserialize_with = "at_most::<_, _, MAX_METHODS>")]
    pub methods: Vec<MethodRecord>,
    /// The class of the service, which its operator chooses: at most [`MAX_CLASS_BYTES`] bytes, may
    /// be empty.
    pub class: String,
    /// The start time, in milliseconds since the Unix epoch by the clock of its node.
    pub started: u64,
    /// Further information from its operator: at most [`MAX_METADATA`] pairs, with keys of 1 to
    /// [`MAX_METADATA_KEY_BYTES`] bytes and values of at most [`MAX_METADATA_VALUE_BYTES`].
    pub metadata: Metadata,
}

/// One method of a service.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MethodRecord {
    /// The name of the method, 1 to [`MAX_NAME_BYTES`] bytes.
    pub name: String,
    /// The hash of `service/method`, which identifies the method in calls.
    pub id: u64,
    /// The hash of the types of its arguments and results. Callers with another hash are
    /// incompatible.
    pub key: [u8; 8],
}

impl NodeRecord {
    /// Returns the pair that decides which of two records of one node is newer.
    pub(crate) fn stamp(&self) -> (u64, u64) {
        (self.incarnation, self.version)
    }

    /// Returns a copy with other services.
    pub(crate) fn with_services(&self, services: Vec<ServiceRecord>) -> Self {
        let (name, tags, addrs) = (self.name.clone(), self.tags.clone(), self.addrs.clone());
        Self { name, tags, addrs, services, ..*self }
    }

    /// Encodes the part that is signed, if it is within the limits of this module.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, RecordError> {
        self.check()?;
        let bytes = postcard::to_stdvec(self).map_err(|_| RecordError::Malformed)?;
        whole(bytes.len() + SIGNATURE_BYTES)?;
        Ok(bytes)
    }

    fn check(&self) -> Result<(), RecordError> {
        text(Field::NodeName, &self.name, 1, MAX_NODE_NAME_BYTES)?;
        count(Field::Tag, self.tags.len(), MAX_TAGS)?;
        for tag in &self.tags {
            text(Field::Tag, tag, 1, MAX_TAG_BYTES)?;
        }
        count(Field::Address, self.addrs.len(), MAX_ADDRS)?;
        count(Field::ServiceName, self.services.len(), MAX_SERVICES)?;
        self.services.iter().try_for_each(ServiceRecord::check)
    }
}

impl ServiceRecord {
    /// Returns the size of this service in the record of a node, in bytes.
    ///
    /// # Errors
    /// The service exceeds a limit of this module.
    pub(crate) fn size(&self) -> Result<usize, RecordError> {
        self.check()?;
        postcard::to_stdvec(self).map(|bytes| bytes.len()).map_err(|_| RecordError::Malformed)
    }

    /// Checks the limits of this module.
    pub(crate) fn check(&self) -> Result<(), RecordError> {
        text(Field::ServiceName, &self.name, 1, MAX_NAME_BYTES)?;
        text(Field::ServiceVersion, &self.version, 0, MAX_VERSION_BYTES)?;
        count(Field::MethodName, self.methods.len(), MAX_METHODS)?;
        for method in &self.methods {
            text(Field::MethodName, &method.name, 1, MAX_NAME_BYTES)?;
        }
        text(Field::ServiceClass, &self.class, 0, MAX_CLASS_BYTES)?;
        count(Field::Metadata, self.metadata.len(), MAX_METADATA)?;
        for (key, value) in self.metadata.iter() {
            text(Field::MetadataKey, key, 1, MAX_METADATA_KEY_BYTES)?;
            text(Field::MetadataValue, value, 0, MAX_METADATA_VALUE_BYTES)?;
        }
        Ok(())
    }
}

/// A record together with the signed bytes. Cheap to clone, and within every limit.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SignedRecord {
    record: Arc<NodeRecord>,
    bytes: Bytes,
}

impl SignedRecord {
    /// Encodes `record` and signs it for the realm with that tag. `sign` must use the secret key of
    /// `record.node`.
    ///
    /// # Errors
    /// The record exceeds a limit of this module. `sign` has not been called then.
    pub(crate) fn seal(
        record: NodeRecord,
        realm: [u8; 8],
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> Result<Self, RecordError> {
        let mut bytes = record.encode()?;
        let signature = sign(&signed_message(realm, &bytes));
        bytes.extend_from_slice(&signature);
        Ok(Self { record: Arc::new(record), bytes: bytes.into() })
    }

    /// Decodes a sealed record from an untrusted source.
    ///
    /// The length is checked first, then the signature with `verify`. Only bytes that the node
    /// signed for this realm are decoded. Decoding allocates at most 4 times the length plus 60
    /// KiB.
    ///
    /// # Errors
    /// The bytes are not a sealed record, or it exceeds a limit of this module.
    pub(crate) fn open(
        bytes: Bytes,
        realm: [u8; 8],
        verify: impl FnOnce(&NodeId, &[u8], &[u8; 64]) -> bool,
    ) -> Result<Self, RecordError> {
        whole(bytes.len())?;
        let (body, signature) =
            bytes.split_last_chunk::<SIGNATURE_BYTES>().ok_or(RecordError::Malformed)?;
        let node = body.first_chunk::<32>().ok_or(RecordError::Malformed)?;
        let node = NodeId::from_bytes(*node);
        if !verify(&node, &signed_message(realm, body), signature) {
            return Err(RecordError::Signature { node });
        }
        let (record, rest) =
            postcard::take_from_bytes::<NodeRecord>(body).map_err(|_| RecordError::Malformed)?;
        if !rest.is_empty() {
            return Err(RecordError::Malformed);
        }
        record.check()?;
        Ok(Self { record: Arc::new(record), bytes })
    }

    /// Returns the decoded record.
    pub(crate) fn record(&self) -> &Arc<NodeRecord> {
        &self.record
    }

    /// Returns the bytes that [`SignedRecord::open`] accepts, at most [`MAX_RECORD_BYTES`].
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// The reasons for which a record was not sealed or not opened. Nothing has changed then.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RecordError {
    /// The whole record is too large.
    #[error(
        "the record of a node takes {bytes} bytes, more than {MAX_RECORD_BYTES}: serve fewer \
         methods on this node or shorten their names"
    )]
    TooLarge {
        /// The size of the record, including its signature.
        bytes: usize,
    },
    /// There are too many entries of one kind.
    #[error("the node has {count} {field} entries, more than {most}: remove some of them")]
    TooMany {
        /// The kind of the entries.
        field: Field,
        /// The number of entries.
        count: usize,
        /// The highest number allowed.
        most: usize,
    },
    /// A text is empty or too long.
    #[error("a {field} takes {bytes} bytes: give it {least} to {most}")]
    Length {
        /// The kind of the text.
        field: Field,
        /// The length of the text in UTF-8.
        bytes: usize,
        /// The smallest length allowed.
        least: usize,
        /// The greatest length allowed.
        most: usize,
    },
    /// A text has an invisible character.
    #[error("a {field} has the character {}, which is not seen: leave it out", character.escape_default())]
    Hidden {
        /// The kind of the text.
        field: Field,
        /// The first such character.
        character: char,
    },
    /// The signature was not made by the node in the record for this realm.
    #[error(
        "the record of node {node:?} is not signed by it for this realm: check that the node \
         which passed it on belongs to the same realm"
    )]
    Signature {
        /// The node in the record.
        node: NodeId,
    },
    /// The bytes are not exactly one record, or one of its lists exceeds its limit.
    #[error("the bytes are not one record of a node: check that all nodes run compatible releases")]
    Malformed,
}

/// A part of a record that has a limit.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Field {
    /// The name of the node.
    NodeName,
    /// A tag of the node.
    Tag,
    /// An address of the node.
    Address,
    /// The name of a service.
    ServiceName,
    /// The version of a service.
    ServiceVersion,
    /// The name of a method.
    MethodName,
    /// The class of a service.
    ServiceClass,
    /// The metadata of a service.
    Metadata,
    /// A key of the metadata of a service.
    MetadataKey,
    /// A value of the metadata of a service.
    MetadataValue,
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NodeName => "node name",
            Self::Tag => "tag",
            Self::Address => "address",
            Self::ServiceName => "service name",
            Self::ServiceVersion => "service version",
            Self::MethodName => "method name",
            Self::ServiceClass => "service class",
            Self::Metadata => "metadata",
            Self::MetadataKey => "metadata key",
            Self::MetadataValue => "metadata value",
        })
    }
}

fn signed_message(realm: [u8; 8], body: &[u8]) -> Vec<u8> {
    [DOMAIN, &realm, body].concat()
}

fn whole(bytes: usize) -> Result<(), RecordError> {
    if bytes > MAX_RECORD_BYTES { Err(RecordError::TooLarge { bytes }) } else { Ok(()) }
}

fn count(field: Field, count: usize, most: usize) -> Result<(), RecordError> {
    if count > most { Err(RecordError::TooMany { field, count, most }) } else { Ok(()) }
}

/// Checks the length of a text, and that it has no invisible characters.
fn text(field: Field, text: &str, least: usize, most: usize) -> Result<(), RecordError> {
    let bytes = text.len();
    if !(least..=most).contains(&bytes) {
        return Err(RecordError::Length { field, bytes, least, most });
    }
    match text.chars().find(|c| is_hidden(*c)) {
        Some(character) => Err(RecordError::Hidden { field, character }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
