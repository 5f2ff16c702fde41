//! The errors of shared objects.

use crate::call::reply::NodeRef;
use crate::contract::codec::CodecError;
use crate::contract::status::{IntoStatus, Status};
use crate::node::support::{impl_from_service_error, impl_into_status_and_error};

/// An operation on a shared object failed or timed out.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SharedError {
    /// The name of an object is too long or empty. Nothing has changed.
    #[error("invalid shared object name: must be 1 to {limit} bytes, but is {length}")]
    Name {
        /// Its length in bytes.
        length: usize,
        /// The maximum length.
        limit: usize,
    },
    /// A key or a value cannot be encoded. Nothing has changed.
    #[error("cannot encode the key or value for replication: {0}")]
    Encoding(#[from] CodecError),
    /// A program with another type has written an entry, which this program cannot read, or cannot replace
    /// without erasing a part of it. Nothing has changed.
    #[error("an entry of the shared object `{name}` has another type: {reason}")]
    OtherType {
        /// The name of the object.
        name: Box<str>,
        /// What does not fit.
        reason: Box<str>,
    },
    /// A key's encoding is not deterministic, so lookups would miss it. Nothing has changed.
    #[error(
        "invalid key: its elements have no deterministic order, so lookups would miss \
         it; use `BTreeSet` and `BTreeMap` instead of `HashSet` and `HashMap`"
    )]
    Unordered,
    /// A key or a value is too large. Nothing has changed.
    #[error(
        "shared object {part} too large: {length} bytes, but the limit is {limit}; share \
         a short name, and store the data elsewhere"
    )]
    TooLarge {
        /// `key` or `value`.
        part: &'static str,
        /// Its encoded length in bytes.
        length: usize,
        /// The maximum length.
        limit: usize,
    },
    /// The total size of all nodes' shared objects is at its limit. Nothing has changed.
    #[error(
        "the shared objects of all nodes have reached the limit of {limit} bytes; remove \
         some entries, or store them elsewhere"
    )]
    Full {
        /// The limit in bytes.
        limit: usize,
    },
    /// The change is applied locally, but too few other nodes acknowledged it in time.
    #[error(
        "timed out: only {reached} of {wanted} other nodes acknowledged the change; a \
         node replicates only after its first `node.shared(..)` call"
    )]
    NotConfirmed {
        /// The number of nodes that acknowledged the change.
        reached: usize,
        /// The number of acknowledgements requested.
        wanted: usize,
    },
    /// Timed out waiting for the entries of some nodes. The transfer continues. The list is empty
    /// on an isolated node, and has only this node while it loads its on-disk copy.
    #[error("timed out waiting for shared state from these nodes: {}", names(.0))]
    NotSynced(Vec<NodeRef>),
    /// The initial state transfer is missing or incomplete, because the source node left. A node
    /// that runs without most of its seeds may keep reporting this although other peers had that state.
    #[error(
        "{0} left before this node received its shared state; if no other node or \
         on-disk copy has that state, write it again"
    )]
    SourceLeft(NodeRef),
    /// The on-disk copy cannot be read or written.
    #[error("cannot use {} for shared state: {reason}", .path.display())]
    Storage {
        /// The file.
        path: Box<std::path::Path>,
        /// The cause of the failure.
        reason: Box<str>,
    },
    /// The node cannot replicate, because its service for shared objects failed to start.
    #[error("cannot replicate shared state: {0}")]
    Service(Box<str>),
    /// The node has stopped, or is handing over its last writes.
    #[error("the node has stopped")]
    NodeStopped,
    /// [Reclaiming writer ids](crate::Node::reclaim_writer_ids) failed. It is safe to retry.
    #[error("cannot reclaim writer ids: {0}")]
    NotReclaimed(Box<str>),
}

fn names(nodes: &[NodeRef]) -> String {
    if nodes.is_empty() {
        return "unknown, because no other replica is reachable".into();
    }
    let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    names.join(", ")
}

/// Oversized and unencodable keys and values map to "bad request". Full objects and missing nodes
/// map to "unavailable".
impl IntoStatus for SharedError {
    fn status(&self) -> Status {
        let message = self.to_string();
        match self {
            Self::Name { .. } | Self::Encoding(_) | Self::Unordered | Self::TooLarge { .. } => {
                Status::bad_request(message)
            }
            _ => Status::service_not_available(message),
        }
    }
}

impl_from_service_error!(SharedError);
impl_into_status_and_error!(SharedError);
