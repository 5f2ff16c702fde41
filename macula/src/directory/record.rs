//! A node's directory record, and its sealed (signed) encoding.
//!
//! A signed record is `postcard(record) ‖ signature`, where the signature is 64 bytes of Ed25519
//! over `"macula directory record v3" ‖ realm tag ‖ postcard(record)`. The first 32 bytes are the
//! signer's public key, so a record is authenticated before the rest is decoded, and stays
//! verifiable however many nodes forward it. Nodes forward the signed bytes, so the
//! [optional fields](OptionalFields) that they do not know reach the others too.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use nebula_util::text::is_hidden;
use serde::{Deserialize, Serialize};

use super::encoding::{Metadata, deserialize_bounded, deserialize_tags};
use super::standing::Standings;
use crate::identity::NodeId;
use crate::util::optional_fields::optional_fields;

/// Maximum size of a signed record in bytes, including its signature.
pub(crate) const MAX_RECORD_BYTES: usize = 64 * 1024;
/// Maximum length of a node name, in bytes. The name must not be empty.
pub const MAX_NODE_NAME_BYTES: usize = 255;
/// Maximum number of tags per node.
pub const MAX_TAGS: usize = 64;
/// Maximum length of a tag, in bytes. A tag must not be empty.
pub const MAX_TAG_BYTES: usize = 64;
/// Maximum number of addresses per node.
const MAX_ADDRS: usize = 8;
/// Maximum number of services per node.
pub const MAX_SERVICES: usize = 256;
/// Maximum number of methods per service.
pub const MAX_METHODS: usize = 256;
/// Maximum length of a service or method name, in bytes. The name must not be empty.
pub const MAX_NAME_BYTES: usize = 128;
/// Maximum length of a service version, in bytes. The version may be empty.
pub const MAX_VERSION_BYTES: usize = 32;
/// Maximum length of a service class, in bytes. The class may be empty.
const MAX_CLASS_BYTES: usize = 64;
/// Maximum number of metadata pairs per service.
pub const MAX_METADATA: usize = 16;
/// Maximum length of a metadata key, in bytes. A key must not be empty.
pub const MAX_METADATA_KEY_BYTES: usize = 64;
/// Maximum length of a metadata value, in bytes. A value may be empty.
pub const MAX_METADATA_VALUE_BYTES: usize = 256;

const SIGNATURE_CONTEXT: &[u8] = b"macula directory record v3";
const SIGNATURE_BYTES: usize = 64;

/// The record of a node: its addresses, its status and its services.
///
/// Only the node itself writes its record. The record with the highest `(incarnation, version)`
/// wins. A node never uses the same pair for two different records.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeRecord {
    /// The public key that verifies this record. It is the first field on the wire, so it is known
    /// before the rest is decoded.
    pub node: NodeId,
    /// The node's generation, which increases at every start. Distinct from the membership
    /// incarnation.
    pub incarnation: u64,
    /// Increases with every change of the record within one run of the node.
    pub version: u64,
    /// The configured node name, 1 to [`MAX_NODE_NAME_BYTES`] bytes. Not unique. No string in a
    /// record contains a [hidden character](nebula_util::text::is_hidden).
    pub name: String,
    /// The tags that selectors match, at most [`MAX_TAGS`] of 1 to [`MAX_TAG_BYTES`] bytes.
    #[serde(deserialize_with = "deserialize_tags")]
    pub tags: BTreeSet<String>,
    /// The addresses of the node, best first, at most eight. The flow label and the scope
    /// of an IPv6 address are only valid on one machine and are not sent.
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_ADDRS>")]
    pub addrs: Vec<SocketAddr>,
    /// Whether the node accepts new calls.
    pub status: NodeStatus,
    /// The services of the node, at most [`MAX_SERVICES`].
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_SERVICES>")]
    pub services: Vec<ServiceRecord>,
    /// The hash of the cluster topology that the node was configured with, if it has one.
    pub topology: Option<[u8; 8]>,
    /// What only some nodes declare.
    pub optional: OptionalFields,
}

optional_fields! {
    /// The numbered fields of a [`NodeRecord`]. A reader skips those that it does not know.
    #[non_exhaustive]
    pub struct OptionalFields {
        /// The node's certificate chain and its signature of the node's id; empty without one.
        1 => pub credential: Bytes,
        /// The fingerprint of the node's access policy; empty without one.
        2 => pub policy: String,
        /// The replica counts and states of the node's services.
        3 => pub standings: Standings,
        /// The node is [isolated](crate::Mesh::is_isolated), and has not reached most of its seeds.
        4 => pub is_searching: bool,
        /// The node's cluster is [provisional](crate::Mesh::is_provisional).
        5 => pub is_provisional: bool,
        /// See [`NodeRecord::tcp_port`].
        6 => pub tcp_port: Option<u16>,
        /// Identifies the [labels](crate::Mesh::labels) of this run of the node, once it has set one.
        7 => pub label_set: Option<[u8; 8]>,
    }
}

/// Whether a node accepts new calls.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum NodeStatus {
    /// The node accepts new calls.
    Serving,
    /// The node rejects new calls and finishes those in flight.
    Draining,
    /// The node has left the cluster. This is the final record of this run.
    Left,
}

/// One service of a node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ServiceRecord {
    /// The name of the service, 1 to [`MAX_NAME_BYTES`] bytes.
    pub name: String,
    /// The version set by the service's author: at most [`MAX_VERSION_BYTES`] bytes, may be empty.
    pub version: String,
    /// The methods of the service, at most [`MAX_METHODS`].
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_METHODS>")]
    pub methods: Vec<MethodRecord>,
    /// The operator-defined class of the service: at most 64 bytes, may be empty.
    pub class: String,
    /// The start time, in milliseconds since the Unix epoch on the node's wall clock.
    pub started: u64,
    /// Operator-defined metadata: at most [`MAX_METADATA`] pairs, with keys of 1 to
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
    /// The hash of the argument and result types. Callers with a different hash are incompatible.
    pub key: [u8; 8],
}

impl NodeRecord {
    /// Returns the `(incarnation, version)` pair that orders a node's records.
    pub(crate) fn full_version(&self) -> (u64, u64) {
        (self.incarnation, self.version)
    }

    /// Whether the node has announced that it shuts down.
    pub fn announces_shutdown(&self) -> bool {
        self.status != NodeStatus::Serving
    }

    /// Returns a copy with the services replaced.
    pub(crate) fn with_services(&self, services: Vec<ServiceRecord>) -> Self {
        let name = self.name.clone();
        let tags = self.tags.clone();
        let addrs = self.addrs.clone();
        let optional = self.optional.clone();
        Self { name, tags, addrs, services, optional, ..*self }
    }

    /// Checks the limits of this module and encodes the signed payload.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, RecordError> {
        self.check()?;
        let bytes = postcard::to_vec(self).map_err(|_| RecordError::Malformed)?;
        check_total_size(bytes.len() + SIGNATURE_BYTES)?;
        Ok(bytes)
    }

    fn check(&self) -> Result<(), RecordError> {
        check_text("node name", &self.name, 1, MAX_NODE_NAME_BYTES)?;
        check_count("tag", self.tags.len(), MAX_TAGS)?;
        for tag in &self.tags {
            check_text("tag", tag, 1, MAX_TAG_BYTES)?;
        }
        check_count("address", self.addrs.len(), MAX_ADDRS)?;
        check_count("service name", self.services.len(), MAX_SERVICES)?;
        check_text("policy fingerprint", &self.optional.policy, 0, MAX_CLASS_BYTES)?;
        let Standings { services, resyncing, group } = &self.optional.standings;
        check_count("service name", services.len().max(resyncing.len()), MAX_SERVICES)?;
        group.iter().try_for_each(|tag| check_text("tag", tag, 1, MAX_TAG_BYTES))?;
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
        postcard::to_vec(self).map(|bytes| bytes.len()).map_err(|_| RecordError::Malformed)
    }

    /// Checks the limits of this module.
    pub(crate) fn check(&self) -> Result<(), RecordError> {
        check_text("service name", &self.name, 1, MAX_NAME_BYTES)?;
        check_text("service version", &self.version, 0, MAX_VERSION_BYTES)?;
        check_count("method name", self.methods.len(), MAX_METHODS)?;
        for method in &self.methods {
            check_text("method name", &method.name, 1, MAX_NAME_BYTES)?;
        }
        check_text("service class", &self.class, 0, MAX_CLASS_BYTES)?;
        check_count("metadata", self.metadata.len(), MAX_METADATA)?;
        for (key, value) in self.metadata.iter() {
            check_text("metadata key", key, 1, MAX_METADATA_KEY_BYTES)?;
            check_text("metadata value", value, 0, MAX_METADATA_VALUE_BYTES)?;
        }
        Ok(())
    }
}

/// A record and its signed encoding. Cheap to clone. Always satisfies the limits of this module.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SignedRecord {
    record: Arc<NodeRecord>,
    bytes: Bytes,
}

impl SignedRecord {
    /// Encodes `record` and signs it for the realm whose tag is `realm`. `sign` must use the secret
    /// key of `record.node`.
    ///
    /// # Errors
    /// The record exceeds a limit of this module. In that case `sign` is not called.
    pub(crate) fn sign(
        record: NodeRecord,
        realm: [u8; 8],
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> Result<Self, RecordError> {
        let mut bytes = record.encode()?;
        let signature = sign(&signed_message(realm, &bytes));
        bytes.extend_from_slice(&signature);
        Ok(Self { record: Arc::new(record), bytes: bytes.into() })
    }

    /// Decodes a signed record from an untrusted source.
    ///
    /// The length is checked first, then the signature with `verify`. Only bytes that the node
    /// signed for this realm are decoded. Decoding allocates at most 4 times the length plus 60
    /// KiB.
    ///
    /// # Errors
    /// The bytes are not a signed record, or it exceeds a limit of this module.
    pub(crate) fn verify(
        bytes: Bytes,
        realm: [u8; 8],
        verify: impl FnOnce(&NodeId, &[u8], &[u8; 64]) -> bool,
    ) -> Result<Self, RecordError> {
        check_total_size(bytes.len())?;
        let (body, signature) =
            bytes.split_last_chunk::<SIGNATURE_BYTES>().ok_or(RecordError::Malformed)?;
        let node = body.first_chunk::<32>().ok_or(RecordError::Malformed)?;
        let node = NodeId::from_bytes(*node);
        if !verify(&node, &signed_message(realm, body), signature) {
            return Err(RecordError::Signature { node });
        }
        let record: NodeRecord =
            postcard::from_bytes_exact(body).map_err(|_| RecordError::Malformed)?;
        record.check()?;
        Ok(Self { record: Arc::new(record), bytes })
    }

    /// Returns the decoded record.
    pub(crate) fn record(&self) -> &Arc<NodeRecord> {
        &self.record
    }

    /// Returns the bytes that [`SignedRecord::verify`] accepts, at most [`MAX_RECORD_BYTES`].
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// An error signing, verifying or decoding a record. No state has changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The whole record is too large.
    #[error(
        "node record is {bytes} bytes, exceeding the limit of {MAX_RECORD_BYTES}; serve \
         fewer methods on this node or shorten their names"
    )]
    TooLarge {
        /// The size of the record, including its signature.
        bytes: usize,
    },
    /// There are too many entries of one kind.
    #[error("node has {count} {field} entries, exceeding the limit of {most}; remove some")]
    TooMany {
        /// The kind of the entries.
        field: &'static str,
        /// The number of entries.
        count: usize,
        /// The maximum allowed.
        most: usize,
    },
    /// A string is empty or too long.
    #[error("invalid {field}: length is {bytes} bytes, but must be {least} to {most}")]
    Length {
        /// The offending field.
        field: &'static str,
        /// The length of the string, in UTF-8 bytes.
        bytes: usize,
        /// The minimum length.
        least: usize,
        /// The maximum length.
        most: usize,
    },
    /// A string contains an invisible character.
    #[error("invalid {field}: contains the invisible character {}; remove it", character.escape_default())]
    Hidden {
        /// The offending field.
        field: &'static str,
        /// The first such character.
        character: char,
    },
    /// The signature is not valid for the record's node and this realm.
    #[error(
        "invalid record of node {node:?}: not signed by that node for this realm; check \
         that the forwarding node belongs to the same realm"
    )]
    Signature {
        /// The node in the record.
        node: NodeId,
    },
    /// The bytes are not exactly one record, or one of its lists exceeds its limit.
    #[error("cannot decode node record: malformed data")]
    Malformed,
}

fn signed_message(realm: [u8; 8], body: &[u8]) -> Vec<u8> {
    [SIGNATURE_CONTEXT, &realm, body].concat()
}

fn check_total_size(bytes: usize) -> Result<(), RecordError> {
    if bytes > MAX_RECORD_BYTES { Err(RecordError::TooLarge { bytes }) } else { Ok(()) }
}

fn check_count(field: &'static str, count: usize, most: usize) -> Result<(), RecordError> {
    if count > most { Err(RecordError::TooMany { field, count, most }) } else { Ok(()) }
}

/// Checks the length of a string, and that it has no invisible characters.
fn check_text(
    field: &'static str,
    text: &str,
    least: usize,
    most: usize,
) -> Result<(), RecordError> {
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
